"""State dicts in the store."""

from __future__ import annotations

import numpy as np
import pytest
import torch
from torch import nn

import tensorhold
from tensorhold import Optimizer
from tensorhold.torch import create_from_module, pull_state_dict, push_state_dict

EVERY = [
    torch.bool, torch.uint8, torch.int8, torch.int16, torch.float16, torch.bfloat16, torch.int32,
    torch.float32, torch.complex64, torch.float64, torch.int64, torch.float8_e4m3fn,
    torch.float8_e5m2, torch.float8_e4m3fnuz, torch.float8_e5m2fnuz, torch.complex128,
]  # fmt: skip


def test_every_dtype_comes_back_bit_for_bit(client, name):
    base = torch.randn(300, 7)
    state = {str(dtype): base.to(dtype) for dtype in EVERY}
    push_state_dict(client, name, state)
    pulled = pull_state_dict(client, name)
    for key, one in state.items():
        assert pulled[key].dtype == one.dtype
        assert pulled[key].shape == one.shape
        same = pulled[key].view(torch.uint8) == one.contiguous().view(torch.uint8)
        assert bool(same.all()), key


@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16, torch.float64])
def test_the_dtype_is_converted_on_the_way(client, name, dtype):
    w = torch.randn(1000)
    push_state_dict(client, name, {"w": w})
    assert torch.equal(pull_state_dict(client, name, dtype=dtype)["w"], w.to(dtype))
    into = {"w": torch.empty(1000, dtype=dtype)}
    pull_state_dict(client, name, into)
    assert torch.equal(into["w"], w.to(dtype))


def test_biases_and_norms_of_quantized_models_are_exact(client, name):
    net = nn.Sequential(nn.Linear(30, 20), nn.LayerNorm(20))
    nn.init.normal_(net[1].weight)
    quantized = create_from_module(client, name, net, codec="q4_0")
    assert {key: quantized[key].codec.label for key in quantized} == {
        "0.weight": "q4_0", "0.bias": "f32", "1.weight": "f32", "1.bias": "f32",
    }  # fmt: skip
    pulled = pull_state_dict(client, name)
    assert all(pulled[key].equal(net.state_dict()[key]) for key in ("0.bias", "1.weight", "1.bias"))
    halves = push_state_dict(client, name + "-half", net.state_dict(), codec="bf16")
    assert {halves[key].codec.label for key in halves} == {"bf16"}


def test_patterns_of_names_have_codecs_of_their_own(client, name):
    net = nn.ModuleDict({"embed": nn.Embedding(40, 32), "up": nn.Linear(32, 32)})
    rules = ("q4_0", "embed.*=q8_0", "*.bias=bf16", "*=nf4")
    model = create_from_module(client, name, net, codec=rules)
    assert [model[key].codec.label for key in model] == ["q8_0", "nf4", "bf16"]
    with pytest.raises(tensorhold.InvalidError, match=r'matches "embedding\.\*"; there are embed'):
        create_from_module(client, name + "-2", net, codec=["embedding.*=q8_0"])
    with pytest.raises(tensorhold.InvalidError, match="two codecs for all tensors"):
        create_from_module(client, name + "-2", net, codec=["q8_0", "q4_0"])


def test_a_module_is_filled_in_place(client, name):
    net, other = nn.Linear(30, 20), nn.Linear(30, 20)
    create_from_module(client, name, net, codec="q8_0")
    memory = other.weight.data_ptr()
    pull_state_dict(client, name, other)
    assert other.weight.data_ptr() == memory
    assert 0 < float((net.weight - other.weight).detach().abs().max()) < 0.01


def test_tied_tensors_are_stored_once(client, name):
    net = nn.ModuleDict({"in": nn.Embedding(50, 8), "out": nn.Linear(8, 50, bias=False)})
    net["out"].weight = net["in"].weight
    model = create_from_module(client, name, net)
    assert list(model) == ["in.weight"]
    pulled = pull_state_dict(client, name)
    assert pulled["out.weight"] is pulled["in.weight"]
    fresh = nn.ModuleDict({"in": nn.Embedding(50, 8), "out": nn.Linear(8, 50, bias=False)})
    pull_state_dict(client, name, fresh)  # not tied there: both are filled
    assert torch.equal(fresh["out"].weight, net["in"].weight)
    push_state_dict(client, model, net.state_dict())


def test_tied_tensors_are_aliases(client, name):
    net = nn.ModuleDict({"in": nn.Embedding(50, 8), "out": nn.Linear(8, 50, bias=False)})
    net["out"].weight = net["in"].weight
    model = create_from_module(client, name, net)
    assert model.aliases == {"out.weight": "in.weight"}
    assert model["out.weight"] is model["in.weight"]
    client.push(model, {"out.weight": np.ones((50, 8), np.float32)})
    client.push(model, {"in.weight": np.ones((50, 8), np.float32)}, "add")
    both = client.pull(model, ["in.weight", "out.weight"])
    assert both["in.weight"] is both["out.weight"]
    assert (both["in.weight"] == 2).all()
    out = {key: np.zeros((50, 8), np.float32) for key in ("in.weight", "out.weight")}
    client.pull(model, out, out=out)
    assert all((one == 2).all() for one in out.values())
    untied = {"in.weight": torch.ones(50, 8), "out.weight": torch.zeros(50, 8)}
    with pytest.raises(tensorhold.InvalidError, match="another name of"):
        push_state_dict(client, model, untied)
    assert (client.pull(model, ["in.weight"])["in.weight"] == 2).all()
    untied["out.weight"] = torch.ones(50, 8)
    push_state_dict(client, model, untied)
    assert (client.pull(model, ["out.weight"])["out.weight"] == 1).all()


def test_tied_tensors_reach_both_parameters_of_a_model_without_ties(client, name):
    """As one that was created from arrays: both are to have the module's values."""
    model = client.create_model(name, {"in.weight": (50, 8), "out.weight": (50, 8)})
    weight = torch.ones(50, 8)
    push_state_dict(client, model, {"in.weight": weight, "out.weight": weight})
    assert all((one == 1).all() for one in client.pull(model).values())


def test_alias_of_nothing_is_refused(client, name):
    with pytest.raises(tensorhold.InvalidError, match="nothing of the model"):
        client.create_model(name, {"w": (2,)}, aliases={"v": "u"})


def test_views_that_are_not_contiguous_are_copied(client, name):
    w = torch.randn(40, 30)
    push_state_dict(client, name, {"w": w.t()})
    assert torch.equal(pull_state_dict(client, name)["w"], w.t())
    into = {"w": torch.zeros(40, 30).t()}
    pull_state_dict(client, name, into)
    assert torch.equal(into["w"], w.t())


@pytest.mark.long
def test_pictures_are_drawn(client, name):
    pytest.importorskip("matplotlib").use("Agg")
    model = create_from_module(client, name, nn.Linear(3, 4), optimizer="sgd")
    assert model.plot_storage().get_title().startswith(name)
    with client.join(name) as worker:
        worker.step({"weight": torch.ones(4, 3).numpy(), "bias": torch.ones(4).numpy()})
        assert worker.plot_progress().get_xlabel() == "step"
        assert "bytes pushed" in repr(worker)


@pytest.mark.parametrize("stored", ["f32", "bf16", "q8_0"])
def test_a_version_is_pulled_in_another_dtype(client, name, stored):
    w = torch.randn(50, 20)
    model = push_state_dict(client, name, {"w": w, "n": torch.tensor(7)}, codec=stored)
    client.versions(name).seal("first")
    exact = pull_state_dict(client, name)["w"]
    client.push(model, {"w": np.zeros((50, 20), np.float32)})
    first = pull_state_dict(client, name, version="first", dtype=torch.bfloat16)
    into = {"w": torch.empty(50, 20, dtype=torch.bfloat16), "n": torch.tensor(0)}
    pull_state_dict(client, name, into, version="first")
    assert first["w"].equal(exact.bfloat16())
    assert into["w"].equal(first["w"])
    assert first["n"] == into["n"] == 7
    assert not pull_state_dict(client, name)["w"].any()


def test_parameter_groups_are_as_with_torch_optim(client, name):
    net = nn.Sequential(nn.Linear(3, 4), nn.LayerNorm(4))
    small = [one for one in net.parameters() if one.dim() == 1]
    rule = torch.optim.AdamW(
        [{"params": [net[0].weight]}, {"params": small, "weight_decay": 0.0}],
        lr=0.5, betas=(0.8, 0.9),
    )  # fmt: skip
    adamw = Optimizer("adamw", {"lr": 0.5, "beta1": 0.8, "beta2": 0.9})
    given = [(name, rule, ()), (f"{name}-2", adamw, [{"params": small, "weight_decay": 0.0}])]
    for which, optimizer, groups in given:
        model = create_from_module(client, which, net, optimizer=optimizer, groups=groups)
        assert model.spec.optimizer.hyper["beta2"] == 0.9
        decay = {key: one.hyper["weight_decay"] for key, one in model.items()}
        assert decay == {"0.weight": 0.01, "0.bias": 0, "1.weight": 0, "1.bias": 0}
    with pytest.raises(tensorhold.UnknownNameError, match="no parameter of the module"):
        create_from_module(client, "new", net, optimizer="sgd", groups=[{"params": ["0.bais"]}])


def test_a_model_that_exists_is_returned_if_it_is_alike(client, name):
    net = nn.Linear(3, 4)
    given = {"optimizer": Optimizer("sgd", {"lr": 0.5}), "consistency": "bsp", "workers": 2}
    first = create_from_module(client, name, net, **given)
    with pytest.raises(tensorhold.ExistsError):
        create_from_module(client, name, net, **given)
    again = create_from_module(client, name, nn.Linear(3, 4), exist_ok=True, **given)
    assert again.id == first.id
    for other, options in (
        (nn.Linear(4, 3), {}),
        (net, {"workers": 3}),
        (net, {"optimizer": "adam"}),
    ):
        with pytest.raises(tensorhold.ExistsError, match=r"another one: .*existing="):
            create_from_module(client, name, other, exist_ok=True, **{**given, **options})
    given["optimizer"] = Optimizer("sgd", {"lr": 0.1})
    with pytest.warns(UserWarning, match="exists with lr=0.5, and keeps it: value=0.1"):
        create_from_module(client, name, net, exist_ok=True, **given)


def test_long_transfers_show_a_bar(client, name, capsys):
    state = {"w": torch.randn(1000), "v": torch.randn(1000)}
    push_state_dict(client, name, state, progress=True)
    pulled = pull_state_dict(client, name, progress=True)
    assert pulled["v"].equal(state["v"])
    shown = capsys.readouterr().err
    assert f"to {name}: 100%" in shown
    assert f"from {name}: 100%" in shown
    pull_state_dict(client, name)
    assert capsys.readouterr().err == ""


def test_unknown_names_are_key_errors_that_name_similar_ones(client, name):
    model = push_state_dict(client, name, {"encoder.weight": torch.ones(3)})
    for unknown, near in (
        (lambda: model["encoder.wieght"], "encoder.weight"),
        (lambda: client.model(name[:-1] + "x"), name),
        (lambda: client.pull(name, version="first"), "none"),
    ):
        with pytest.raises(KeyError) as raised:
            unknown()
        assert isinstance(raised.value, tensorhold.UnknownError)
        assert near in str(raised.value)
    assert model.get("bias") is None


def test_a_table_with_the_name_of_a_tensor_is_left_out_with_a_warning(client, name):
    tables = {"weight": tensorhold.TableSpec(2)}
    with pytest.warns(UserWarning, match="table weight is left out"):
        assert not create_from_module(client, name, torch.nn.Linear(2, 2), tables=tables).tables
