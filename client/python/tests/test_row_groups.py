"""Rows of tables in parameter groups of their own, beside torch.optim."""

from __future__ import annotations

import copy
import pickle
import weakref

import pytest
import torch
from programs import Metric
from torch.optim import lr_scheduler

from tensorhold import InvalidError, Optimizer, TableSpec
from tensorhold.torch import (
    DiLoCo,
    RemoteEmbedding,
    RemoteOptimizer,
    create_from_module,
    resume_schedule,
)

SCHEDULES = {
    "own": lambda one: lr_scheduler.LambdaLR(one, [lambda i: 0.5**i, lambda i: 1 + i]),
    "cycle": lambda one: lr_scheduler.OneCycleLR(one, [0.3, 0.02], total_steps=8),
}
IDS = torch.tensor([0, 1])


def train(net, words, optimizer, schedule):
    for _ in range(5):
        optimizer.zero_grad()
        (net(words(IDS)) - 1).square().sum().backward()
        optimizer.step()
        schedule.step()


@pytest.mark.parametrize("rows_first", [False, True])
@pytest.mark.parametrize("schedule", SCHEDULES)
@pytest.mark.parametrize("consistency", ["asp", "bsp"])
@pytest.mark.long
def test_rows_step_with_the_options_of_their_group(client, name, consistency, schedule, rows_first):
    torch.manual_seed(0)
    net, local = torch.nn.Linear(2, 1), torch.nn.Embedding.from_pretrained(torch.ones(2, 2), False)
    plain, options = copy.deepcopy(net), {"lr": 0.01, "momentum": 0.9}
    own = Optimizer("sgd", {"weight_decay": 0.1})
    model = create_from_module(
        client, name, net, tables={"t": TableSpec(2, "constant", {"value": 1}, optimizer=own)},
        optimizer=Optimizer("sgd", options), consistency=consistency, workers=1,
    )  # fmt: skip

    def groups(dense, words, **more):
        both = [{"params": dense.parameters()}, {"params": words.parameters(), "lr": 0.05, **more}]
        return both[::-1] if rows_first else both

    theirs = torch.optim.SGD(groups(plain, local, weight_decay=0.1), **options)
    train(plain, local, theirs, SCHEDULES[schedule](theirs))
    with client.join(name, 0, 1) as worker:
        joined = worker if consistency == "bsp" else None
        words = RemoteEmbedding(client, model.table("t"), worker=joined)
        ours = RemoteOptimizer(groups(net, words), worker)
        state = ours.state_dict()
        del state["param_groups"][0 if rows_first else 1]["table_names"]  # as of an earlier release
        ours.load_state_dict(state)
        train(net, words, ours, SCHEDULES[schedule](ours))
        words.close()
    torch.testing.assert_close(torch.from_numpy(client.pull_rows(words.table, IDS)), local.weight)
    torch.testing.assert_close(net.weight, plain.weight)


@pytest.mark.parametrize("scheduled", [0, 1])
@pytest.mark.parametrize("given", [{}, {"lr": 0.03}, {"weight_decay": 0}])
def test_unequal_tables_of_a_group_keep_their_options(client, name, given, scheduled):
    options = {
        "a": (torch.optim.SGD, {"lr": 0.02, "weight_decay": 0.5}),
        "b": (torch.optim.SGD, {"lr": 0.05, "momentum": 0.9, "nesterov": True}),
        "c": (torch.optim.Adagrad, {"lr": 0.04}),
    }
    tables = {"frozen": TableSpec(1, optimizer=Optimizer("none"))} | {
        key: TableSpec(1, "constant", {"value": 1}, optimizer=Optimizer(kind.__name__.lower(), own))
        for key, (kind, own) in options.items()
    }
    net = torch.nn.Linear(1, 1)
    model = create_from_module(
        client, name, net, tables=tables, optimizer="adam", consistency="bsp", workers=1
    )
    local = {key: torch.ones(1, requires_grad=True) for key in options}
    theirs = [kind([local[key]], **own | given) for key, (kind, own) in options.items()]
    with client.join(name, 0, 1) as worker:
        rows = {key: RemoteEmbedding(client, model.table(key), worker=worker) for key in tables}
        group = {"params": torch.nn.ModuleDict(rows).parameters(), **given}
        ours = [RemoteOptimizer(net, worker), RemoteOptimizer([group], worker)]
        falling = [ours[scheduled], *theirs * scheduled]
        schedules = [lr_scheduler.ExponentialLR(one, 0.5) for one in falling]
        for _ in range(3):
            ours[1].load_state_dict(ours[1].state_dict())
            for one in theirs:
                one.zero_grad()
            sum(rows[key]([0]) + local[key] for key in options).backward()
            for one in (*ours, *theirs, *schedules):
                one.step()
        for key in options:
            torch.testing.assert_close(rows[key]([0])[0], local[key])


def test_an_optimizer_of_rows_finds_a_part_of_the_model_around_them(client, name):
    whole = torch.nn.ModuleDict({"used": torch.nn.Linear(1, 1), "former": torch.nn.Linear(2, 1)})
    model = create_from_module(client, name, whole, tables={"t": TableSpec(1)}, optimizer="sgd")
    words = RemoteEmbedding(client, model.table("t"))
    part = torch.nn.ModuleDict({"used": torch.nn.Linear(1, 1), "words": words})
    with client.join(name, 0) as worker:
        RemoteOptimizer(words.parameters(), worker)
        assert part.used.weight.equal(whole.used.weight)
    part["local"] = torch.nn.Linear(3, 1)
    with client.join(name, 0) as worker, pytest.warns(UserWarning, match="them the stored values"):
        RemoteOptimizer(words.parameters(), worker)


def test_embeddings_of_a_group_step_with_the_next_worker(client, name):
    tables, sgd = {"t": TableSpec(1)}, Optimizer("sgd", {"lr": 1})
    model = client.create_model(name, tables, optimizer=sgd, consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        words = RemoteEmbedding(client, model.table("t"), worker=worker)
    with client.join(name, 0, 1) as worker:
        assert rate_of_rows(words, RemoteOptimizer([{"params": words.parameters()}], worker)) == 1


@pytest.fixture(params=["asp", "bsp"])
def job(client, name, request):
    """A layer, an embedding of zeros, and their worker; the model's rate is 1."""
    net = torch.nn.Linear(1, 1)
    model = create_from_module(
        client, name, net, tables={"t": TableSpec(1)}, optimizer=Optimizer("sgd", {"lr": 1}),
        consistency=request.param, workers=1,
    )  # fmt: skip
    with client.join(name, 0, 1) as worker:
        joined = worker if request.param == "bsp" else None
        words = RemoteEmbedding(client, model.table("t"), worker=joined)
        yield net, words, worker
        words.close()


def rate_of_rows(words, *optimizers):
    before = words([0])
    before.sum().backward()
    for one in optimizers:
        one.step()
    return (before - words([0])).item()


def test_states_of_former_tables_give_new_ones_no_rate(client, name):
    def begin(worker):
        rows = [RemoteEmbedding(client, one) for one in worker.model.tables.values()]
        optimizer = RemoteOptimizer(torch.nn.ModuleList(rows), worker)
        return rows, optimizer, lr_scheduler.ExponentialLR(optimizer, 0.5)

    client.create_model(name, {"old": TableSpec(1)}, optimizer=Optimizer("sgd", {"lr": 1}))
    with client.join(name, 0) as worker:
        _, optimizer, schedule = begin(worker)
        resume_schedule(schedule, 1)
        states = optimizer.state_dict(), schedule.state_dict()
    new = TableSpec(1, optimizer=Optimizer("sgd", {"lr": 4}))
    client.change_model(name, client.versions(name).seal("v"), f"{name}-before", {"new": new})
    with client.join(name, 0) as worker:
        rows, optimizer, schedule = begin(worker)
        with pytest.warns(UserWarning, match="is for other tables"):
            optimizer.load_state_dict(states[0])
        assert [rate_of_rows(one, optimizer) for one in rows] == [0.5, 2]
        with pytest.warns(UserWarning, match=r"began at the rates \[1.0\]"):
            resume_schedule(schedule, states[1])


def test_a_state_without_the_group_of_rows_is_told(job):
    net, words, worker = job
    state = RemoteOptimizer([{"params": net.parameters(), "lr": 0.25}], worker).state_dict()
    optimizer = RemoteOptimizer([{"params": one.parameters()} for one in (net, words)], worker)
    with pytest.warns(UserWarning, match="no group for the rows of t"):
        optimizer.load_state_dict(state)


def test_what_a_group_of_unequal_tables_has_changed_stays_for_all(client, name):
    tables = {
        key: TableSpec(1, "constant", {"value": 1}, optimizer=Optimizer("sgd", own))
        for key, own in {"a": {"lr": 0.5}, "b": {"lr": 1, "weight_decay": 1}}.items()
    }
    model = client.create_model(name, tables)
    rows = torch.nn.ModuleList(RemoteEmbedding(client, model.table(one)) for one in tables)
    with client.join(name, 0) as worker:
        optimizer = RemoteOptimizer(rows, worker)
        for decay, moved in (0, 0.5), (1, 0.75):
            optimizer.param_groups[0]["weight_decay"] = decay
            assert rate_of_rows(rows[0], optimizer) == moved
        optimizer.param_groups[0]["weight_decay"] = 0
        lr_scheduler.OneCycleLR(optimizer, 1, 9, div_factor=4, cycle_momentum=False)
        assert [rate_of_rows(one, optimizer) for one in rows] == [0.25, 0.25]


def test_a_warm_up_from_zero_makes_no_other_group_that_of_the_model(client, name):
    net = torch.nn.Linear(1, 1)
    local = torch.optim.SGD([{"params": [net.weight]}, {"params": [net.bias], "lr": 1}], 0.25)
    lr_scheduler.LambdaLR(local, lambda step: min(1, step))
    model = create_from_module(client, name, net, optimizer=local, tables={"t": TableSpec(1)})
    with client.join(name, 0) as worker:
        ours = RemoteOptimizer([net.bias], worker)
        resume_schedule(lr_scheduler.LambdaLR(ours, lambda step: min(1, step)), 1)
        assert rate_of_rows(RemoteEmbedding(client, model.table("t")), ours) == 0.25


def test_groups_count_in_any_iterable_and_more_than_once(job):
    net, words, worker = job
    groups = [{"params": net.parameters()}, {"params": words.parameters(), "lr": 0.25}]
    for given in groups, groups, iter(groups), dict(enumerate(groups)).values():
        assert rate_of_rows(words, RemoteOptimizer(given, worker)) == 0.25


@pytest.mark.parametrize("order", [1, -1])
def test_rows_can_have_an_optimizer_of_their_own(job, order):
    net, words, worker = job
    groups = [{"params": net.parameters()}, {"params": words.parameters(), "lr": 0.25}]
    both = [RemoteOptimizer([one], worker) for one in groups[::order]]
    assert rate_of_rows(words, *both) == 0.25
    both[::order][1].param_groups[0]["lr"] = 0.5
    assert rate_of_rows(words, *both) == 0.5


def test_the_group_of_a_replaced_optimizer_no_longer_counts(job):
    net, words, worker = job
    groups = [{"params": net.parameters()}, {"params": words.parameters(), "lr": 0.25}]
    former = RemoteOptimizer(groups, worker)
    assert rate_of_rows(words, former) == 0.25
    assert rate_of_rows(words, RemoteOptimizer(net, worker)) == 1


def test_an_empty_group_warns_once_its_options_differ_from_the_rows(job):
    net, words, worker = job
    groups = [{"params": net.parameters()}, {"params": list(words.parameters())}]
    optimizer = RemoteOptimizer(groups, worker)
    rate_of_rows(words, optimizer)
    optimizer.param_groups[1]["lr"] = 0.25
    with pytest.warns(UserWarning, match="parameter group 1 is empty.*lr"):
        assert rate_of_rows(words, optimizer) == 1
    rate_of_rows(words, optimizer)


def test_groups_without_l1_do_not_get_the_models(client, name):
    net = torch.nn.LayerNorm(1)
    spec = TableSpec(1, "constant", {"value": 1}, optimizer=Optimizer("sgd", {"l1": 0}))
    model = create_from_module(
        client, name, net, tables={"t": spec}, optimizer=Optimizer("sgd", {"lr": 1, "l1": 0.25}),
        groups=[{"params": ["weight"], "l1": 0}],
    )  # fmt: skip
    words = RemoteEmbedding(client, model.table("t"))
    with client.join(name, 0) as worker:
        optimizer = RemoteOptimizer([{"params": one.parameters()} for one in (net, words)], worker)
        (0 * net.weight * words([0])).sum().backward()
        optimizer.step()
        assert (net.weight.item(), words([0]).item()) == (1, 1)
        words.close()


def test_parameters_without_a_dict_are_a_group_too(job):
    net, words, worker = job
    rows, dense = (RemoteOptimizer(one.parameters(), worker) for one in (words, net))
    rows.param_groups[0]["lr"] = 0.25
    assert rate_of_rows(words, dense, rows) == 0.25


def test_an_optimizer_of_the_whole_module_ends_a_phase_of_rows_alone(job):
    net, words, worker = job
    net.words = words
    rows = RemoteOptimizer([{"params": words.parameters(), "lr": 0.25}], worker)
    assert rate_of_rows(words, RemoteOptimizer(net, worker), rows) == 0.25  # side by side
    whole = RemoteOptimizer(net.parameters(), worker)
    assert rate_of_rows(words, whole) == 1
    rows.step()
    assert rate_of_rows(words, whole, rows) == 0.25


@pytest.mark.filterwarnings("ignore:what the program has set")
@pytest.mark.parametrize("inside", [False, True])
def test_an_optimizer_that_begins_with_rows_finds_its_module(client, name, inside):
    net = torch.nn.BatchNorm1d(2)
    model = create_from_module(
        client, name, net, tables={"t": TableSpec(2)}, optimizer="sgd", consistency="bsp", workers=1
    )
    net.weight.data.fill_(7)
    with client.join(name, 0, 1) as worker:
        words = RemoteEmbedding(client, model.table("t"), worker=worker)
        net.words = words if inside else None
        optimizer = RemoteOptimizer([{"params": words.parameters()}], worker)
        assert net.weight[0] == (1 if inside else 7)
        optimizer.add_param_group({"params": net.parameters()})
        assert net.weight[0] == 1
        net(words(IDS)).sum().backward()
        optimizer.step()
    assert client.pull(name)["num_batches_tracked"] == 1


def test_sparse_adam_warns_of_a_second_optimizer(client, name):
    net, tables = torch.nn.Linear(1, 1), {"t": TableSpec(1, optimizer=Optimizer("sparse_adam"))}
    create_from_module(
        client, name, net, tables=tables, optimizer="adam", consistency="bsp", workers=1
    )
    with client.join(name, 0, 1) as worker:
        words = RemoteEmbedding(client, worker.model.table("t"), worker=worker)
        both = [RemoteOptimizer(net, worker)]
        with pytest.warns(UserWarning, match="sparse_adam of t counts"):
            both.append(RemoteOptimizer(words.parameters(), worker))


def test_a_pickled_embedding_gets_the_worker_of_its_next_optimizer(job):
    _, words, worker = job
    loaded = pickle.loads(pickle.dumps(words))
    with loaded.client:
        assert loaded.eval()(IDS).equal(words(IDS))
        optimizer = RemoteOptimizer(loaded.parameters(), worker)
        for one in loaded.train(), copy.copy(words), copy.deepcopy(words):
            assert rate_of_rows(one, optimizer) == 1


def test_diloco_warns_of_an_inner_group_of_rows(job):
    net, words, worker = job
    groups = [{"params": net.parameters()}, {"params": words.parameters(), "lr": 0.25}]
    with pytest.warns(UserWarning, match="group 1 of the inner optimizer is empty"):
        DiLoCo(net, torch.optim.SGD(groups), worker, 2)


def test_the_group_of_rows_outlasts_a_later_optimizer(job):
    net, words, worker = job
    first = RemoteOptimizer([{"params": words.parameters(), "lr": 0.25}], worker)
    later = weakref.ref(RemoteOptimizer(net, worker))
    assert later() is None
    assert rate_of_rows(words, first) == 0.25


def test_asp_workers_of_one_process_keep_the_rates_of_their_rows(client, name):
    model = client.create_model(name, {"t": TableSpec(1)}, optimizer=Optimizer("sgd", {"lr": 1}))
    ours, theirs = (RemoteEmbedding(client, model.table("t")) for _ in range(2))
    with client.join(name, 0) as worker:
        first = RemoteOptimizer([{"params": ours.parameters(), "lr": 0.25}], worker)
        with client.join(name, 1) as other:
            second = RemoteOptimizer([{"params": theirs.parameters(), "lr": 0.5}], other)
            assert (rate_of_rows(ours, first), rate_of_rows(theirs, second)) == (0.25, 0.5)
        assert rate_of_rows(ours, first) == 0.25


def test_a_metric_is_not_taken_for_the_embedding_of_another_worker(client, name):
    model = client.create_model(name, {"t": TableSpec(1)}, optimizer=Optimizer("sgd", {"lr": 1}))
    nets = [
        torch.nn.ModuleList([RemoteEmbedding(client, model.table("t")), Metric()]) for _ in range(2)
    ]
    with client.join(name, 0) as worker, client.join(name, 1) as other:
        first, second = RemoteOptimizer(nets[0], worker), RemoteOptimizer(nets[1], other)
        first.param_groups[0]["lr"], second.param_groups[0]["lr"] = 0.25, 0.5
        assert (rate_of_rows(nets[0][0], first), rate_of_rows(nets[1][0], second)) == (0.25, 0.5)


def test_row_wise_tables_of_different_dims_share_a_group(client, name):
    model = client.create_model(
        name, {"a": TableSpec(1), "b": TableSpec(4)}, optimizer="adagrad_row"
    )
    both = torch.nn.ModuleList(RemoteEmbedding(client, one) for one in model.tables.values())
    with client.join(name, 0) as worker:
        optimizer = RemoteOptimizer([{"params": both.parameters(), "lr": 0.25}], worker)
        for words in both:
            words([0]).sum().backward()
            optimizer.step()
            assert words([0]).unique().tolist() == [-0.25]


@pytest.mark.long
def test_a_group_of_rows_has_the_base_rate_of_a_warm_up_that_had_begun(client, name):
    net = torch.nn.Linear(1, 1)
    local = torch.optim.SGD(net.parameters(), 0.1)
    lr_scheduler.LambdaLR(local, lambda step: min(1, step / 3))
    model = create_from_module(
        client, name, net, optimizer=local, tables={"t": TableSpec(1)}, consistency="bsp", workers=1
    )
    with client.join(name, 0, 1) as worker:
        words = RemoteEmbedding(client, model.table("t"), worker=worker)
        ours = RemoteOptimizer([{"params": one.parameters()} for one in (net, words)], worker)
        schedule = lr_scheduler.LambdaLR(ours, lambda step: min(1, step / 3))
        for _ in range(5):
            words([1]).sum().backward()
            ours.step()
            schedule.step()
        assert words([1]).item() == pytest.approx(-0.3)


@pytest.mark.long
def test_a_rate_that_is_set_for_one_table_leaves_the_others_alone(client, name):
    tables, sgd = dict.fromkeys("ab", TableSpec(1)), Optimizer("sgd", {"lr": 0.1})
    model = client.create_model(name, tables, optimizer=sgd, consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        a, b = (RemoteEmbedding(client, model.table(one), worker=worker) for one in tables)
        ours = RemoteOptimizer(a.parameters(), worker)
        ours.param_groups[0]["lr"] = 0
        b([1]).sum().backward()
        ours.step()
        assert b([1]).item() == pytest.approx(-0.1)


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "option", "value"),
    [("ftrl", "lr", 0), ("sparse_adam", "weight_decay", 1), ("adam", "decoupled_weight_decay", 1)],
)
def test_an_option_that_a_table_ignores_is_told(client, name, kind, option, value):
    tables = {"t": TableSpec(1, optimizer=Optimizer(kind))}
    model = client.create_model(name, tables, optimizer="adamw", consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        words = RemoteEmbedding(client, model.table("t"), worker=worker)
        with pytest.warns(UserWarning, match=f"without their group's {option}: .* is {kind}"):
            RemoteOptimizer([{"params": words.parameters(), option: value}], worker)


@pytest.mark.long
def test_an_added_group_that_changes_the_rate_of_rows_is_told(job):
    net, _, worker = job
    ours = RemoteOptimizer([{"params": [net.weight], "weight_decay": 0.1}], worker)
    ours.param_groups[0]["lr"] = 0.25
    with pytest.warns(UserWarning, match="rows of t leave their schedule"):
        ours.add_param_group({"params": [net.bias]})


@pytest.mark.long
@pytest.mark.parametrize("first", [0, 1e-5])
def test_a_warm_up_by_hand_that_rows_cannot_follow_is_told(job, first):
    net, _, worker = job
    ours = RemoteOptimizer([{"params": net.parameters(), "lr": first}], worker)
    ours.step()
    ours.param_groups[0]["lr"] = 0.5
    with pytest.warns(UserWarning, match="rows of t follow .* at or near 0"):
        ours.step()


@pytest.mark.long
@pytest.mark.parametrize("job", ["bsp"], indirect=True)
def test_refused_rows_leave_no_half_step_with_overlap(job):
    net, words, worker = job
    ours, before = RemoteOptimizer(net, worker, overlap=True), net.bias.item()
    (net.bias.sum() + net.weight.sum() + torch.nan * words([1]).sum()).backward()
    with pytest.raises(InvalidError, match="NONFINITE"):
        ours.step()
    ours.zero_grad()
    (100 * net.bias.sum()).backward()
    ours.step()
    assert net.bias.item() == pytest.approx(before - 100)
