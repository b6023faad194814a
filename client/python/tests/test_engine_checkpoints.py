"""What a folder of changes makes of the files that an engine starts with."""

from __future__ import annotations

import numpy as np
import pytest
from safetensors.numpy import load_file, save
from test_engine_folder import upload

import tensorhold
from tensorhold._engine_files import SparseDiskFiles

WEIGHTS = {"w": np.zeros(100, np.float32)}


@pytest.fixture
def versions(client, name, tmp_path):
    (tmp_path / "model.safetensors").write_bytes(save(WEIGHTS))
    client.create_model(name, WEIGHTS)
    client.versions(name).seal("v1")
    return client.versions(name)


def test_a_checkpoint_that_is_cut_short_is_refused(versions, tmp_path):
    (tmp_path / "model.safetensors").write_bytes(save(WEIGHTS)[:-40])
    with pytest.raises(tensorhold.TensorholdError, match="w has 90 of 100 elements"):
        versions.engine_folder(tmp_path / "updates", tmp_path, "vllm")
    assert not (tmp_path / "updates").exists()


def test_a_copy_of_the_weights_that_is_cut_short_is_made_again(versions, tmp_path):
    folder = tmp_path / "updates"
    versions.engine_folder(folder, tmp_path, "vllm").update("v1")
    copy = folder / ".weights.safetensors"
    copy.write_bytes(copy.read_bytes()[:-40])
    assert versions.engine_folder(folder, tmp_path, "vllm").update("v1") == 2
    assert load_file(copy)["w"].shape == (100,)


def test_sglang_gets_a_whole_model_in_place_of_a_read_only_checkpoint(versions, tmp_path):
    (tmp_path / "model.safetensors").chmod(0o444)
    updates = versions.engine_folder(tmp_path / "updates", tmp_path, "sglang")
    for number, whole in ((1, True), (2, False)):
        updates.update("v1")
        assert (tmp_path / f"updates/weight_v{number:06d}/model.safetensors").exists() == whole


def test_a_whole_model_has_no_weights_of_other_frameworks(versions, tmp_path):
    for file in ("config.json", "tf_model.h5", "flax_model.msgpack"):
        (tmp_path / file).write_text("{}")
    updates = versions.engine_folder(tmp_path / "updates", tmp_path, "sglang")
    (tmp_path / "model.safetensors").write_bytes(save(WEIGHTS, {"another": "size"}))
    updates.update("v1")
    whole = tmp_path / "updates/weight_v000001"
    assert {file.name for file in whole.iterdir()} == {"config.json", "model.safetensors"}


def test_the_command_sees_the_same_checkpoint(server, versions, name, tmp_path):
    (tmp_path / "pytorch_model.bin.index.json").write_text("{}")
    files = ("--deltas", str(tmp_path / "updates"), "--checkpoint", str(tmp_path), "--for", "vllm")
    server.command("watch", name, *files, "--count", "1")
    assert versions.engine_folder(tmp_path / "updates", tmp_path, "vllm").version == "v1"


def test_updates_of_a_former_checkpoint_are_emptied_after_an_interruption(
    versions, tmp_path, monkeypatch
):
    def interrupt(*_):
        raise KeyboardInterrupt

    folder = tmp_path / "updates"
    updates = versions.engine_folder(folder, tmp_path, "vllm")
    (tmp_path / "model.safetensors").write_bytes(save(WEIGHTS, {"second": "size"}))
    updates.update("v1")
    (tmp_path / "model.safetensors").write_bytes(save(WEIGHTS))
    with monkeypatch.context() as patched:
        patched.setattr(SparseDiskFiles, "tidy", interrupt)
        with pytest.raises(KeyboardInterrupt):
            updates.update("v1")
    updates = versions.engine_folder(folder, tmp_path, "vllm")
    assert updates.version is None
    updates.update("v1")
    first, *_, latest = sorted(folder.glob("patch-*"))
    assert first.samefile(latest)


def test_a_tag_may_be_on_an_upload_with_other_tensors_than_the_newest(
    server, client, versions, name, tmp_path
):
    versions.tag("v1", "production")
    upload(server, name, {"w": np.zeros(200, np.float32)})
    updates = client.versions(name).engine_folder(tmp_path / "updates", tmp_path, "vllm")
    with pytest.raises(tensorhold.TensorholdError, match="must start with its checkpoint"):
        updates.update("main")
    assert (updates.update("production"), updates.version) == (1, "v1")


def test_a_checkpoint_of_half_bytes_is_not_called_damaged(versions, tmp_path):
    header = b'{"w": {"dtype": "F4", "shape": [2], "data_offsets": [0, 1]}}'
    (tmp_path / "model.safetensors").write_bytes(len(header).to_bytes(8, "little") + header + b"0")
    with pytest.raises(tensorhold.TensorholdError, match="w is F4") as refused:
        versions.engine_folder(tmp_path / "updates", tmp_path, "sglang")
    assert refused.value.reason == "DTYPE_INVALID"


def test_a_file_is_no_folder_for_updates(versions, tmp_path):
    with pytest.raises(tensorhold.TensorholdError, match="is a file: name a folder"):
        versions.engine_folder(tmp_path / "model.safetensors", tmp_path, "sglang")


def test_the_log_says_why_an_update_has_the_whole_model(versions, tmp_path, caplog):
    (tmp_path / "model.safetensors").chmod(0o444)
    updates = versions.engine_folder(tmp_path / "updates", tmp_path, "sglang")
    updates.update("v1")
    updates.update("v1")
    (tmp_path / "model.safetensors").unlink()
    (tmp_path / "model.safetensors").write_bytes(save(WEIGHTS, {"another": "size"}))
    updates.update("v1")
    versions.seal("v2")
    versions.delete("v1")
    (tmp_path / "updates/.weights.safetensors").unlink()
    versions.engine_folder(tmp_path / "updates", tmp_path, "sglang").update("v2")
    first, third, fourth = (line for line in caplog.messages if "has the whole model" in line)
    assert "update 1 " in first
    assert "read-only" in first
    assert "checkpoint was replaced" in third
    assert "v1 is gone" in fourth
