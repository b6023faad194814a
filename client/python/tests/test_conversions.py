"""Values in another dtype, class or shape than the model's."""

from __future__ import annotations

import numpy as np
import pytest
import torch
from torch.ao import quantization
from torch.testing._internal.two_tensor import TwoTensor

import tensorhold
from tensorhold import InvalidError, TableSpec
from tensorhold.torch import (
    RemoteEmbedding,
    create_from_module,
    follow,
    pull_state_dict,
    push_state_dict,
)


@pytest.mark.long
def test_a_pushed_state_dict_is_converted(client, name):
    stored = {"a": torch.float32, "b": torch.float64, "c": torch.bfloat16, "d": torch.uint8}
    given = {"a": torch.float64, "b": torch.bfloat16, "c": torch.float8_e5m2, "d": torch.int64}
    push_state_dict(client, name, {key: torch.zeros(1).to(one) for key, one in stored.items()})
    push_state_dict(client, name, {key: torch.ones(1).to(one) for key, one in given.items()})
    for wrong in torch.tensor([-1], dtype=torch.int8), torch.tensor([0.5]):
        with pytest.raises(InvalidError, match="DTYPE_INVALID"):
            push_state_dict(client, name, {"d": wrong}, strict=False)
    assert [one.item() for one in client.pull(name).values()] == [1] * 4


@pytest.mark.parametrize("dtype", [torch.float32, torch.float64])
@pytest.mark.long
def test_tensors_without_an_address_are_not_tied(client, name, dtype):
    push_state_dict(client, name, {"a": torch.tensor(1.0), "b": torch.tensor(2.0)})
    into = {key: TwoTensor(torch.zeros(()), torch.zeros(())).to(dtype) for key in "ab"}
    pull_state_dict(client, name, into)
    assert [one.a.item() for one in into.values()] == [1, 2]


def test_new_observers_take_the_shapes_of_the_model(client, name):
    used, new = (quantization.default_per_channel_weight_fake_quant() for _ in range(2))
    used(torch.randn(3, 2))
    create_from_module(client, name, used)
    pull_state_dict(client, name, new)
    torch.testing.assert_close(new.state_dict(), used.state_dict())


def test_a_state_dict_that_renames_parameters_is_told(client, name):
    class Renaming(torch.nn.Linear):
        def state_dict(self, **options):
            return super().state_dict(prefix="old.", **options)

    with pytest.warns(UserWarning, match=r"has weight as old\.weight"):
        create_from_module(client, name, Renaming(1, 1), optimizer="sgd")


def test_numbers_and_lists_are_pushed_at_integer_indices(client, name):
    client.create_model(name, {"weight": (2, 2)})
    client.push(name, {"weight": [1, 2]}, index={"weight": 0})
    client.push(name, {"weight": np.float32(3)}, index={"weight": (1, 1)})
    assert client.pull(name, "weight")["weight"].tolist() == [[1, 2], [0, 3]]


def test_a_memoryview_is_refused_as_a_parameter(client, name):
    with pytest.raises(InvalidError, match="value=memoryview"):
        client.create_model(name, {"w": memoryview(np.ones((2, 2), np.float32))})


def test_a_single_unknown_name_is_told_whole(client, name):
    client.create_model(name, {"w": [1], "b": [1]})
    with pytest.raises(KeyError, match="wieght"):
        client.pull(name, "wieght")
    assert list(client.pull(name, "wb")) == ["w", "b"]


@pytest.mark.parametrize("ids", [np.array([1], object), np.array([1])[::-1]])
def test_ids_are_any_array_of_integers(client, name, ids):
    table = client.create_model(name, {"rows": TableSpec(1)}, optimizer="sgd").table("rows")
    client.push_rows(table, [1], np.ones((1, 1), np.float32))
    assert RemoteEmbedding(client, table)(ids).tolist() == [[1]]


@pytest.mark.parametrize("keys", [["w", "tied"], ["tied", "w"], ["tied"]])
@pytest.mark.parametrize("codec", ["f32", "f16"])
def test_all_arrays_of_a_tied_tensor_are_filled(client, name, keys, codec):
    client.create_model(name, {"w": tensorhold.Tensor((1,), codec=codec)}, aliases={"tied": "w"})
    versions, out = client.versions(name), {key: np.full(1, -9, "f4") for key in keys}
    client.pull(name, out=out)
    assert out == dict.fromkeys(keys, 0)
    versions.seal("zero")
    client.push_pull(name, {"w": [1]}, "add", out=out)
    assert out == dict.fromkeys(keys, 1)
    versions.seal("one")
    following = versions.copy("zero", out)
    assert out == dict.fromkeys(keys, 0)
    assert following.update("one") >= set(keys)
    assert out == dict.fromkeys(keys, 1)


def test_a_state_dict_tells_of_the_views_that_it_lacks(server, client, name, tmp_path):
    torch.save({"whole": (whole := torch.ones(4)), "part": whole[:2]}, tmp_path / "views.pt")
    server.command("load", str(tmp_path / "views.pt"), "--name", name)
    with pytest.warns(UserWarning, match="leaves out part"):
        pull_state_dict(client, name)


def test_an_array_of_out_that_is_passed_over_is_told(client, name):
    key, values = "typo", torch.ones(2).numpy()
    client.create_model(name, {"w": values}, aliases={"tied": "w"})
    with pytest.warns(UserWarning, match=f"{key} of out is not filled"):
        client.pull(name, out={key: values.copy()})
    with pytest.warns(UserWarning, match=f"{key} of out is not filled"):
        client.push_pull(name, {"w": values}, out={key: values.copy()})


@pytest.mark.parametrize("key", ["typo", "tied"])
def test_an_index_that_is_passed_over_is_told(client, name, key):
    values = torch.ones(2).numpy()
    client.create_model(name, {"w": values}, aliases={"tied": "w"})
    with pytest.warns(UserWarning, match=f"{key} of index is not used"):
        client.push(name, {"w": values}, index={key: slice(0, 2)})


def test_habits_of_numpy_and_torch_optim_are_taken_or_named(client, name):
    model = client.create_model(name, {"w": [2], "t": TableSpec(1, optimizer="adagrad")})
    assert model.table("t").optimizer == "adagrad"
    with pytest.warns(UserWarning, match="masked values of w"):
        client.push(model, {"w": np.ma.array(np.ones(2, np.float32), mask=[0, 1])})
    ones = np.ones((2, 1), np.float32)
    with pytest.warns(UserWarning, match="masked rows of t"):
        client.push_rows(model.table("t"), [1, 2], np.ma.array(ones, mask=[0, 1]))
    with pytest.warns(UserWarning, match="masked rows of t"), client.session() as session:
        session.push_rows(model.table("t"), [1, 2], np.ma.array(ones, mask=[0, 1]))
    with pytest.warns(UserWarning, match="masked keys of t"):
        client.push_rows(model.table("t"), np.ma.array([1, 2], mask=[0, 1]), ones)
    with pytest.warns(UserWarning, match="masked keys of t"):
        client.evict_rows(model.table("t"), np.ma.array([1, 2], mask=[0, 1]))
    with pytest.warns(UserWarning, match="masked keys of t"):
        RemoteEmbedding(client, model.table("t"))(np.ma.array([1, 2], mask=[0, 1]))
    with pytest.warns(UserWarning, match="filled as a flat array"):
        client.push_pull(model, {"w": ones[:, 0]}, out={"w": np.empty((2, 2), np.float32)})
    with pytest.raises(InvalidError, match="beta1 and beta2"):
        tensorhold.Optimizer("adam", {"betas": (0.9, 0.99)}).to_proto()


def test_a_session_takes_no_name_for_a_model(client, name):
    with client.session() as session, pytest.raises(tensorhold.InvalidError, match="a Model"):
        session.push(name, {})


@pytest.mark.long
def test_a_follower_gets_all_values_into_new_memory_at_the_former_address(client, name):
    push_state_dict(client, name, {"w": torch.ones(2, 2)})
    memory = np.zeros((2, 2), np.float32).T  # not contiguous, so it is filled through a copy
    state = {"w": torch.from_numpy(memory)}
    following = follow(client, name, state)
    for version in "first", "unchanged":
        client.versions(name).seal(version)
        state["w"].data = torch.from_numpy(memory).zero_()
        assert next(following).name == version
        assert state["w"].eq(1).all()
