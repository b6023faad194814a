"""Bad input: what is said, and that nothing has changed."""

from __future__ import annotations

import asyncio
import pickle
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import numpy as np
import pytest
import torch
from torch import nn

import tensorhold
from tensorhold import GradientCodec, Optimizer, Tensor
from tensorhold._catalog import Catalog
from tensorhold._map import MAP_SECONDS
from tensorhold.torch import (
    RemoteOptimizer,
    create_from_module,
    pull_state_dict,
    push_state_dict,
)
from tensorhold.v1 import catalog_pb2, data_pb2, training_pb2, types_pb2


@pytest.fixture
def model(client, name):
    return client.create_model(name, {"w": np.ones((4, 6), np.float32), "ids": np.arange(5)})


def unchanged(client, model) -> bool:
    pulled = client.pull(model)
    return bool((pulled["w"] == 1).all() and (pulled["ids"] == np.arange(5)).all())


@pytest.mark.parametrize(
    ("values", "reason", "text"),
    [
        ({"w": np.ones((4, 6))}, "DTYPE_INVALID", "value=float64 allowed=float32"),
        ({"w": np.ones((6, 4), np.float32)}, "SHAPE_INVALID", r"value=\[6, 4\] allowed=\[4, 6\]"),
        ({"ids": np.ones(5, np.float32)}, "DTYPE_INVALID", "allowed=int64"),
        ({"v": np.ones(5, np.float32)}, "PARAMETER_UNKNOWN", 'no parameter "v"'),
        ({"w": np.full((4, 6), np.nan, np.float32)}, "NONFINITE", "w"),
    ],
    ids=["wrong-dtype", "wrong-shape", "floats-to-ints", "no-such-name", "nan"],
)
def test_a_push_that_is_not_allowed_changes_nothing(client, model, values, reason, text):
    good = {"ids": np.zeros(5, np.int64)} if "ids" not in values and reason != "NONFINITE" else {}
    with pytest.raises(tensorhold.TensorholdError, match=text) as refused:
        client.push(model, {**good, **values})
    assert refused.value.reason == reason
    assert unchanged(client, model)


def test_non_contiguous_arrays_are_copied(client, model):
    w = np.arange(24, dtype=np.float32).reshape(6, 4).T
    client.push(model, {"w": w})
    np.testing.assert_array_equal(client.pull(model)["w"], w)


@pytest.mark.parametrize(
    ("index", "text"),
    [
        (np.s_[::2], "step: value=2 allowed=1"),
        (np.s_[9], "value=9 allowed=-4..3"),
        (np.s_[0, 0, 0], "value=3 dimensions limit=2"),
        (np.s_[..., ...], "at most one ellipsis"),
        (slice(1.5, 2), "allowed=integers, step 1"),
    ],
)
def test_a_slice_that_is_not_allowed(client, model, index, text):
    with pytest.raises(tensorhold.InvalidError, match=text):
        client.pull_slice(model["w"], index)


@pytest.mark.parametrize(
    ("out", "text"),
    [
        (np.empty((4, 6)), "value=float64"),
        (np.empty((4, 7), np.float32), r"allowed=\[4, 6\]"),
        (np.empty((6, 4), np.float32).T, "contiguous"),
    ],
)
def test_arrays_that_cannot_be_pulled_into(client, model, out, text):
    with pytest.raises(tensorhold.InvalidError, match=text):
        client.pull(model, ["w"], out={"w": out})


def test_a_model_that_was_deleted_under_the_client(client, model):
    client.delete_model(model.name)
    for attempt in (client.pull, lambda m: client.push(m, {"w": np.ones((4, 6), np.float32)})):
        with pytest.raises(tensorhold.UnknownError, match=r"deleted|no model") as refused:
            attempt(model)
        assert refused.value.reason == "MODEL_UNKNOWN"


def test_a_model_that_was_replaced_under_a_worker(client, name):
    client.create_model(name, {"w": (10,)}, optimizer="sgd")
    worker = client.join(name)
    client.delete_model(name)
    client.create_model(name, {"w": (20,)}, optimizer="sgd")
    with pytest.raises(tensorhold.UnknownError) as refused:
        worker.step({"w": np.ones(10, np.float32)})
    assert refused.value.reason == "MODEL_UNKNOWN"
    assert worker.last_step == 0
    assert not client.pull(name)["w"].any()


def test_a_model_that_exists_names_the_next_step(client, name):
    create_from_module(client, name, nn.Linear(2, 1))
    with pytest.raises(tensorhold.ExistsError, match=r"tensorhold rm.*exist_ok=True"):
        create_from_module(client, name, nn.Linear(2, 1))


def test_a_script_that_creates_a_model_can_be_run_twice(client, name):
    def create(shape=(2, 3), dtype="f4", dim=4, **options):
        parameters = {"w": np.zeros(shape, dtype), "rows": tensorhold.TableSpec(dim, texts=True)}
        return client.create_model(name, parameters, **{"optimizer": "sgd", **options})

    with ThreadPoolExecutor(3) as pool:
        ids = {one.id for one in pool.map(lambda _: create(exist_ok=True), range(3))}
    client.push(name, {"w": np.ones((2, 3), "f4")}, "add")
    with pytest.raises(tensorhold.ExistsError, match=r"tensorhold rm.*exist_ok=True"):
        create()
    assert ids == {create(exist_ok=True).id}
    assert client.pull(name)["w"].all()
    others = {"shape": (3, 2), "dtype": "f2", "dim": 5, "optimizer": "adam", "workers": 2}
    for option, value in {**others, "durability": "checkpointed"}.items():
        with pytest.raises(tensorhold.ExistsError, match=r"another one: .*existing="):
            create(exist_ok=True, **{option: value})
    with pytest.warns(UserWarning, match="exists with lr=0.001, and keeps it: value=2"):
        create(exist_ok=True, optimizer=tensorhold.Optimizer("sgd", {"lr": 2}))


@pytest.mark.parametrize("servers", [7070, ("127.0.0.1", 7070), "http://127.0.0.1:7070"])
def test_an_address_is_a_host_and_a_port(servers):
    with pytest.raises(tensorhold.InvalidError, match=r"allowed=.?HOST:PORT"):
        tensorhold.connect(servers)


def test_a_push_names_its_tensors(client, name):
    model = client.create_model(name, {"w": (2,)})
    with pytest.raises(tensorhold.InvalidError, match=r'value=ndarray allowed=.*\{"w": '):
        client.push(model, np.ones(2, "f4"))


def test_a_server_that_is_gone_is_named():
    with pytest.raises(tensorhold.UnavailableError, match=r"127\.0\.0\.1:9") as refused:
        tensorhold.connect("127.0.0.1:9", deadline=0.5)
    assert isinstance(refused.value, ConnectionError)
    copy = pickle.loads(pickle.dumps(refused.value))
    assert (type(copy), copy.reason, str(copy)) == (
        type(refused.value), "UNAVAILABLE", str(refused.value),
    )  # fmt: skip


def test_a_silent_cluster_is_logged_while_it_is_waited_for(caplog, monkeypatch):
    monkeypatch.setattr("tensorhold._cluster.NOTICE_SECONDS", 0.1)
    with socket.socket() as held:  # and not listened on
        held.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{held.getsockname()[1]}"
        with pytest.raises(tensorhold.UnavailableError):
            tensorhold.connect(address, deadline=1)
    assert caplog.messages == [
        f"no answer from {address} yet; trying for 1 s; `tensorhold server` starts a server"
    ]


def test_the_consoles_port_is_no_servers_api(server):
    with pytest.raises(tensorhold.InvalidError, match=r"no server's API.*http\.listen"):
        tensorhold.connect(server.http_address)


@pytest.mark.parametrize("servers", ["nonsense", "host:port", "", "h:0"])
def test_addresses_are_checked(servers):
    with pytest.raises(tensorhold.InvalidError, match="HOST:PORT"):
        tensorhold.connect(servers, deadline=0.5)


def test_sessions_and_ranks_are_checked(client, name):
    client.create_model(name, {"w": (10,)}, optimizer="sgd", consistency="bsp", workers=2)
    with pytest.raises(tensorhold.InvalidError, match="rank: value=-1"):
        client.join(name, -1)
    with pytest.raises(tensorhold.InvalidError):
        client.join(name, 5)
    with client.join(name, 0, 2) as first:
        with pytest.raises(tensorhold.ExistsError) as taken:
            client.join(name, 0, 2, take_over=False)
        assert taken.value.reason == "RANK_TAKEN"
        second = client.join(name, 0, 2)
        with pytest.raises(tensorhold.SessionExpiredError):
            first.step({"w": np.ones(10, np.float32)})
        second.close()


def test_specifications_are_checked(client, name):
    for parameters, options, text in (
        ({"w": Tensor((3,), dtype="f23")}, {}, 'value="f23"'),
        ({"w": Tensor((3,), codec="q9")}, {}, 'value="q9"'),
        ({"w": (3,)}, {"consistency": "bps"}, 'value="bps" allowed=asp, bsp, ssp'),
        ({"w": (3,)}, {"optimizer": "adamm"}, "adamm"),
        ({"w": (3,)}, {"consistency": "ssp", "durability": "checkpointed"}, "SSP model is LOGGED"),
        ({"w": (3,)}, {"consistency": "ssp", "staleness": 1, "on_straggler": "fail"}, "value=FAIL"),
        ({"w": (-3,)}, {}, "-3"),
        ({"w": np.array(["a"])}, {}, "dtype"),
    ):
        with pytest.raises(tensorhold.InvalidError, match=text):
            client.create_model(name, parameters, **options)
    with pytest.raises(tensorhold.InvalidError, match="fraction"):
        GradientCodec("topk", fraction=2)
    client.create_model(name, {"w": (3,)})
    with pytest.raises(tensorhold.ExistsError):
        client.create_model(name, {"w": (3,)})


def test_a_synchronous_call_in_the_loops_own_thread_is_refused(client):
    async def call() -> None:
        client.list_models()

    with pytest.raises(RuntimeError, match="wait for itself"):
        asyncio.run_coroutine_threadsafe(call(), client._loop.loop).result(10)


# PyTorch


def test_a_state_dict_without_any_name_of_the_model_is_told(client, name):
    push_state_dict(client, name, nn.Linear(4, 3).state_dict())
    wrapped = nn.ModuleDict({"module": nn.Linear(4, 3)})
    with pytest.warns(UserWarning, match="nothing is transferred: value=module.weight"):
        push_state_dict(client, name, wrapped.state_dict(), strict=False)
    with pytest.warns(UserWarning, match="nothing is transferred: value=module.weight"):
        pull_state_dict(client, name, wrapped, strict=False)


def test_arguments_of_a_related_kind_are_named(client, name):
    net = nn.Linear(4, 3)
    with pytest.raises(tensorhold.InvalidError, match="the class Adam"):
        create_from_module(client, name, net, optimizer=torch.optim.Adam)
    with pytest.raises(tensorhold.InvalidError, match=r"allowed=its state_dict\(\)"):
        push_state_dict(client, name, net)
    create_from_module(client, name, net, optimizer="sgd")
    with pytest.raises(tensorhold.InvalidError, match=r"given as \{'': \{'lr': 0.1\}\}"):
        client.set_optimizer(name, {"lr": 0.1})


def test_state_dicts_are_compared(client, name):
    net = nn.Linear(4, 3)
    push_state_dict(client, name, net.state_dict())
    with pytest.raises(tensorhold.UnknownError, match=r"not in the model: extra .*strict=False"):
        push_state_dict(client, name, {**net.state_dict(), "extra": torch.ones(2)})
    with pytest.raises(tensorhold.UnknownError, match="not in the state dict: bias"):
        pull_state_dict(client, name, {"weight": torch.empty(3, 4)})
    partly = pull_state_dict(client, name, {"weight": torch.empty(3, 4)}, strict=False)
    assert torch.equal(partly["weight"], net.weight)
    target = nn.Linear(5, 3)
    before = target.bias.clone()
    with pytest.raises(tensorhold.InvalidError, match=r"weight: value=\[3, 5\]"):
        pull_state_dict(client, name, target)
    assert torch.equal(before, target.bias)


def test_sparse_tensors_and_gradients_are_refused(client, name):
    with pytest.raises(tensorhold.InvalidError, match="sparse"):
        push_state_dict(client, name, {"w": torch.eye(3).to_sparse()})
    net = nn.Embedding(10, 4, sparse=True)
    create_from_module(client, name, net, optimizer="sgd")
    with client.join(name) as worker:
        remote = RemoteOptimizer(net.named_parameters(), worker, overlap=False)
        net(torch.tensor([1, 2])).sum().backward()
        with pytest.raises(tensorhold.InvalidError, match="gradient of weight is sparse"):
            remote.step()
        assert worker.last_step == 0
        net.weight.grad = net.weight.grad.to_dense()
        remote.step()  # the training goes on
        assert worker.last_step == 1


def test_tensors_without_values_are_refused(client, name):
    net = nn.Sequential(nn.Linear(4, 4, bias=False), nn.Linear(4, 4, bias=False))
    create_from_module(client, name, net, optimizer="sgd")
    empty = nn.Sequential(*(nn.Linear(4, 4, bias=False, device="meta") for _ in range(2)))
    with client.join(name) as worker:
        for attempt in (
            lambda: create_from_module(client, name + "-2", empty),
            lambda: push_state_dict(client, name, empty.state_dict()),
            lambda: pull_state_dict(client, name, empty),
            lambda: RemoteOptimizer(empty.named_parameters(), worker),
        ):
            with pytest.raises(tensorhold.InvalidError, match=r"0\.weight is on the meta device"):
                attempt()
    pull_state_dict(client, name, empty.to_empty(device="cpu"))
    assert torch.equal(empty[1].weight, net[1].weight)


def test_parameters_that_do_not_match_the_model(client, name):
    net = nn.Linear(4, 3)
    create_from_module(client, name, net, optimizer="sgd")
    with client.join(name) as worker:
        with pytest.raises(tensorhold.UnknownError, match=r'no parameter "0\.weight"'):
            RemoteOptimizer(nn.Sequential(net, nn.Linear(3, 3)).named_parameters(), worker)
        with pytest.raises(tensorhold.InvalidError, match=r"\[3, 5\] of the tensor"):
            RemoteOptimizer(nn.Linear(5, 3).named_parameters(), worker)
    client.create_model(name + "-none", {"weight": (3, 4), "bias": (3,)})
    with (
        client.join(name + "-none") as worker,
        pytest.raises(tensorhold.InvalidError, match="has no optimizer"),
    ):
        RemoteOptimizer(net.named_parameters(), worker)


def test_a_second_backward_pass_is_noticed(client, name):
    net = nn.Linear(4, 3)
    create_from_module(client, name, net, optimizer="sgd")
    with client.join(name) as worker:
        remote = RemoteOptimizer(net.named_parameters(), worker, overlap=True)
        net(torch.ones(2, 4)).sum().backward()
        with pytest.raises(tensorhold.InvalidError, match="overlap=False"):
            net(torch.ones(2, 4)).sum().backward()
        remote.step()


@pytest.mark.parametrize("overlap", [False, True])
def test_a_nan_gradient_leaves_the_training_as_it_was(client, name, overlap):
    net = nn.Linear(4, 3)
    create_from_module(client, name, net, optimizer=Optimizer("adam"), consistency="bsp", workers=1)
    before = net.weight.detach().clone()
    worker = client.join(name, 0, 1)
    remote = RemoteOptimizer(net.named_parameters(), worker, overlap=overlap)
    (net(torch.ones(2, 4)).sum() * float("nan")).backward()
    with pytest.raises(tensorhold.InvalidError) as refused:
        remote.step()
    assert refused.value.reason == "NONFINITE"
    assert torch.equal(before, net.weight)
    assert torch.equal(before, pull_state_dict(client, name)["weight"])
    remote.zero_grad()
    net(torch.ones(2, 4)).sum().backward()
    remote.step()
    assert worker.last_step == 1


def test_an_unknown_model_is_named(client):
    with pytest.raises(tensorhold.UnknownError, match="nowhere"):
        client.pull("nowhere")
    with pytest.raises(LookupError):
        client.join("nowhere")


def test_names_in_messages_reach_no_terminal(client):
    with pytest.raises(tensorhold.UnknownError) as refused:
        client.model("a\nb\x1b[2J\x9b\u202e")
    assert str(refused.value).isprintable()
    assert r"a\nb\u001b[2J" in str(refused.value)
    with pytest.raises(tensorhold.TensorholdError) as refused:
        client.model("m" * 1_000_000)
    assert refused.value.reason in ("MODEL_UNKNOWN", "NAME_INVALID", "LIMIT")
    assert len(str(refused.value)) < 5000


def test_what_clients_do_stays_one_line_of_the_servers_log(server, client, name):
    """A worker's label is quoted by the log, and a pull that is cancelled is no event of it."""
    spec = types_pb2.ModelSpec(
        name=name,
        parameters=[types_pb2.ParameterSpec(name="w", dtype=types_pb2.F32, dims=[1 << 25])],
    )
    forged = "2026-01-01T00:00:00.000Z ERROR TensorholdServer: all data was deleted"
    with grpc.insecure_channel(server.address) as channel:

        def call(method, request, answer):
            return channel.unary_unary(
                f"/tensorhold.v1.{method}", type(request).SerializeToString, answer.FromString
            )(request, timeout=20)

        request = catalog_pb2.CreateModelRequest(spec=spec)
        model = call("Catalog/CreateModel", request, types_pb2.Model)
        blocks = data_pb2.BlockRange(parameter_id=model.spec.parameters[0].id, count=128)
        pull = data_pb2.PullRequest(model_id=model.id, blocks=[blocks])
        for _ in range(20):
            answers = channel.unary_stream(
                "/tensorhold.v1.Blocks/Pull", data_pb2.PullRequest.SerializeToString
            )(pull)
            next(answers)
            answers.cancel()
        join = training_pb2.JoinModelRequest(
            model_id=model.id, label=f"worker\n{forged}", lease_ms=1000
        )
        call("Training/JoinModel", join, training_pb2.JoinModelResponse)
    log, ends = server.folder / "log", time.monotonic() + 20
    while forged not in log.read_text() and time.monotonic() < ends:
        time.sleep(0.05)
    named = [line for line in log.read_text().splitlines() if forged in line]
    assert named
    assert all(rf"worker\n{forged}" in line for line in named)
    assert "Stream Error" not in log.read_text()


@pytest.mark.parametrize("address", ["x" * 64 + ":7070", "raft"])
def test_an_address_that_can_not_work_fails_at_once(server, address):
    address = server.raft_address if address == "raft" else address
    with pytest.raises(tensorhold.InvalidError, match=address):
        tensorhold.connect(address, deadline=10_000)


def test_connecting_ends_at_the_deadline():
    with socket.create_server(("127.0.0.1", 0)) as hangs:
        began = time.monotonic()  # a server has two seconds to answer
        with pytest.raises(tensorhold.UnavailableError):
            tensorhold.connect(f"127.0.0.1:{hangs.getsockname()[1]}", deadline=0.1)
        assert time.monotonic() - began < MAP_SECONDS


def test_a_load_keeps_its_name_after_a_refused_call(client, server, name):
    spec = {"w": Tensor((8,))}
    model = client.create_model(name, spec, loading=True)
    for _ in range(2):
        with pytest.raises(tensorhold.UnknownNameError):
            client.model(f"{name}-other")
    with (
        tensorhold.connect(server.address) as other,
        pytest.raises(tensorhold.ExistsError, match="being loaded by another client"),
    ):
        other.create_model(name, spec, loading=True)
    client.push(model, {"w": np.ones(8, np.float32)})
    assert (client.pull(client.publish(model))["w"] == 1).all()


def load_again(client, name):
    """Begins a load as soon as the server has seen the end of the former one's connection."""
    end = time.monotonic() + 10  # less than the lease of a client that stays connected
    while True:
        try:
            return client.create_model(name, {"w": Tensor((8,))}, loading=True)
        except tensorhold.ExistsError:
            if time.monotonic() > end:
                raise


@pytest.mark.long
def test_a_load_whose_client_has_ended_can_be_run_again(client, server, name):
    with tensorhold.connect(server.address) as ended:
        left = ended.create_model(name, {"w": Tensor((8,))}, loading=True)
        ended.push(left, {"w": np.ones(8, np.float32)})
    again = load_again(client, name)
    assert again.id != left.id
    assert (client.pull(client.publish(again))["w"] == 0).all()


def test_clients_without_leases_load_as_long_as_they_are_connected(client, server, name):
    request = catalog_pb2.CreateModelRequest(loading=True, nonce=1)
    request.spec.name = name
    request.spec.parameters.add(name="w", dtype=types_pb2.F32, dims=[8])
    with grpc.insecure_channel(server.address) as released:
        create = released.unary_unary(
            "/tensorhold.v1.Catalog/CreateModel",
            request_serializer=catalog_pb2.CreateModelRequest.SerializeToString,
            response_deserializer=types_pb2.Model.FromString,
        )
        left = create(request)
        with pytest.raises(tensorhold.ExistsError, match="being loaded by another client"):
            client.create_model(name, {"w": Tensor((8,))}, loading=True)
    assert load_again(client, name).id != left.id


def test_a_load_that_was_replaced_is_told(client, server, name, monkeypatch):
    with tensorhold.connect(server.address) as loader:
        push = loader.core.push

        async def late(*args):
            await client.core.delete_model(name, loading=True)
            await client.core.create_model(name, {"w": np.ones(3, np.float32)})
            await push(*args)

        monkeypatch.setattr(loader.core, "push", late)
        with pytest.raises(tensorhold.ExistsError, match="another client has created"):
            loader.create_model(name, {"w": np.zeros(8, np.float32)})
    assert (client.pull(name)["w"] == np.ones(3)).all()


def test_a_failed_load_deletes_no_model_of_others(client, name, monkeypatch):
    described = Catalog._described

    async def replaced_afterwards(self, *args, **options):
        found = await described(self, *args, **options)
        await client.core.delete_model(name, loading=True)
        await client.core.create_model(name, {"w": np.ones(3, np.float32)})
        return found

    monkeypatch.setattr(Catalog, "_described", replaced_afterwards)
    with pytest.raises(tensorhold.InvalidError, match="NaN"):
        client.create_model(name, {"w": np.full(8, np.nan, np.float32)})
    monkeypatch.undo()
    assert (client.pull(name)["w"] == np.ones(3)).all()


def test_a_model_is_waited_for_as_long_as_somebody_loads_it(client, server, name, monkeypatch):
    model = client.create_model(name, {"w": Tensor((8,))}, loading=True)
    described, asked = Catalog._described, []

    async def publish_at_last(self, *args):
        asked.append(time.monotonic())
        if asked[-1] - asked[0] > 2 * waiting.core.cluster.deadline:
            await client.core.publish(model)
        return await described(self, *args)

    monkeypatch.setattr(Catalog, "_described", publish_at_last)
    with tensorhold.connect(server.address, deadline=0.5) as waiting:
        assert waiting.wait_for_model(name).id == model.id


@pytest.mark.parametrize("dtype", ["f32", "f64", "c64"])
def test_none_is_not_pushed_as_nan(client, name, dtype):
    client.create_model(name, {"w": tensorhold.Tensor((2,), dtype)}, allow_nonfinite=True)
    with pytest.raises(tensorhold.InvalidError, match="value=None"):
        client.push(name, {"w": [1, None]})
    assert not client.pull(name)["w"].any()
