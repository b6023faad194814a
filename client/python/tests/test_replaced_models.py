"""Clients that outlive their model, or their whole cluster, and find another one in its place."""

from __future__ import annotations

import shutil

import numpy as np
import pytest
from conftest import Server, watching
from safetensors.numpy import load_file

import tensorhold

pytestmark = pytest.mark.long

ONE = np.ones(2, np.float32)


def test_handles_reach_no_other_model_and_names_go_on(tmp_path):
    server = Server()
    try:
        with tensorhold.connect(server.start().address, deadline=60) as client:
            former = client.create_model("m", {"w": ONE})
            for number in range(8):
                client.versions(former).seal(f"old-{number}")
            with watching(server.address, "m", "--out", f"{tmp_path}/", "--count", "2") as watch:
                assert watch.stdout.readline() == "old-7\n"
                server.kill()
                shutil.rmtree(server.folder / "data")
                with tensorhold.connect(server.start().address) as later:
                    later.versions(later.create_model("m", {"w": 2 * ONE})).seal("new")
                    for number in range(3):  # its catalog is as far as the handle's
                        later.create_model(f"other-{number}", {"w": ONE})
                with pytest.raises(tensorhold.TensorholdError, match="MODEL_UNKNOWN"):
                    client.pull(former)
                assert client.pull("m")["w"].tolist() == [2, 2]
                assert watch.communicate(timeout=120)[0] == "new\n"
    finally:
        server.stop()


def test_a_watch_without_files_follows_the_name_through_a_rollback(server, client, name):
    versions = client.versions(client.create_model(name, {"w": ONE}))
    for version in "good", "bad":
        versions.seal(version)
    with watching(server.address, name, "--since", "good", "--count", "2") as watch:
        assert watch.stdout.readline() == "bad\n"
        server.command("rollback", f"{name}@good", "--aside", f"{name}-aside")
        versions.seal("aside")
        assert watch.communicate(timeout=120)[0] == "good\n"


def test_a_copy_drops_the_pushes_that_its_source_has_lost(spare_server, name, tmp_path):
    follow = "follow", name, "t", "--as", f"{name}-copy", "--place", str(tmp_path / "place")
    to_file = "follow", name, "t", "--file", str(tmp_path / "copy.safetensors")
    with tensorhold.connect(spare_server.address, deadline=60) as client:
        model = client.create_model(name, {"t": tensorhold.TableSpec(1)}, durability="checkpointed")
        client.push_rows(model.table("t"), [1, 2], ONE[:, None])
        client.checkpoint(model)
        client.push_rows(model.table("t"), [2, 3], 7 * ONE[:, None])
        spare_server.command(*follow)
        spare_server.command(*to_file)
        spare_server.kill()
        spare_server.start().command(*follow)
        spare_server.command(*to_file)
        assert load_file(to_file[-1])["values"].tolist() == [1, 1]
        copy = client.model(f"{name}-copy").table("t")
        assert client.pull_rows(copy, [1, 2, 3]).tolist() == [[1], [1], [0]]


def test_a_running_watch_tells_that_another_has_written_its_folder(server, client, name, tmp_path):
    own, other = (client.versions(client.create_model(name + one, {"w": ONE})) for one in "ab")
    own.seal("first")
    other.seal("first")
    out = "--out", f"{tmp_path}/"
    with watching(server.address, name + "a", *out, "--count", "2") as watch:
        assert watch.stdout.readline() == "first\n"
        server.command("watch", name + "b", *out, "--count", "1")
        own.seal("second")
        assert f"was written for {name}b" in watch.communicate(timeout=120)[1]


def test_a_watch_goes_on_if_its_model_is_deleted_for_another(server, client, name):
    versions = client.versions(client.create_model(name, {"w": ONE}))
    for version in "good", "bad":
        versions.seal(version)
    with watching(server.address, name, "--since", "good", "--count", "2") as watch:
        assert watch.stdout.readline() == "bad\n"
        client.roll_back(name, "good", f"{name}-aside")
        client.delete_model(f"{name}-aside", flatten=True)
        assert watch.communicate(timeout=120)[0] == "good\n"
