"""The package as it is installed: a wheel with the protocol's classes, and a check of them."""

from __future__ import annotations

import ast
import shutil
import subprocess
import sys
import zipfile
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

HERE = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(HERE))

import stubs  # noqa: E402
import tensorhold  # noqa: E402

pytestmark = pytest.mark.long


def test_the_wheel_has_all_it_needs(tmp_path):
    subprocess.run(
        [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(tmp_path)],
        cwd=HERE,
        check=True,
        capture_output=True,
    )
    (wheel,) = tmp_path.glob("*.whl")
    assert wheel.name.startswith(f"tensorhold-{tensorhold.__version__}-")
    with zipfile.ZipFile(wheel) as packed:
        packed.extractall(tmp_path / "installed")
    installed = tmp_path / "installed"
    assert (installed / "tensorhold" / "py.typed").is_file()
    assert any(installed.glob("tensorhold/_kernels-*.so")) == bool(shutil.which("cc"))
    generated = {path.stem for path in (installed / "tensorhold" / "v1").glob("*_pb2.py")}
    assert generated == {path.stem + "_pb2" for path in stubs.proto_root().rglob("*.proto")}
    classes = (installed / "tensorhold" / "v1" / "types_pb2.py").read_text()
    least = classes.split("Protobuf Python Version: ")[1].split()[0]
    assert f"Requires-Dist: protobuf>={least}\n" in next(installed.glob("*/METADATA")).read_text()
    imported = subprocess.run(
        [sys.executable, "-c", "import tensorhold.torch; print(tensorhold.__file__)"],
        env={"PYTHONPATH": str(installed)},
        cwd=tmp_path,
        check=True,
        capture_output=True,
        text=True,
    )
    assert imported.stdout.startswith(str(installed))


@pytest.mark.parametrize("compiler", ["no-such-compiler", "false", "true", "cc '"])
def test_the_source_package_installs_without_a_working_compiler(tmp_path, monkeypatch, compiler):
    build = [sys.executable, "-m", "hatchling", "build", "-d", str(tmp_path), "-t"]
    subprocess.run([*build, "sdist"], cwd=HERE, check=True)
    subprocess.run(["tar", "xf", *tmp_path.glob("*.tar.gz")], cwd=tmp_path, check=True)
    monkeypatch.setenv("CC", compiler)
    source = tmp_path / f"tensorhold-{tensorhold.__version__}"
    assert not any(source.rglob("*.so"))
    subprocess.run([*build, "wheel"], cwd=source, check=True)
    installed = tmp_path / "installed"
    shutil.unpack_archive(next(tmp_path.glob("*.whl")), installed, "zip")
    assert not any(installed.rglob("*.so"))
    program = "from tensorhold.codecs import *; print(encode(Codec.BF16, np.ones(1, 'f4')))"
    printed = subprocess.check_output([sys.executable, "-c", program], cwd=installed, env={})
    assert printed == b"[128  63]\n"


def test_classes_that_differ_from_proto_are_named(tmp_path):
    stubs.generate(tmp_path)
    written = tmp_path / "tensorhold" / "v1"
    assert stubs.differing(written) == []
    (written / "data_pb2.py").write_text("# of another day\n")
    (written / "rows_pb2.pyi").unlink()
    shutil.copy(written / "types_pb2.py", written / "gone_pb2.py")
    assert stubs.differing(written) == ["data_pb2.py", "gone_pb2.py", "rows_pb2.pyi"]


def test_modules_import_in_one_direction():
    imports: dict[str, set[str]] = {}
    for path in (HERE / "src" / "tensorhold").glob("*.py"):
        found = imports[path.stem] = set()
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.ImportFrom) and node.module == "tensorhold":
                found.update(alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                found.add(str(node.module).removeprefix("tensorhold."))
    assert imports["client"] >= {"aio", "model"}
    TopologicalSorter(imports).prepare()  # raises CycleError
