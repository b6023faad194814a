"""Hyper-parameters that change while a model is trained, by the step and for good."""

from __future__ import annotations

import numpy as np
import pytest
from test_training import together

import tensorhold
from tensorhold import InvalidError, Optimizer, TableSpec, Tensor

ADAM = {"lr": 0.01, "beta1": 0.8, "eps": 1e-4, "weight_decay": 0.1}
KEYS = np.array([5, -3])


def gradients(step: int) -> dict[str, np.ndarray]:
    random = np.random.default_rng(step)
    return {"a": random.normal(size=700).astype("f4"), "b": random.normal(size=9).astype("f4")}


def model(client: tensorhold.Client, name: str, consistency: str, **hyper: float) -> None:
    client.create_model(
        name,
        {"a": (700,), "b": (9,), "rows": TableSpec(4, optimizer=Optimizer("adagrad"))},
        optimizer=Optimizer("adamw", hyper),
        consistency=consistency,
        workers=1,
        staleness=1 if consistency == "ssp" else 0,
    )


def state(client: tensorhold.Client, name: str) -> list[bytes]:
    rows = client.pull_rows(client.model(name).table("rows"), KEYS)
    return [one.tobytes() for one in (*client.pull(name).values(), rows)]


@pytest.mark.parametrize("consistency", ["asp", "ssp", "bsp"])
@pytest.mark.long
def test_a_step_has_the_bits_of_a_model_that_was_created_so(
    spare_server, name, consistency
) -> None:
    with tensorhold.connect(spare_server.address, deadline=60) as client:
        model(client, name, consistency)
        model(client, f"{name} created so", consistency, **ADAM)
        client.set_optimizer(f"{name} created so", {"rows": {"lr": 0.5}})
        given = {"": ADAM, "rows": {"lr": 0.5}}
        for own, hyper in ((name, given), (f"{name} created so", None)):
            with client.join(own) as worker:
                for step in range(1, 4):
                    rows = {"rows": (KEYS, np.full((2, 4), step, "f4"))}
                    worker.step(gradients(step), rows, hyper=hyper)
        made = state(client, name)
        assert made == state(client, f"{name} created so")
        if consistency == "bsp":
            spare_server.kill()
            spare_server.start()
            assert state(client, name) == made


@pytest.mark.long
def test_ranks_that_disagree_are_refused_and_may_try_again(server, client, name) -> None:
    client.create_model(
        name, {"w": (600,), "bias": (4,)}, optimizer="sgd", consistency="bsp", workers=2
    )
    one = {"w": np.ones(600, "f4"), "bias": np.ones(4, "f4")}
    refused = []

    def work(rank: int) -> None:
        with client.join(name, rank, 2) as worker:
            with pytest.raises(InvalidError) as why:
                worker.step(one, hyper={"": {"lr": 1}, "bias": {"lr": 2 + rank}})
            refused.append(str(why.value))
            assert all((value == 0).all() for value in client.pull(name).values())
            worker.step(one, hyper={"": {"lr": 1}, "bias": {"lr": 2}})

    together(work, 2)
    assert len(refused) == 2
    assert all('lr of "bias" is 2.0 on rank 0 and 3.0 on rank 1' in text for text in refused)
    values = client.pull(name)
    assert (values["w"] == -1).all()
    assert (values["bias"] == -2).all()


def test_bad_hyper_parameters_change_nothing(client, name) -> None:
    client.create_model(name, {"w": (8,), "ids": np.arange(3)}, optimizer="sgd", workers=1)
    one = {"w": np.ones(8, "f4")}
    with client.join(name) as worker:
        for hyper, message in (
            ({"": {"beta1": 0.9}}, 'unknown hyper-parameter of sgd: value="beta1"'),
            ({"w": {"lr": -1}}, "lr of sgd is out of range: value=-1.0 allowed=0 to 1e9"),
            ({"w": {"momentum": 0.9}}, "created with momentum=0"),
            ({"ids": {"lr": 1}}, '"ids" has no optimizer'),
        ):
            with pytest.raises(InvalidError, match=message):
                worker.step(one, hyper=hyper)
            with pytest.raises(InvalidError, match=message):
                client.set_optimizer(name, hyper)
        with pytest.raises(tensorhold.UnknownError, match="no parameter"):
            worker.step(one, hyper={"v": {"lr": 1}})
        assert (client.pull(name, ["w"])["w"] == 0).all()
        worker.step(one, hyper={"w": {"lr": 1}})
        assert (client.pull(name, ["w"])["w"] == -1).all()


def test_a_model_is_given_other_hyper_parameters(client, name) -> None:
    momentum = Optimizer("sgd", {"lr": 1, "momentum": 0.5})
    client.create_model(name, {"w": (8,), "bias": (4,)}, optimizer=momentum)
    versions = client.versions(name)
    client.set_optimizer(name, {"": {"lr": 2}})
    changed = client.set_optimizer(name, {"bias": {"lr": 3}})
    assert changed.spec.optimizer.hyper["lr"] == 2
    assert client.model(name).spec.parameters[1].optimizer.hyper["lr"] == 3
    client.push(name, {"w": np.ones(8, "f4"), "bias": np.ones(4, "f4")}, "gradient")
    values = client.pull(name)
    assert (values["w"] == -2).all()
    assert (values["bias"] == -3).all()
    with pytest.raises(InvalidError, match="not for good"):
        client.set_optimizer(name, {"": {"momentum": 0}})
    versions.seal("v")
    client.set_optimizer(name, {"w": {"lr": 4}})
    fork = versions.fork("v", f"{name} fork")  # with the rates that the model has now
    client.push(fork, {"w": np.ones(8, "f4"), "bias": np.ones(4, "f4")}, "gradient")
    values = client.pull(fork)
    assert (values["w"] == -2 - 4 * 1.5).all()
    assert (values["bias"] == -3 - 3 * 1.5).all()


@pytest.mark.parametrize("own", [None, Optimizer("sparse_adam", {"lr": 2})])
def test_a_fork_has_an_option_only_where_it_was_set(client, name, own) -> None:
    tables = {"a": TableSpec(1, "zeros"), "b": TableSpec(1, "zeros", optimizer=own)}
    client.create_model(name, tables, optimizer="sparse_adam")
    client.versions(name).seal("v")
    client.set_optimizer(name, {"a": {"step": 7}})
    rows = []
    for model in client.versions(name).fork("v", f"{name} fork"), client.model(name):
        with client.join(model) as worker:
            worker.step({}, dict.fromkeys(tables, ([1], np.ones((1, 1), "f4"))))
        rows.append([client.pull_rows(model.table(one), [1]).item() for one in tables])
    assert rows[0] == rows[1]
    assert rows[0][1] == pytest.approx(-2 if own else -1e-3, rel=1e-3)  # a first step of Adam


def test_the_schedule_of_a_table_counts_the_models_steps(client, name) -> None:
    halves = {"size": 1, "gamma": 0.5, "model_steps": 1}
    sgd = Optimizer("sgd", {"lr": 1}, schedule="step", schedule_hyper=halves)
    table = client.create_model(name, {"rows": TableSpec(2)}, optimizer=sgd).table("rows")
    with client.join(name) as worker:
        for step in range(1, 4):
            keys = [1, 2] if step == 3 else [1]
            worker.step({}, {"rows": (keys, np.ones((len(keys), 2), "f4"))})
        worker.step({}, {"rows": ([2], np.ones((1, 2), "f4"))}, hyper={"": {"lr": 8}})
    assert client.pull_rows(table, [1, 2])[:, 0].tolist() == [-1.75, -1.25]
    with pytest.raises(InvalidError, match="counts the steps of workers"):
        client.push_rows(table, [1], np.ones((1, 2), "f4"), "gradient")


def test_parameters_with_options_of_their_own_follow_the_models_schedule(client, name) -> None:
    parameters = {
        "plain": (1,),
        "bias": Tensor((1,), optimizer=Optimizer("sgd", {"lr": 2})),
        "steady": Tensor((1,), optimizer=Optimizer("sgd", schedule="constant")),
        "rows": TableSpec(1, optimizer=Optimizer("sgd", {"lr": 4})),
        "wide": TableSpec(1, optimizer=Optimizer("ftrl")),
    }
    sgd = Optimizer("sgd", {"lr": 1}, schedule="step", schedule_hyper={"size": 1, "gamma": 0.5})
    made = client.create_model(name, parameters, optimizer=sgd)
    ones = dict.fromkeys(made, np.ones(1, "f4"))
    with client.join(name) as worker:
        for _ in range(3):
            worker.step(ones, {"rows": ([1], np.ones((1, 1), "f4"))})
    values = {key: one.item() for key, one in client.pull(made).items()}
    assert values == {"plain": -1.75, "bias": -3.5, "steady": -3}
    assert client.pull_rows(made.table("rows"), [1]).item() == -7


def test_sparse_adam_takes_a_step_that_is_given_and_no_gradient_without_one(client, name) -> None:
    adam = Optimizer("sparse_adam", {"lr": 1, "eps": 0})
    table = client.create_model(name, {"rows": TableSpec(1)}, optimizer=adam).table("rows")
    one = np.ones((1, 1), "f4")
    with pytest.raises(InvalidError, match='sparse_adam of "rows" counts the steps of workers'):
        client.push_rows(table, [1], one, "gradient")
    with client.join(name) as worker:
        worker.step({}, {"rows": ([1], one)})
        worker.step({}, {"rows": ([2], one)}, hyper={"": {"step": 10**6}})
        worker.step({}, {"rows": ([3], one)}, hyper={"": {"step": 0}})
    uncorrected = 0.1 / 0.001**0.5
    third = uncorrected * (1 - 0.999**3) ** 0.5 / (1 - 0.9**3)
    moved = -client.pull_rows(table, [1, 2, 3])[:, 0]
    assert moved.tolist() == pytest.approx([1, uncorrected, third], rel=1e-5)


def test_gradients_that_need_a_step_change_no_other_tensor(client, name):
    tensors = {
        "a": tensorhold.Tensor((8192,), block_elements=256),
        "b": tensorhold.Tensor((1,), optimizer=Optimizer("sparse_adam")),
    }
    client.create_model(name, tensors, optimizer="sgd")
    with pytest.raises(InvalidError, match="counts the steps of workers"):
        client.push(name, {"a": np.ones(8192, "f4"), "b": [1]}, "gradient")
    assert not client.pull(name)["a"].any()


def test_a_table_whose_optimizer_lacks_an_option_gets_an_empty_entry(client, name):
    parameters = {"w": (1,), "t": tensorhold.TableSpec(4, optimizer=tensorhold.Optimizer("ftrl"))}
    client.create_model(name, parameters, optimizer="sgd")
    with pytest.raises(tensorhold.InvalidError, match="give it an empty entry"):
        client.set_optimizer(name, {"": {"lr": 0.5}})
    client.set_optimizer(name, {"": {"lr": 0.5}, "t": {}})
    with client.join(name, 0) as worker:
        worker.step({"w": np.ones(1, np.float32)})
    assert client.pull(name, ["w"])["w"] == -0.5
