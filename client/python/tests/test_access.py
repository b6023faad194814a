"""A server with access control: what the client shows, and what people read without it."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import pickle
import re
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import grpc
import huggingface_hub
import numpy as np
import pytest
from conftest import Server, until, watching

import tensorhold
from tensorhold.v1 import catalog_pb2, data_pb2, types_pb2, versions_pb2

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def closed() -> Iterator[tuple[Server, str]]:
    """A server with access control, and the token of its operator."""
    server = Server().start()
    try:
        # The commands run on the server's host, as its own user.
        yield server, server.command("access", "init")
    finally:
        server.stop()


def test_client_with_a_token_works_and_another_is_told_why(
    closed: tuple[Server, str], tmp_path: Path
) -> None:
    server, first = closed
    file = tmp_path / "token"
    file.write_text(first)
    with (
        tensorhold.connect(server.address, deadline=20) as stranger,
        pytest.raises(tensorhold.AccessError, match="TENSORHOLD_TOKEN"),
    ):
        stranger.model("m")
    with tensorhold.connect(server.address, deadline=20, token=first) as client:
        client.create_model("m", {"w": [4]})
        copy = pickle.loads(pickle.dumps(client))
        assert copy.model("m").name == "m"
        copy.close()
    with tensorhold.connect(server.address, deadline=20, token=file) as client:
        ones = {"w": np.ones(4, np.float32)}
        client.push("m", ones)
        file.write_text(server.command("access", "token", "create", "trainer", "--push=m"))
        os.utime(file, (1, 1))  # whatever the steps of the clock are
        client.push("m", ones)
        with pytest.raises(tensorhold.AccessError, match="trainer has no grant to manage"):
            client.delete_model("m")
        server.command("access", "limit", "trainer", "--requests-per-second=20")
        with ThreadPoolExecutor(60) as pool:  # some are refused, and repeated until they pass
            assert len(list(pool.map(client.list_models, [""] * 60))) == 60
        client.core.cluster.through_grpcio = True  # as with TLS
        np.testing.assert_array_equal(client.pull("m")["w"], ones["w"])
    open_to_others = set()
    for folder, folders, files in os.walk(server.folder / "data"):
        for one in folders + files:
            with contextlib.suppress(FileNotFoundError):  # the server may be deleting it
                if os.lstat(os.path.join(folder, one)).st_mode & 0o077:
                    open_to_others.add(one)
    assert open_to_others == {"api.sock"}


def test_an_edition_of_a_deep_fork_shares_no_hidden_ancestor(closed: tuple[Server, str]) -> None:
    server, operator = closed
    token = server.command("access", "token", "create", "heir", "--manage=heir/*")

    def parents(client: tensorhold.Client, name: str) -> int:
        model = client.versions("heir/14").fork("v", name)
        base = types_pb2.Base(model_id=model.id, version=client.versions(model).seal("v").id)
        request = catalog_pb2.CreateModelRequest(
            spec=model.spec, loading=True, edition_of=model.id, base=base
        )
        made = client.core.cluster.catalog("Catalog/CreateModel", request, types_pb2.Model)
        return len(client._loop.run(made).spec.parameters[0].parents)

    with tensorhold.connect(server.address, token=operator) as owner:
        model = owner.create_model("ancestor", {"w": np.ones(4, np.float32)})
        for i in range(15):
            model = owner.versions(model).fork(owner.versions(model).seal("v"), f"heir/{i}")
        owner.versions(model).seal("v")
        assert parents(owner, "heir/of-owner") == 1
    with tensorhold.connect(server.address, token=token) as heir:
        assert parents(heir, "heir/own") == 0


def test_parallel_commits_stay_within_stored_bytes(closed: tuple[Server, str]) -> None:
    server, _ = closed
    token = server.command("access", "token", "create", "thrifty", "--manage=thrifty/*")
    server.command("access", "limit", "thrifty", "--stored-bytes=1000B")
    with tensorhold.connect(server.address, token=token) as client:
        catalog, run = client.core.cluster.catalog, client._loop.run

        def begin(name: str) -> catalog_pb2.PublishModelRequest:
            model = client.create_model(name, {"w": [1]})
            create = catalog_pb2.CreateModelRequest(
                spec=model.spec, loading=True, edition_of=model.id
            )
            create.spec.parameters[0].dims[0] = 200
            edition = run(catalog("Catalog/CreateModel", create, types_pb2.Model))
            seal = versions_pb2.SealVersionRequest(model_id=edition.id, name="commit-1")
            run(catalog("Versions/SealVersion", seal, versions_pb2.Version))
            return catalog_pb2.PublishModelRequest(model_id=edition.id)

        first, second = begin("thrifty/a"), begin("thrifty/b")
        run(catalog("Catalog/PublishModel", first, types_pb2.Model))
        with pytest.raises(tensorhold.TensorholdError, match="value=1600 limit=1000"):
            run(catalog("Catalog/PublishModel", second, types_pb2.Model))


def test_watch_goes_on_with_the_next_token(closed: tuple[Server, str], tmp_path: Path) -> None:
    server, operator = closed
    create = ("access", "token", "create", "engine", "--read=followed")
    file = tmp_path / "token"
    file.write_text(server.command(*create))
    options = ("--out", str(tmp_path / "w.safetensors"), "--token-file", str(file))
    with tensorhold.connect(server.address, token=operator) as client:
        client.create_model("followed", {"w": [4]})
        client.versions("followed").seal("v1")
        with watching(server.address, "followed", *options) as process:
            assert process.stdout
            assert process.stderr
            assert process.stdout.readline() == "v1\n"
            server.command("access", "revoke", "engine")
            assert any("trying again" in line for line in process.stderr)
            file.write_text(server.command(*create))
            os.utime(file, (1, 1))  # whatever the steps of the clock are
            client.versions("followed").seal("v2")
            assert process.stdout.readline() == "v2\n"


@pytest.mark.parametrize("path", ["metrics", "console/cluster", "m/resolve/main/config.json"])
def test_http_asks_for_a_missing_token(closed: tuple[Server, str], path: str) -> None:
    server, _ = closed
    audit = server.folder / "data" / "audit.log"
    before = len(audit.read_text())
    with pytest.raises(urllib.error.HTTPError) as refused:
        urllib.request.urlopen(f"http://{server.http_address}/{path}")
    with refused.value as answer:
        assert answer.code == 401
        assert "shows no token" in answer.headers["X-Error-Message"]
    assert " for 127.0.0.1" in audit.read_text()[before:]


def test_what_is_no_token_is_refused_without_being_shown(tmp_path: Path) -> None:
    with pytest.raises(tensorhold.InvalidError, match="no token") as told:
        tensorhold.connect("127.0.0.1:1", token="two words")
    assert "words" not in str(told.value)
    with pytest.raises(tensorhold.InvalidError, match="token's file"):
        tensorhold.connect("127.0.0.1:1", token=tmp_path / "none")
    with pytest.raises(tensorhold.InvalidError, match=r"tensorhold_\.\.\.'$"):
        tensorhold.connect("127.0.0.1:1", token=Path("tensorhold_" + "s" * 43))


def test_a_step_that_a_limit_stops_half_way_is_told_and_can_be_completed(
    closed: tuple[Server, str], caplog: pytest.LogCaptureFixture
) -> None:
    server, _ = closed
    token = server.command("access", "token", "create", "tenant", "--manage=quota")
    sgd = tensorhold.Optimizer("sgd", {"lr": 1})
    batch = {"w": np.ones(1, "f4")}, {"rows": ([7], np.ones((1, 1), "f4"))}
    with tensorhold.connect(server.address, token=token) as client:
        parts = {"w": [1], "rows": tensorhold.TableSpec(1)}
        model = client.create_model("quota", parts, optimizer=sgd, consistency="bsp", workers=1)
        with client.join("quota", 0, 1) as worker:

            def is_refused() -> bool:
                try:
                    worker.step(*batch)
                except tensorhold.LimitError:
                    return True
                return False

            server.command("access", "limit", "tenant", "--stored-bytes=1")
            until(is_refused)
            assert "parts of it may be applied" in caplog.text
            server.command("access", "limit", "tenant", "--stored-bytes=0")
            until(lambda: not is_refused())
            assert client.pull(model)["w"].item() == -worker.last_step
            assert client.pull_rows(model.table("rows"), [7]).item() == -worker.last_step


def test_tokens_over_http_take_no_shared_memory(
    closed: tuple[Server, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    server, _ = closed
    assert server._process is not None
    maps = Path(f"/proc/{server._process.pid}/maps")

    def shared() -> set[str]:
        return set(re.findall("tensorhold-[0-9a-f]{32}", maps.read_text()))

    before = shared()
    token = server.command("access", "token", "create", "author", "--manage=team/card").strip()
    monkeypatch.setattr("huggingface_hub.constants.ENDPOINT", f"http://{server.http_address}")
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_DISABLE_TELEMETRY", True)
    api = huggingface_hub.HfApi(token=token)
    api.create_repo("team/card")
    api.upload_file(path_or_fileobj=b"card " * 9000, path_in_repo="README.md", repo_id="team/card")
    for _ in range(10):
        assert api.model_info("team/card").id == "team/card"
    assert shared() <= before


def test_nobody_pushes_under_the_number_of_a_worker_of_a_foreign_model(
    closed: tuple[Server, str],
) -> None:
    server, operator = closed
    token = server.command("access", "token", "create", "former", "--manage=former/*")
    ones = {f"w{i}": np.ones(2, np.float32) for i in range(8)}
    with (
        tensorhold.connect(server.address, token=operator) as owner,
        tensorhold.connect(server.address, token=token) as other,
    ):
        sgd = tensorhold.Optimizer("sgd", {"lr": 1.0})
        model = owner.create_model("private", ones, optimizer=sgd)
        own = other.create_model("former/own", ones)
        with owner.join(model) as worker:
            session = other.session()
            session.core.id = worker.core.session.id
            with pytest.raises(tensorhold.TensorholdError, match="no session has the number"):
                session.push(own, ones, "add").result()
            worker.step(ones)
        assert not any(values.any() for values in owner.pull(model).values())


def test_numbers_of_sessions_are_not_found_by_trying(closed: tuple[Server, str]) -> None:
    server, _ = closed
    token = server.command("access", "token", "create", "curious", "--read=none")
    with grpc.insecure_channel(server.address) as channel:
        end = channel.unary_unary("/tensorhold.v1.Blocks/EndSession")

        def answer(number: int) -> grpc.StatusCode:
            request = data_pb2.EndSessionRequest(session=number).SerializeToString()
            with pytest.raises(grpc.RpcError) as refusal:
                end(request, metadata=[("authorization", f"Bearer {token.strip()}")])
            return refusal.value.code()

        with tensorhold.connect(server.address, token=token) as client:
            own = client.session().core.id
        assert answer(own ^ 1) != grpc.StatusCode.UNAVAILABLE
        assert any(answer(own ^ tag) == grpc.StatusCode.UNAVAILABLE for tag in range(2, 5000))


@pytest.mark.parametrize("name", ["..", "a/../b", ".", "\ud800"])
def test_http_creates_no_name_that_a_url_would_change(
    closed: tuple[Server, str], name: str
) -> None:
    server, operator = closed

    def refusal(path: str, body: dict[str, str]) -> str:
        request = urllib.request.Request(
            f"http://{server.http_address}/api/{path}",
            json.dumps(body).encode(),
            {"Authorization": f"Bearer {operator.strip()}", "Content-Type": "application/json"},
        )
        with pytest.raises(urllib.error.HTTPError) as refused:
            urllib.request.urlopen(request)
        return refused.value.read().decode()

    assert "can't be a part of a URL" in refusal("repos/create", {"name": name})
    huggingface_hub.HfApi(f"http://{server.http_address}", operator.strip()).create_repo(
        "team/tagged", exist_ok=True
    )
    assert "can't be a part of a URL" in refusal("models/team/tagged/tag/main", {"tag": name})


def test_http_takes_absolute_urls_and_their_host(server: Server) -> None:
    def status(url: str) -> int:
        with contextlib.closing(http.client.HTTPConnection(server.http_address)) as connection:
            connection.request("GET", url, headers={"Host": server.http_address})
            return connection.getresponse().status

    assert status(f"http://{server.http_address}/api/models?limit=1") == 200
    assert status("http://foreign.example.org/api/models") == 403


def test_no_tag_takes_the_place_of_a_pinned_commit(server: Server, name: str) -> None:
    hub, repository = huggingface_hub.HfApi(f"http://{server.http_address}", False), f"team/{name}"
    hub.create_repo(repository, token="any")
    upload = partial(hub.upload_file, path_in_repo="code.py", repo_id=repository, token="any")
    pinned = upload(path_or_fileobj=b"reviewed").oid
    latest = upload(path_or_fileobj=b"other").oid
    server.command("rm", f"{repository}@commit-1")
    server.command("tag", f"{repository}@commit-2", pinned)
    with pytest.raises(huggingface_hub.errors.RevisionNotFoundError):
        hub.model_info(repository, revision=pinned)
    assert hub.model_info(repository, revision=f"refs/tags/{pinned}").sha == latest


def test_slow_commits_of_one_identity_leave_turns_for_others(closed: tuple[Server, str]) -> None:
    server, operator = closed
    slow = server.command("access", "token", "create", "slow", "--manage=slow/*").strip()
    hub = huggingface_hub.HfApi(f"http://{server.http_address}", operator.strip())
    for repository in "slow/m", "quick/m":
        hub.create_repo(repository)
    headers = {"Authorization": f"Bearer {slow}", "Content-Type": "application/x-ndjson"}
    with contextlib.ExitStack() as begun:
        for _ in range(8):
            connection = http.client.HTTPConnection(server.http_address)
            begun.callback(connection.close)
            length = {"Content-Length": str(1 << 30)}
            connection.request("POST", "/api/models/slow/m/commit/main", headers=headers | length)
            connection.sock.settimeout(0.5)
            with contextlib.suppress(TimeoutError):  # those without a turn are not read
                connection.sock.sendall(b"\n" * (8 << 20))
        hub.upload_file(path_or_fileobj=b"x", path_in_repo="x", repo_id="quick/m")
