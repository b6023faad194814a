"""Calls that name a model by its id, to a server whose catalog does not have it yet."""

from __future__ import annotations

import grpc
import pytest

from tensorhold.v1 import data_pb2, versions_pb2


@pytest.mark.parametrize(
    ("method", "kind"),
    [
        ("Blocks/Checkpoint", data_pb2.CheckpointRequest),
        ("Versions/GetSealedSteps", versions_pb2.GetSealedStepsRequest),
    ],
)
def test_a_server_waits_for_the_callers_catalog_before_it_calls_a_model_unknown(
    server, method, kind
):

    def answer(catalog_index: int, seconds: float) -> grpc.StatusCode:
        request = kind(model_id=1 << 30, catalog_index=catalog_index).SerializeToString()
        with pytest.raises(grpc.RpcError) as failed:
            channel.unary_unary(f"/tensorhold.v1.{method}")(request, timeout=seconds)
        return failed.value.code()

    with grpc.insecure_channel(server.address) as channel:
        assert answer(1, 60) == grpc.StatusCode.NOT_FOUND
        # The deadline ends the call on both sides; if the server is first, it cancels.
        assert answer(1 << 40, 0.5).name in ("DEADLINE_EXCEEDED", "CANCELLED")
