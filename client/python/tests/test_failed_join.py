"""A join that fails holds no rank."""

from __future__ import annotations

import pytest

import tensorhold
from tensorhold._cluster import Cluster
from tensorhold.errors import error


def test_a_rank_is_free_again_if_a_shard_does_not_answer_its_claim(client, name, monkeypatch):
    async def silent(*_):
        raise error("DEADLINE_EXCEEDED", "the shard has no leader")

    client.create_model(name, {"w": (4,)}, optimizer="sgd", consistency="bsp", workers=1)
    with monkeypatch.context() as patch:
        patch.setattr(Cluster, "shard_leader", silent)
        with pytest.raises(tensorhold.DeadlineError):
            client.join(name)
    with client.join(name) as worker:
        assert worker.rank == 0
