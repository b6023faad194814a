"""What counts as the program's change of a tensor that is trained, and what does not."""

from __future__ import annotations

import copy
import os
import shelve
import subprocess
import sys

import pytest
import torch
from torch import nn
from torch.nn.utils import prune

from tensorhold import InvalidError
from tensorhold.torch import (
    DiLoCo,
    RemoteOptimizer,
    create_from_module,
    pull_state_dict,
    push_state_dict,
)

pytestmark = pytest.mark.long


@pytest.fixture
def net():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(32, 32), nn.BatchNorm1d(32), nn.Linear(32, 1))


@pytest.fixture
def worker(client, name, net):
    rule = torch.optim.SGD(net.parameters(), 0.5)
    create_from_module(client, name, net, optimizer=rule, consistency="bsp", workers=1)
    with client.join(name, 0, 1) as joined:
        yield joined


def backward(net: nn.Module, factor: float = 1) -> None:
    """Gives each parameter that is not frozen a gradient of `factor`."""
    (sum(one.sum() for one in net.parameters()) * factor).backward()


@pytest.mark.parametrize("refused", [False, True])
def test_a_load_undoes_a_push_that_no_step_has_brought(client, name, net, worker, refused):
    net[0].requires_grad_(False)
    optimizer, best = RemoteOptimizer(net, worker), copy.deepcopy(net.state_dict())
    push_state_dict(client, name, {key: one + 1 for key, one in best.items()})
    backward(net, torch.nan if refused else 1)
    if refused:
        with pytest.raises(InvalidError):
            optimizer.step()
    else:
        optimizer.step()
    net.load_state_dict(best)
    torch.testing.assert_close(pull_state_dict(client, name), best, rtol=0, atol=0)


@pytest.mark.parametrize("loaded", [False, True])
@pytest.mark.parametrize("dtype", [torch.float32, torch.float16])
def test_more_digits_in_the_module_take_none_from_the_store(client, net, worker, dtype, loaded):
    optimizer = RemoteOptimizer(net.bfloat16(), worker)
    backward(net, 1e-5)
    optimizer.step()
    right, state = pull_state_dict(client, worker.model), copy.deepcopy(optimizer.state_dict())
    optimizer.step()
    net.to(dtype)
    if loaded:
        optimizer.load_state_dict(state)
    net[0].weight.data[0] = right["0.weight"][0] = 3
    torch.testing.assert_close(pull_state_dict(client, worker.model), right, rtol=0, atol=0)


@pytest.mark.parametrize("key", ["0.weight", "1.running_mean"])
def test_one_element_that_the_first_optimizer_undoes_is_warned_of(net, worker, key):
    net.state_dict()[key].view(-1)[1] = 5
    with pytest.warns(UserWarning, match=f"has set in {key} "):
        RemoteOptimizer(net, worker)


def test_gradients_stay_views_of_a_flat_buffer(net, worker):
    optimizer, flat = RemoteOptimizer(net, worker), torch.zeros(40)
    net[1].bias.grad = flat[:32]
    for _ in range(2):
        backward(net)
        flat.clamp_(max=0.25)
        optimizer.step()
        optimizer.zero_grad(set_to_none=False)
    assert net[1].bias.tolist() == [-0.25] * 32


def test_a_parameter_that_is_replaced_in_module_and_group_keeps_its_values(net, worker):
    optimizer = RemoteOptimizer(net, worker)
    for value in 7.0, 9.0:
        net[2].bias = optimizer.param_groups[0]["params"][-1] = nn.Parameter(torch.tensor([value]))
        backward(net)
        optimizer.step()
        assert net[2].bias.item() == value - 0.5


def test_buffers_beside_detached_parameters_are_warned_of(net, worker):
    pairs = [(key, one.detach().requires_grad_()) for key, one in net.named_parameters()]
    with pytest.warns(UserWarning, match="neither loaded nor stored"):
        RemoteOptimizer(pairs, worker)


def test_a_layer_that_is_only_thawed_for_backward_makes_outer_steps(net, worker):
    net[1].requires_grad_(False)
    outer = DiLoCo(net, torch.optim.SGD(net.parameters(), 1), worker, 1)
    backward(net.requires_grad_())
    net[1].requires_grad_(False)
    outer.step()
    assert net[1].bias.tolist() == [-0.5] * 32


@pytest.mark.parametrize("swapped", ["0.weight", "2.weight"])
@pytest.mark.parametrize("diloco", [False, True])
def test_a_crash_stores_nothing_that_was_swapped_in(client, name, net, worker, diloco, swapped):
    net[0].requires_grad_(False)
    inner = torch.optim.SGD(net.parameters(), 1)
    _ = DiLoCo(net, inner, worker, 5) if diloco else RemoteOptimizer(net[2].parameters(), worker)
    right = pull_state_dict(client, name)
    for key in swapped, "1.running_mean":
        net.state_dict()[key].data += 1
    with pytest.warns(UserWarning, match="by an exception"), pytest.raises(KeyError), worker:
        raise KeyError
    torch.testing.assert_close(pull_state_dict(client, name), right, rtol=0, atol=0)


def test_a_crash_stores_frozen_weights_that_were_put_back_after_a_seal(client, name, net, worker):
    net[0].requires_grad_(False)
    _, right = RemoteOptimizer(net[2].parameters(), worker), pull_state_dict(client, name)
    net[0].weight.add_(1)
    client.versions(name).seal("merged")
    net[0].weight.sub_(1)
    with pytest.raises(KeyError), worker:
        raise KeyError
    torch.testing.assert_close(pull_state_dict(client, name), right)


def test_an_edit_of_a_state_leaves_the_first_step_of_other_tensors(client, name, net):
    rule = torch.optim.SGD(net.parameters(), 1, momentum=0.5, dampening=0.5)
    create_from_module(client, name, net, optimizer=rule, consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        optimizer.state[net[0].bias]["momentum_buffer"].fill_(1)
        backward(net)
        optimizer.step()
    assert net[1].bias.tolist() == [-1] * 32


@pytest.mark.parametrize("diloco", [False, True])
def test_steps_that_the_model_rounds_are_warned_of(client, name, net, diloco):
    create_from_module(client, name, net.bfloat16(), optimizer="sgd", consistency="bsp", workers=1)
    inner = torch.optim.SGD(net.parameters(), 1)
    with client.join(name, 0, 1) as worker:
        optimizer = DiLoCo(net, inner, worker, 1) if diloco else RemoteOptimizer(net, worker)
        optimizer.step()
        net.float()
        with pytest.warns(UserWarning, match="rounds each step to torch.bfloat16"):
            optimizer.step()


def test_a_layer_that_a_closure_thaws_makes_outer_steps(net, worker):
    net[1].requires_grad_(False)
    outer = DiLoCo(net, torch.optim.SGD(net.parameters(), 1), worker, 1)
    outer.step(lambda: backward(net.requires_grad_()))
    assert net[1].bias.tolist() == [-0.5] * 32


def test_an_earlier_worker_does_not_take_later_edits_for_a_version(client, name, net, worker):
    _ = RemoteOptimizer(net, worker)
    worker.close()
    client.versions(name).seal("first")
    with client.join(name, 0, 1) as later:
        optimizer = RemoteOptimizer(net, later)
        pull_state_dict(client, name, net, version="first")
        optimizer.step()
        net[2].bias.data.fill_(7)
        assert pull_state_dict(client, name, net)["2.bias"] == 7


def test_inner_steps_of_a_weight_under_its_alias_count_once(client, name):
    layer = nn.LayerNorm(1)
    rule, both = torch.optim.SGD(layer.parameters(), 1), nn.ModuleDict({"a": layer, "b": layer})
    create_from_module(client, name, both, optimizer=rule, consistency="bsp", workers=1)
    del both["a"]
    with client.join(name, 0, 1) as worker:
        outer = DiLoCo(both, rule, worker, 2)
        backward(layer)
        outer.step()
        client.versions(name).seal("between")
        outer.step()
    assert client.pull(name)["a.bias"] == -2


def test_pruning_that_began_before_the_optimizer_is_stored(client, name, net, worker):
    prune.l1_unstructured(net[0].requires_grad_(False), "weight", 0.5)
    with pytest.warns(UserWarning, match="has no 0.weight_orig"):
        _ = RemoteOptimizer(net[2].parameters(), worker)
    prune.remove(net[0], "weight")
    assert pull_state_dict(client, name)["0.weight"].equal(net[0].weight)


def test_a_refused_tensor_keeps_no_other_from_the_store(client, name, net, worker):
    _ = RemoteOptimizer(net[2].parameters(), worker)
    for key, value in {"1.running_mean": torch.inf, "0.weight": torch.nan, "0.bias": 7}.items():
        net.state_dict()[key].fill_(value)
    with pytest.raises(InvalidError, match="NONFINITE"):
        worker.close()
    assert (client.pull(name)["0.bias"] == 7).all()


@pytest.mark.parametrize("key", ["1.bias", "1.running_mean"])
def test_a_pull_from_another_parameter_is_an_edit(client, name, net, worker, key):
    _ = RemoteOptimizer(net, worker)
    pull_state_dict(client, name, {"0.bias": net.state_dict()[key]}, strict=False)
    assert pull_state_dict(client, name)[key].equal(net[0].bias)


def test_an_edit_of_later_columns_during_an_overlapping_step_is_warned_of(net, worker):
    optimizer = RemoteOptimizer(net, worker, overlap=True)
    backward(net)
    net[0].weight.data[:, 1:16].zero_()
    with pytest.warns(UserWarning, match="0.weight was changed between"):
        optimizer.step()


def test_the_dropped_state_of_frozen_layers_is_warned_of(client, name, net):
    plain = torch.optim.Adam(net.parameters())
    backward(net)
    plain.step()
    net[0].requires_grad_(False)
    with pytest.warns(UserWarning, match="state of 2 frozen"):
        create_from_module(client, name, net, optimizer=plain)
    with client.join(name, 0, 1) as joined, pytest.warns(UserWarning, match="state of 2 frozen"):
        RemoteOptimizer(net.parameters(), joined).load_state_dict(plain.state_dict())


def test_an_added_group_keeps_the_names_of_its_caller(net, worker):
    optimizer = RemoteOptimizer(net[0].named_parameters("body"), worker)
    optimizer.add_param_group({"params": net[2].named_parameters("head")})
    assert optimizer.param_groups[1]["param_names"] == ["head.weight", "head.bias"]


def test_a_group_can_have_the_second_name_of_a_tied_weight(client, name, net):
    net[1].bias = net[0].bias
    groups = [{"params": ["1.bias"], "lr": 0.25}]
    model = create_from_module(client, name, net, optimizer="sgd", groups=groups)
    assert model["0.bias"].hyper["lr"] == 0.25


CRASHING = """
import sys, threading, torch, tensorhold.torch as th, tensorhold
from concurrent.futures import ThreadPoolExecutor

def train(name):
    client, net = tensorhold.connect(sys.argv[1]), torch.nn.ParameterList([torch.zeros(1)])
    th.create_from_module(client, name, net, optimizer="sgd")
    th.RemoteOptimizer(net, client.join(name)).step()
    net[0].data.fill_(7)
    raise ValueError

ThreadPoolExecutor().submit(train, sys.argv[2] + "-pool").exception()
threading.Thread(target=train, args=sys.argv[2:]).start()
"""


def test_edits_of_a_thread_that_has_crashed_are_dropped_at_exit(client, server, name):
    command = [sys.executable, "-c", CRASHING, server.address, name]
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    told = subprocess.run(
        command, env=environment, capture_output=True, text=True, check=True
    ).stderr
    assert client.pull(name)["0"] == 0
    assert "is not stored" in told
    assert "a task of a pool" in told


def test_a_state_is_loaded_through_lightnings_wrapper(net, worker):
    wrapper = pytest.importorskip("lightning.pytorch.core.optimizer").LightningOptimizer
    optimizer = RemoteOptimizer(net, worker)
    state = optimizer.state_dict()
    optimizer.param_groups[0]["lr"] = 0.1
    wrapper(optimizer).load_state_dict(state)
    assert optimizer.param_groups[0]["lr"] == 0.5


def test_what_a_hook_makes_of_a_state_dict_is_not_the_stores(client, name, net):
    create_from_module(client, name, net, optimizer=torch.optim.Adam(net.parameters()))
    with client.join(name) as joined:
        optimizer = RemoteOptimizer(net, joined)
        backward(net)
        optimizer.step()
        with optimizer.register_state_dict_post_hook(lambda _, state: {"inner": state}):
            assert optimizer.state_dict()["inner"]["state"][0]["exp_avg"].any()
        with optimizer.register_state_dict_post_hook(lambda _, state: state | {"state": {}}):
            optimizer.load_state_dict(optimizer.state_dict())
        assert not any(one["exp_avg"].any() for one in optimizer.state_dict()["state"].values())


def test_a_mapping_that_loads_its_tensors_anew_has_no_ties(client, name, tmp_path):
    with shelve.open(str(tmp_path / "weights")) as state:
        state.update({str(one): torch.full((64, 64), float(one)) for one in range(12)})
        assert not push_state_dict(client, name, state).aliases
    assert all((values == int(key)).all() for key, values in client.pull(name).items())
