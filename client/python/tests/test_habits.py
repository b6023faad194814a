"""Habits with groups, states and modules: the same as with torch.optim, or the program is told."""

from __future__ import annotations

import copy
import pickle
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from small_network import BSP, PLAIN, assert_stored, momentum, network, train
from torch import nn
from torch.distributed import checkpoint as dcp
from torch.distributed.algorithms._checkpoint.checkpoint_wrapper import checkpoint_wrapper
from torch.optim import SGD, lr_scheduler

import tensorhold
from tensorhold import Optimizer, TableSpec
from tensorhold.torch import (
    DiLoCo,
    RemoteEmbedding,
    RemoteOptimizer,
    StoreWriter,
    create_from_module,
    pull_state_dict,
    push_state_dict,
)

pytestmark = pytest.mark.long


@pytest.fixture
def beside(client, name) -> Callable[..., None]:
    """Runs a loop with torch.optim and with the store, which has the same weights then."""

    def run(loop, make=momentum, net=None, given=lambda net: net, tolerance=1e-6) -> None:
        ours = network() if net is None else net
        theirs = copy.deepcopy(ours)
        loop(theirs, make(theirs))
        create_from_module(client, name, ours, optimizer=make(ours), **BSP)
        with client.join(name, 0, 1) as worker:
            loop(ours, RemoteOptimizer(given(ours), worker))
        assert_stored(client, name, theirs, tolerance)

    return run


def with_an_empty_group(net: nn.Module) -> list[dict[str, Any]]:
    """As those with and without weight decay are of a LoRA adapter."""
    return [{"params": [], "lr": 0.5}, {"params": list(net.parameters())}]


@pytest.mark.parametrize("given", [with_an_empty_group, lambda net: net], ids=["groups", "module"])
def test_an_empty_group_keeps_its_place(beside, given):
    def make(net: nn.Module) -> SGD:
        return SGD(with_an_empty_group(net), lr=0.1, momentum=0.9)

    def loop(net: nn.Module, optimizer: Any) -> None:
        assert [group["lr"] for group in optimizer.param_groups] == [0.5, 0.1]
        train(net, optimizer, lr_scheduler.LambdaLR(optimizer, [lambda _: 1, lambda i: 0.5**i]))
        other = make(net)
        other.load_state_dict(optimizer.state_dict())
        optimizer.load_state_dict(other.state_dict())
        train(net, optimizer)

    beside(loop, make, given=given)


def test_a_state_that_was_saved_without_the_empty_groups_is_loaded(client, name):
    net = network()
    local = momentum(net)
    train(net, local)
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(with_an_empty_group(net), worker)
        remote.load_state_dict(local.state_dict())
        torch.testing.assert_close(remote.state_dict()["state"], local.state_dict()["state"])


def test_a_group_that_is_added_has_the_defaults_and_not_the_first_groups_options(beside):
    def loop(net: nn.Module, optimizer: Any) -> None:
        optimizer.add_param_group({"params": net[0].parameters()})
        train(net, optimizer)

    beside(loop, lambda net: SGD([{"params": net[3].parameters(), "lr": 0.5}], lr=0.1))


def test_a_group_is_added_after_a_state_with_names(beside):
    def make(net: nn.Module) -> SGD:
        return SGD(net[3].named_parameters(), lr=0.1)

    def loop(net: nn.Module, optimizer: Any) -> None:
        optimizer.load_state_dict(make(net).state_dict())
        optimizer.add_param_group({"params": net[0].named_parameters()})
        train(net, optimizer)

    beside(loop, make)


@pytest.mark.parametrize("rate", [float, torch.tensor])
def test_a_warm_up_that_had_begun_does_not_leave_the_rate_at_zero(beside, rate):
    def make(net: nn.Module) -> SGD:
        made = SGD(net.parameters(), lr=rate(0.1))
        lr_scheduler.LambdaLR(made, lambda step: step / 3)
        return made

    def loop(net: nn.Module, optimizer: Any) -> None:
        train(net, optimizer, lr_scheduler.LambdaLR(optimizer, lambda step: step / 3))

    beside(loop, make, given=lambda net: net.parameters())


def test_the_lists_of_the_groups_say_what_is_trained(beside):
    def loop(net: nn.Module, optimizer: Any) -> None:
        last = optimizer.param_groups.pop()
        train(net, optimizer)
        net.zero_grad()
        optimizer.param_groups.append(last)
        optimizer.param_groups[0]["params"].extend(net[1].parameters())
        train(net, optimizer)

    beside(loop, lambda net: SGD([{"params": net[i].parameters()} for i in (0, 3)], 0.1, 0.9))


def test_gradients_are_zeros_from_the_first_step_on_if_they_are_kept(beside):
    def loop(net: nn.Module, optimizer: Any) -> None:
        for part in (net, net[0], net[0]):
            part(torch.eye(4)).square().mean().backward()
            optimizer.step()
            optimizer.zero_grad(set_to_none=False)

    beside(loop)


def undo(state: Any, optimizer: Any) -> None:
    saved = copy.deepcopy(optimizer.state_dict())
    state.clear()
    optimizer.load_state_dict(saved)


def copies(state: Any, weight: torch.Tensor) -> None:
    assert state.copy()[weight]["momentum_buffer"].any()
    assert len(pickle.loads(pickle.dumps(state))) == len(state | {}) == 6


STATES: dict[str, Callable[[Any, torch.Tensor], Any]] = {
    "pop": lambda it, weight: it.state.pop(weight, None),
    "update": lambda it, weight: it.state.update({weight: {"momentum_buffer": torch.eye(4)}}),
    "setdefault": lambda it, weight: it.state.setdefault(weight, {})["momentum_buffer"].zero_(),
    "undo": lambda it, _: undo(it.state, it),
    "copies": lambda it, weight: copies(it.state, weight),
}


@pytest.mark.parametrize("way", STATES)
def test_the_state_is_a_dict_in_all_its_methods(beside, way):
    def loop(net: nn.Module, optimizer: Any) -> None:
        train(net, optimizer)
        STATES[way](optimizer, net[0].weight)
        train(net, optimizer)

    beside(loop)


def test_a_state_that_is_loaded_after_its_weights_were_overwritten_is_told(client, name, recwarn):
    """Lightning, and a Trainer that makes the optimizer, load the module before they make it."""
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    local = momentum(net)
    train(net, local)
    saved = copy.deepcopy(net)
    with client.join(name, 0, 1) as worker:
        with pytest.warns(UserWarning, match="since create_from_module is replaced"):
            remote = RemoteOptimizer(net, worker)
        with pytest.warns(UserWarning, match="replaced its own when the RemoteOptimizer was made"):
            remote.load_state_dict(local.state_dict())
        net.load_state_dict(saved.state_dict())
        remote.load_state_dict(local.state_dict())
    assert not [told for told in recwarn if issubclass(told.category, UserWarning)]
    assert_stored(client, name, saved)


def test_layers_in_wrappers_of_activation_checkpointing_are_trained(beside):
    net = network()
    net[3] = checkpoint_wrapper(net[3])
    beside(train, net=net)


@pytest.mark.parametrize(
    "buffer",
    [torch.arange(8.0)[::2], torch.ones(1).expand(3), torch.tensor([1j, 2j]).conj()],
    ids=["strided", "expanded", "conjugate"],
)
def test_buffers_may_be_views(beside, buffer):
    net = network()
    net.register_buffer("view", buffer)
    beside(train, net=net)


def test_extra_state_that_is_no_tensor_is_named(client, name):
    class Extra(nn.Linear):
        def get_extra_state(self) -> Any:
            return {"recipe": 1}

    with pytest.raises(tensorhold.InvalidError, match=r"_extra_state .* value=dict"):
        create_from_module(client, name, Extra(2, 2))
    with pytest.raises(tensorhold.InvalidError, match=r"_extra_state .* value=dict"):
        push_state_dict(client, name, Extra(2, 2).state_dict())


@pytest.mark.parametrize("dtype", [torch.float16, torch.bfloat16])
def test_a_conversion_after_training_loses_no_statistics_and_no_digits(client, name, dtype):
    net = network()
    net[0].requires_grad_(False)
    frozen = net[0].weight.clone()
    create_from_module(client, name, net, optimizer="sgd", **BSP)
    with client.join(name, 0, 1) as worker:
        RemoteOptimizer(net, worker)
        net(torch.eye(4))
        net.to(dtype)
    stored = pull_state_dict(client, name)
    assert stored["1.running_mean"].to(dtype).equal(net[1].running_mean)
    assert stored["0.weight"].equal(frozen)


def test_a_module_is_trained_in_double_precision(beside):
    def loop(net: nn.Module, optimizer: Any) -> None:
        train(net.double(), optimizer)
        saved = copy.deepcopy(optimizer.state_dict())
        train(net, optimizer)
        net[3].bias.data.add_(1)
        optimizer.load_state_dict(saved)

    beside(loop, tolerance=1e-5)


CHANGES: dict[str, Callable[[nn.Sequential], Any]] = {
    "0.weight has replaced": lambda net: net.load_state_dict(network().state_dict(), assign=True),
    "4.weight has the shape": lambda net: net.append(nn.Linear(2, 2)),
    "3.bias has the shape": lambda net: setattr(net[3].bias, "data", torch.ones(3)),
}


@pytest.mark.parametrize("told", CHANGES)
def test_parameters_that_the_model_does_not_get_at_the_end_are_told(client, name, told):
    net = network()
    create_from_module(client, name, net, optimizer="sgd", **BSP)
    worker = client.join(name, 0, 1)
    train(net, RemoteOptimizer(net, worker))
    CHANGES[told](net)
    with pytest.warns(UserWarning, match=told):
        worker.close()


def test_a_step_of_a_resized_layer_is_refused(client, name):
    net = network()
    create_from_module(client, name, net, optimizer="sgd", **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer, bias = RemoteOptimizer(net, worker), net[3].bias.data
        net[3].bias.data = torch.ones(3)
        with pytest.raises(tensorhold.InvalidError, match=r"3\.bias: value=\[3\].*\[2\]"):
            optimizer.step()
        net[3].bias.data = bias


@pytest.mark.parametrize("way", ["optimizer", "pull", "edit"])
def test_what_an_asp_worker_has_in_common_with_the_store_undoes_no_later_step(client, name, way):
    net = network()
    create_from_module(client, name, net, optimizer="sgd")
    step = {"3.bias": np.ones(2, np.float32)}
    with client.join(name, 0) as worker:
        first = RemoteOptimizer(net[3], worker, weights_dtype=torch.bfloat16)
        train(net, first)
        client.push(name, step, "add")
        if way == "optimizer":
            RemoteOptimizer(net[0], worker)
        elif way == "pull":
            pull_state_dict(client, name, net)
        else:
            nn.init.constant_(net[3].bias, 0.1)
        before = pull_state_dict(client, name)["3.bias"]
        client.push(name, step, "add")
    assert pull_state_dict(client, name)["3.bias"].equal(before + 1)


def test_a_state_that_an_asp_worker_resets_undoes_no_step_of_others(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net))
    with client.join(name, 0) as worker:
        optimizer = RemoteOptimizer(net, worker)
        train(net, optimizer)
        expected = net[3].bias + 1
        client.push(name, {"3.bias": np.ones(2, np.float32)}, "add")
        optimizer.state.clear()
        assert not optimizer.state_dict()["state"][0]["momentum_buffer"].any()
    assert pull_state_dict(client, name)["3.bias"].equal(expected)


def test_a_table_keeps_its_rate_when_the_group_that_it_followed_is_taken_away(client, name):
    net = nn.Linear(2, 1)
    tables = {"rows": TableSpec(1)}
    model = create_from_module(client, name, net, optimizer=PLAIN, tables=tables, **BSP)
    with client.join(name, 0, 1) as worker:
        words = RemoteEmbedding(client, model.table("rows"), worker=worker)
        groups = [{"params": [net.weight]}, {"params": [net.bias], "lr": 0.5}]
        optimizer = RemoteOptimizer(groups, worker)
        del optimizer.param_groups[0]
        words([1]).sum().backward()
        optimizer.step()
    assert client.pull_rows(model.table("rows"), [1]).item() == -1


def test_a_module_of_embeddings_alone_follows_a_schedule(client, name):
    model = client.create_model(name, {"rows": TableSpec(1)}, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        words = RemoteEmbedding(client, model.table("rows"), worker=worker)
        optimizer = RemoteOptimizer(words, worker)
        schedule = lr_scheduler.ExponentialLR(optimizer, 0.5)
        for _ in range(3):
            words([1]).sum().backward()
            optimizer.step()
            schedule.step()
    assert client.pull_rows(model.table("rows"), [1]).item() == -1.75


def test_a_table_follows_a_warm_up_that_had_begun(client, name):
    net = nn.Linear(2, 1)
    local = SGD(net.parameters(), lr=0.1)
    lr_scheduler.LambdaLR(local, [0.25, 1].__getitem__)
    tables = {"rows": TableSpec(1, optimizer=PLAIN)}
    model = create_from_module(client, name, net, optimizer=local, tables=tables, **BSP)
    with client.join(name, 0, 1) as worker:
        words = RemoteEmbedding(client, model.table("rows"), worker=worker)
        optimizer = RemoteOptimizer(net, worker)
        schedule = lr_scheduler.LambdaLR(optimizer, [0.25, 1, 1].__getitem__)
        for _ in range(2):
            words([1]).sum().backward()
            optimizer.step()
            schedule.step()
    assert client.pull_rows(model.table("rows"), [1]).item() == pytest.approx(-1.25)


@pytest.mark.parametrize("then", ["diloco", "optimizer"])
def test_inner_steps_count_once_when_another_optimizer_follows(client, name, then):
    net, expected = network(), network()
    for _ in range(2):
        train(expected, SGD(expected.parameters(), lr=1.0))
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        inner = SGD(net.parameters(), lr=1.0)
        train(net, DiLoCo(net, inner, worker, 2))
        train(
            net, DiLoCo(net, inner, worker, 2) if then == "diloco" else RemoteOptimizer(net, worker)
        )
    assert_stored(client, name, expected, 1e-5)


def test_masks_are_stored_if_that_is_allowed(client, name):
    state = {"mask": torch.tensor([0, -torch.inf])}
    push_state_dict(client, name, state, allow_nonfinite=True)
    dcp.save(state, storage_writer=StoreWriter(client, f"{name}.dcp", allow_nonfinite=True))
    for one in (name, f"{name}.dcp"):
        assert pull_state_dict(client, one)["mask"].equal(state["mask"])


def test_a_slice_is_not_pulled_into_a_copy_of_its_array(client, name):
    model = client.create_model(name, {"w": (2, 3)})
    with pytest.raises(tensorhold.InvalidError, match="contiguous"):
        client.pull_slice(model["w"], np.s_[:], out=np.ones((3, 2), np.float32, order="F"))


ENDING = """
import sys, torch, tensorhold
from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module
client = tensorhold.connect(sys.argv[1])
for name in sys.argv[2:]:
    net = torch.nn.Linear(1, 1)
    rule = tensorhold.Optimizer("sgd", {"lr": 1})
    create_from_module(client, name, net, optimizer=rule, consistency="bsp", workers=1)
    worker = client.join(name, 0, 1)
    if name.endswith("outer"):
        DiLoCo(net, torch.optim.SGD(net.parameters()), worker, 5)
    else:
        RemoteOptimizer(net, worker)
    net.bias.data.fill_(3)

an_earlier_typo
"""


def test_a_prompt_that_ends_without_closing_loses_nothing(client, server, name):
    names = [name, f"{name}.outer"]
    ended = subprocess.run(
        [sys.executable, "-i", "-", server.address, *names],
        input=ENDING,
        cwd=Path(tensorhold.__file__).parents[1],
        capture_output=True,
        text=True,
        check=True,
    )
    assert "NameError" in ended.stderr
    assert [client.pull(one)["bias"].item() for one in names] == pytest.approx([3, 3]), ended.stderr


def test_groups_keep_the_names_that_parameters_were_given_with(client, name):
    net = torch.nn.Linear(2, 1)
    create_from_module(client, name, net, optimizer="adam", consistency="bsp", workers=1)
    forms = (net.named_parameters, lambda: [("bias", net.bias)], net.parameters)
    with client.join(name, 0, 1) as worker:
        for form in forms:
            ours, theirs = RemoteOptimizer(form(), worker), torch.optim.Adam(form())
            groups = ours.state_dict()["param_groups"][0], theirs.param_groups[0]
            assert groups[0].get("param_names") == groups[1].get("param_names")


def test_gradients_are_kept_as_zeros_through_the_wrapper_of_lightning(client, name):
    wrapper = pytest.importorskip("lightning.pytorch.core.optimizer").LightningOptimizer

    def run(heads: nn.ModuleList, optimizer: Any) -> None:
        wrapped = wrapper(optimizer)
        for step in range(4):
            wrapped.zero_grad(set_to_none=False)
            heads[step % 2](torch.ones(4)).sum().backward()
            optimizer.step()
        assert heads[0].bias.grad is not None

    net = nn.ModuleList([nn.Linear(4, 1), nn.Linear(4, 1)])
    plain = copy.deepcopy(net)
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        run(net, RemoteOptimizer(net, worker))
    run(plain, momentum(plain))
    assert_stored(client, name, plain)


def test_groups_beside_an_optimizer_keep_the_other_options_of_its_own(client, name):
    net = nn.Linear(4, 1)
    adamw = torch.optim.AdamW([{"params": [net.weight]}, {"params": [net.bias], "lr": 0.5}])
    groups = [{"params": [net.bias], "weight_decay": 0}]
    hyper = create_from_module(client, name, net, optimizer=adamw, groups=groups)["bias"].hyper
    assert (hyper["lr"], hyper["weight_decay"]) == (0.5, 0)


def test_a_model_that_exists_says_what_it_trains_otherwise(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), tables={"rows": TableSpec(4)})

    def again(**options: Any) -> None:
        create_from_module(client, name, net, exist_ok=True, **options)

    with pytest.warns(UserWarning, match=r"clip_norm=0\.0, and keeps it: value=1\.0"):
        again(optimizer=Optimizer("sgd", clip_norm=1.0))
    with pytest.warns(UserWarning, match="other parameters or groups"):
        again(optimizer=momentum(net[3]))
    with pytest.raises(tensorhold.ExistsError, match="rows: value=rows of 8 existing=rows of 4"):
        again(optimizer="sgd", tables={"rows": TableSpec(8)})


def test_a_refused_state_is_told_of_when_another_optimizer_steps(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0) as worker:
        body, head = (RemoteOptimizer(net[i].parameters(), worker) for i in (0, 3))
        head.state[net[3].weight]["momentum_buffer"] = torch.ones(4, 2)
        with pytest.warns(UserWarning, match=r"not stored.*value=\[4, 2\] allowed=\[2, 4\]"):
            train(net, body)


@pytest.mark.parametrize("then", ["seal", "close", "train", "push"])
def test_a_version_in_a_diloco_is_pushed_or_warned_of(client, name, then):
    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    client.versions(name).seal("first")
    with client.join(name, 0) as worker:
        train(net, outer := DiLoCo(net, momentum(net), worker, 3))
        pull_state_dict(client, name, net, version="first")
        calls = {"seal": lambda: client.versions(name).seal("next"), "close": worker.close}
        if then == "push":
            push_state_dict(client, name, net.state_dict())
            assert_stored(client, name, network())
        else:
            with pytest.warns(UserWarning, match="call push_state_dict right after"):
                calls.get(then, lambda: train(net, outer))()


def test_edits_that_a_conversion_rounds_are_logged(client, name, caplog):
    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0) as worker:
        train(net, RemoteOptimizer(net, worker))
        nn.init.constant_(net[0].bias, 0.1)
        net.bfloat16()
    assert "set in 0.bias is stored rounded" in caplog.text


@pytest.mark.parametrize("look", ["read", "default", "reset", "assign", "empty"])
@pytest.mark.parametrize("listed", [False, True])
def test_the_state_of_a_tensor_that_comes_back(beside, look, listed):
    def loop(net, optimizer):
        train(net, optimizer)
        tensors, state = optimizer.param_groups[0]["params"], optimizer.state
        away = tensors.pop()
        train(net, optimizer)
        tensors += [away] if listed else []
        if look == "read":
            state[away].get("step")
        elif look == "default":
            state.setdefault(away, {})
        elif look == "assign":
            optimizer.state = state.copy()
        elif look == "empty":
            state[away] = {}
        elif listed and away in state:
            del state[away]
        tensors += [] if listed else [away]
        train(net, optimizer)

    beside(loop)


def test_a_refused_codec_deletes_no_checkpoint(client, name):
    dcp.save({"w": torch.ones(2, 32)}, storage_writer=StoreWriter(client, name))
    mistyped = StoreWriter(client, name, overwrite=True, codec="q8")
    with pytest.raises(dcp.CheckpointException, match="CODEC_INVALID"):
        dcp.save({"w": torch.zeros(2, 32)}, storage_writer=mistyped)
    assert client.pull(name)["w"].all()


def test_steps_of_the_inner_optimizer_itself_add_thawed_layers(client, name):
    net = nn.Linear(1, 1)
    nn.init.zeros_(net.bias)
    create_from_module(client, name, net, optimizer=Optimizer("sgd", {"lr": 0.5}), **BSP)
    net.bias.requires_grad_(False)
    with client.join(name, 0) as worker:
        outer = DiLoCo(net, inner := SGD(net.parameters(), lr=1), worker, 2)
        net.requires_grad_()(torch.ones(1)).backward()
        inner.step()
        inner.zero_grad()
        outer.sync()
        assert net.bias.item() == client.pull(name)["bias"] == -0.5


def test_a_state_is_reset_by_an_empty_one_of_its_type(beside):
    def loop(net, optimizer):
        train(net, optimizer)
        optimizer.state = type(optimizer.state)(dict)
        train(net, optimizer)

    beside(loop)


def test_an_option_that_is_no_number_is_named(client, name):
    groups = [{"params": ["0.bias"], "role": "bias"}]
    with pytest.raises(tensorhold.InvalidError, match="role of a group: value='bias'"):
        create_from_module(client, name, network(), optimizer=PLAIN, groups=groups)


def test_a_fractional_step_count_is_told(client, name):
    create_from_module(client, name, net := network(), optimizer="adam", **BSP)
    with client.join(name, 0) as worker:
        train(net, optimizer := RemoteOptimizer(net, worker))
        optimizer.state[net[0].bias]["step"] /= 2
        with pytest.warns(UserWarning, match="whole steps"):
            train(net, optimizer)


def test_hooks_of_a_pull_run_in_the_order_of_a_load(client, name):
    create_from_module(client, name, net := network())
    called = []
    for layer in net.modules():
        layer.register_load_state_dict_post_hook(lambda one, _: called.append(one))
    pull_state_dict(client, name, net)
    assert called == [*net, net]


def test_hooks_of_a_pull_learn_what_the_model_lacks(client, name):
    create_from_module(client, name, nn.Linear(1, 1, bias=False))
    net, missing = nn.Linear(1, 1), []
    net.register_load_state_dict_post_hook(lambda _, keys: missing.extend(keys.missing_keys))
    pull_state_dict(client, name, net, strict=False)
    assert missing == ["bias"]


def test_a_cleared_state_tells_of_the_schedule_of_the_model(client, name):
    halving = Optimizer("sgd", schedule="step", schedule_hyper={"size": 1, "gamma": 0.5})
    create_from_module(client, name, net := network(), optimizer=halving, **BSP)
    with client.join(name, 0) as worker:
        train(net, optimizer := RemoteOptimizer(net, worker))
        optimizer.state.clear()
        with pytest.warns(UserWarning, match="begins anew"):
            train(net, optimizer)


@pytest.mark.parametrize(
    ("kind", "option"), [(torch.optim.RMSprop, "momentum"), (torch.optim.Adam, "amsgrad")]
)
def test_a_state_lacks_the_slots_that_its_groups_have_switched_off(beside, kind, option):
    former = nn.Linear(4, 2)
    train(former, without := kind(former.parameters()))

    def loop(net, optimizer):
        optimizer.load_state_dict(copy.deepcopy(without.state_dict()))
        train(net, optimizer)

    beside(loop, lambda net: kind(net.parameters(), **{option: 1}), copy.deepcopy(former))


def test_groups_that_come_back_in_another_order_are_told(client, name):
    groups = [{"params": ["weight"]}, {"params": ["bias"], "momentum": 0}]
    nesterov = Optimizer("sgd", {"momentum": 0.9, "nesterov": 1})
    create_from_module(client, name, nn.Linear(1, 1), optimizer=nesterov, groups=groups)
    with pytest.warns(UserWarning, match="only sets options"):
        create_from_module(
            client, f"{name}2", nn.Linear(1, 1), optimizer=nesterov, groups=groups[::-1]
        )
