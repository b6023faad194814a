"""Where a program would otherwise get other values than with torch.optim, or than it is shown."""

from __future__ import annotations

import copy
import io
import pickle
import warnings

import pytest
import torch
from small_network import BSP, PLAIN
from torch import nn
from torch.optim import SGD, Adam
from torch.utils.checkpoint import checkpoint

import tensorhold
from tensorhold import TableSpec
from tensorhold.torch import (
    DiLoCo,
    RemoteEmbedding,
    RemoteOptimizer,
    create_from_module,
    push_state_dict,
    resume_schedule,
)

pytestmark = pytest.mark.long


def step(net: nn.Module, optimizer) -> None:
    optimizer.zero_grad()
    net(torch.ones(2)).sum().backward()
    optimizer.step()


def test_rows_do_not_keep_the_rate_of_a_closed_worker(client, name):
    net = nn.Linear(2, 1)
    model = create_from_module(client, name, net, optimizer=PLAIN, tables={"rows": TableSpec(1)})
    words = RemoteEmbedding(client, model.table("rows"))
    with client.join(name) as worker:
        optimizer = RemoteOptimizer(net, worker)
        optimizer.param_groups[0]["lr"] = 0
    words([1]).sum().backward()
    words.close()
    assert client.pull_rows(model.table("rows"), [1]).item() == -1


def test_diloco_tells_of_parameters_that_were_replaced(client, name):
    net = nn.Linear(2, 1)
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    worker, best = client.join(name, 0, 1), copy.deepcopy(net.state_dict())
    step(net, DiLoCo(net, SGD(net.parameters(), 0.1), worker, 1))
    net.load_state_dict(best, assign=True)
    with pytest.warns(UserWarning, match="weight has replaced the tensor"):
        worker.close()


def test_a_rate_that_this_client_gives_the_model_is_told_once(client, name):
    net = nn.Linear(2, 1)
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker, warnings.catch_warnings():
        warnings.simplefilter("error", UserWarning)
        optimizer = RemoteOptimizer(net, worker)
        client.set_optimizer(name, {"bias": {"lr": 0.25}})
        with pytest.warns(UserWarning, match="bias steps with lr=0.25 .* shows 1"):
            step(net, optimizer)
        step(net, optimizer)
        client.set_optimizer(name, {"": {"lr": 0.5}})
        optimizer.param_groups[0]["lr"] = 0.125  # which the step is made with
        step(net, optimizer)


def test_a_rate_that_another_client_gives_the_model_is_told(server, client, name):
    net = nn.Linear(2, 1)
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker, tensorhold.connect(server.address) as other:
        optimizer = RemoteOptimizer(net, worker)
        other.set_optimizer(name, {"": {"lr": 0.25}})
        with warnings.catch_warnings(record=True) as told:
            warnings.simplefilter("ignore")  # such as those of the garbage collector
            warnings.simplefilter("always", UserWarning)
            while not told and worker.last_step < 200:
                step(net, optimizer)
        assert "steps with lr=0.25" in str(told[0].message)


def test_a_hook_after_loading_sees_and_changes_the_loaded_state(client, name):
    net, seen = nn.Linear(2, 1), []

    def reset(optimizer) -> None:
        seen.append(optimizer.state[net.bias]["step"].item())
        optimizer.state[net.bias]["exp_avg"].zero_()

    create_from_module(client, name, net, optimizer=Adam(net.parameters()), **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        step(net, optimizer)
        saved = optimizer.state_dict()
        step(net, optimizer)
        optimizer.register_load_state_dict_post_hook(reset)
        optimizer.load_state_dict(saved)
        assert seen == [1]
        assert optimizer.state_dict()["state"][1]["exp_avg"].item() == 0


def test_a_step_leaves_the_graph_of_tensors_without_gradients_usable(client, name):
    towers = nn.ModuleList(nn.Sequential(nn.Linear(2, 2), nn.Linear(2, 1)) for _ in range(2))
    create_from_module(client, name, towers, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer, before = RemoteOptimizer(towers, worker), towers[1][1].bias.item()
        for loss in [one(torch.ones(2)).sum() for one in towers]:
            loss.backward()
            optimizer.step()
    assert towers[1][1].bias.item() == pytest.approx(before - 1, abs=1e-6)


def test_the_compiler_does_not_trace_a_step(client, name):
    net, graphs = nn.Linear(2, 1), []
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer, before = RemoteOptimizer(net, worker), net.bias.item()
        net(torch.ones(2)).sum().backward()
        torch.compile(optimizer.step, backend=lambda graph, _: graphs.append(graph) or graph)()
    assert not graphs
    assert net.bias.item() == pytest.approx(before - 1, abs=1e-6)


@pytest.mark.parametrize(
    "bad",
    [
        {"bias": torch.ones(3)},
        {"bias": torch.tensor([torch.nan])},
        {"rows.keys": torch.tensor([1]), "rows.values": torch.tensor([[torch.nan]])},
    ],
)
def test_a_state_dict_that_is_refused_in_portions_changes_nothing(client, name, monkeypatch, bad):
    monkeypatch.setattr("tensorhold.torch._progress.PORTION_BYTES", 1)
    net = nn.Linear(1, 1)
    create_from_module(client, name, net, tables={"rows": TableSpec(1)})
    state = {key: one + 1 for key, one in net.state_dict().items()}
    with pytest.raises(tensorhold.InvalidError):
        push_state_dict(client, name, state | bad, progress=True)
    assert client.pull(name)["weight"].item() == net.weight.item()


def test_an_embedding_tells_of_a_scaler_that_is_not_in_use(client, name):
    net = nn.Linear(1, 1)
    model = create_from_module(
        client, name, net, optimizer=PLAIN, tables={"rows": TableSpec(1)}, **BSP
    )
    former, scaler = torch.amp.GradScaler("cpu", 2.0), torch.amp.GradScaler("cpu", 8.0)
    with client.join(name, 0, 1) as worker:
        words = RemoteEmbedding(client, model.table("rows"), worker=worker, scaler=former)
        optimizer = RemoteOptimizer(net, worker)
        with pytest.warns(UserWarning, match="has scaled no loss"):
            scaler.scale(net(words([1])).sum()).backward()
        with pytest.warns(UserWarning, match="the scale of another one"):
            scaler.step(optimizer)


def test_diloco_refuses_a_parameter_that_is_resized(client, name):
    net = nn.Linear(2, 2, bias=False)
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        outer, before = DiLoCo(net, SGD(net.parameters(), 0.1), worker, 1), net.weight.data
        net.weight.data = before[:1].clone()
        with pytest.raises(tensorhold.InvalidError, match="resize a layer before"):
            step(net, outer)
        net.weight.data = before
    assert client.pull(name)["weight"].tolist() == before.tolist()


def test_a_gradient_that_is_a_negated_view_makes_its_step(client, name):
    net = nn.ParameterList([torch.tensor(0.0)])
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        (torch.complex(torch.ones(()), net[0]).conj() * 2j).real.backward()
        optimizer.step()
    assert net[0].item() == -2


def test_an_embedding_freezes_layers_that_are_inside_it(client, name):
    model = client.create_model(name, {"rows": TableSpec(2)}, optimizer=PLAIN)
    words = RemoteEmbedding(client, model.table("rows"))
    words.norm = nn.LayerNorm(2)
    assert not words.requires_grad_(False).norm.weight.requires_grad


def test_conjugated_and_negated_views_are_not_tied_to_their_base(client, name):
    waves = torch.tensor([1 + 2j])
    state = {"a": waves, "b": waves.conj(), "c": waves.imag, "d": waves.conj().imag}
    push_state_dict(client, name, state)
    assert [client.pull(name)[key].item() for key in state] == [1 + 2j, 1 - 2j, 2, -2]


def test_a_buffer_that_returns_to_its_first_dtype_and_values_is_stored(client, name):
    net = nn.BatchNorm1d(1)
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        RemoteOptimizer(net, worker)
        net.double()(torch.ones(2, 1).double())
        client.versions(name).seal("double")
        net.float().reset_running_stats()
    assert client.pull(name)["running_mean"].item() == 0


def test_a_lookup_whose_gradient_is_undefined_makes_no_step(client, name):
    table = client.create_model(name, {"rows": TableSpec(1)}, optimizer=PLAIN).table("rows")
    words = RemoteEmbedding(client, table)
    checkpoint(lambda a, b: a + b.detach(), words([1]), words([2]), use_reentrant=True).backward()
    words.close()
    assert client.pull_written_rows(table, [1, 2])[1].tolist() == [True, False]


def test_diloco_takes_an_inner_optimizer_without_closures(client, name):
    class Inner(torch.optim.SGD):
        def step(self):
            super().step()

    net = nn.ParameterList([torch.zeros(1)])
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        outer = DiLoCo(net, Inner(net.parameters(), 1), worker, 1)
        net[0].backward()
        outer.step()
    assert client.pull(name)["0"].item() == -1


def test_a_push_that_is_not_strict_ignores_plain_values_that_the_model_lacks(client, name):
    push_state_dict(client, name, {"w": torch.zeros(1)})
    push_state_dict(client, name, {"w": torch.ones(1), "epoch": 3}, strict=False)
    assert client.pull(name)["w"].item() == 1


def test_a_saved_module_lacks_the_token_of_the_environment(server, name, monkeypatch):
    monkeypatch.setenv("TENSORHOLD_TOKEN", "of-the-trainer")
    with tensorhold.connect(server.address) as client:
        table = client.create_model(name, {"rows": TableSpec(1)}).table("rows")
        words, file = RemoteEmbedding(client, table), io.BytesIO()
        torch.save(words, file)
        assert b"of-the-trainer" not in file.getvalue()
        assert b"of-the-trainer" in pickle.dumps(client)
        assert "of-the-trainer" not in pytest.importorskip("yaml").dump({"client": client})
        monkeypatch.setenv("TENSORHOLD_TOKEN", "of-the-reader")
        with torch.load(io.BytesIO(file.getvalue()), weights_only=False).client as loaded:
            assert loaded.core.cluster.token.source == "of-the-reader"
        with pytest.warns(UserWarning, match="writes a client's token"):
            torch.save(words, file)


@pytest.mark.parametrize("values", [[0, 3], [True, False]])
def test_a_buffer_of_floats_that_is_replaced_by_integers_is_stored(client, name, values):
    net = nn.Linear(2, 1)
    net.register_buffer("mean", torch.tensor([0.7, 3.5]))
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        RemoteOptimizer(net, worker)
        net.mean = torch.tensor(values)
    assert client.pull(name)["mean"].tolist() == values


def test_a_parametrization_that_the_model_lacks_is_told(client, name):
    net = nn.Linear(2, 1)
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    worker = client.join(name, 0, 1)
    optimizer = RemoteOptimizer(net, worker)
    nn.utils.parametrize.register_parametrization(net, "weight", nn.Tanh())
    step(net, optimizer)
    with pytest.warns(UserWarning, match="the parametrization of"):
        worker.close()


def clear_in_a_hook(net, optimizer):
    optimizer.register_state_dict_pre_hook(lambda one: one.state.clear())
    optimizer.state_dict()


def zero_in_inference_mode(net, optimizer):
    with torch.inference_mode():
        optimizer.zero_grad(set_to_none=False)
    net(torch.ones(2)).sum().backward()


def pause_momentum(net, optimizer):
    optimizer.param_groups[0]["momentum"] = 0
    step(net, optimizer)
    optimizer.param_groups[0]["momentum"] = 0.9


@pytest.mark.parametrize(
    ("between", "of_bias"),
    [(clear_in_a_hook, 0.9), (zero_in_inference_mode, 0.9), (pause_momentum, 0.9), (step, 0)],
)
def test_what_happens_between_steps_counts_as_with_torch_optim(client, name, between, of_bias):
    def nesterov(net):
        groups = [{"params": net.weight}, {"params": net.bias, "momentum": of_bias}]
        return SGD(groups, 0.1, 0.9, nesterov=True)

    ours = nn.Linear(2, 1)
    theirs = copy.deepcopy(ours)
    create_from_module(client, name, ours, optimizer=nesterov(ours), **BSP)
    with client.join(name, 0, 1) as worker:
        for net, optimizer in (ours, RemoteOptimizer(ours, worker)), (theirs, nesterov(theirs)):
            for action in step, between, step:
                action(net, optimizer)
    torch.testing.assert_close(ours.state_dict(), theirs.state_dict())


def test_a_schedule_that_accelerate_has_prepared_is_resumed():
    from accelerate.scheduler import AcceleratedScheduler

    former, new = (
        torch.optim.lr_scheduler.StepLR(SGD([torch.zeros(1)], 1), 1, 0.5) for _ in range(2)
    )
    resume_schedule(former, 2)
    resume_schedule(AcceleratedScheduler(new, new.optimizer), former.state_dict())
    assert new.optimizer.param_groups[0]["lr"] == 0.25


@pytest.mark.parametrize("counts", [torch.tensor([2, 3]), bytes([2, 3])])
def test_values_that_are_taken_for_a_shape_are_told(client, name, counts):
    with pytest.warns(UserWarning, match="taken for the shape"):
        client.create_model(name, {"counts": counts})


def test_closing_the_client_waits_for_the_last_backward_pass(client, server, name):
    table = client.create_model(name, {"rows": TableSpec(64)}, optimizer=PLAIN).table("rows")
    trainer, ids = tensorhold.connect(server.address, in_flight=1 << 20), torch.arange(20_000)
    RemoteEmbedding(trainer, table)(ids).sum().backward()
    trainer.close()
    assert (client.pull_rows(table, ids) == -1).all()


def test_an_embedding_tells_of_a_weight_that_it_does_not_use(client, name):
    words = RemoteEmbedding(client, client.create_model(name, {"rows": TableSpec(1)}).table("rows"))
    with pytest.warns(UserWarning, match="not the weight"):
        words.load_state_dict({"weight": torch.ones(3, 1)}, strict=False)
    with pytest.warns(UserWarning, match="not the weight"):
        words.weight = nn.Parameter(torch.ones(3, 1))


def test_a_group_of_adamw_with_coupled_decay_is_told(client, name):
    net = torch.nn.Linear(1, 1)
    groups = [{"params": [net.weight]}, {"params": [net.bias], "decoupled_weight_decay": False}]
    with pytest.warns(UserWarning, match="decoupled_weight_decay=False"):
        create_from_module(client, name, net, optimizer=torch.optim.AdamW(groups))
