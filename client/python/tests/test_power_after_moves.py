"""What a server had flushed outlasts a loss of power of the one that it has moved to."""

from __future__ import annotations

import numpy as np
import pytest
from conftest import Server

import tensorhold

pytestmark = pytest.mark.long

FLAGS = "--shards=1", "--replication=1", "--raft.fsync=never"


def test_a_new_member_has_synced_the_log_that_it_replayed(request):
    first = Server(*FLAGS).start()
    request.addfinalizer(first.stop)
    with tensorhold.connect(first.address) as client:
        client.create_model("m", {"w": np.full(6 << 20, 7, np.float32)})
        drained = client.cluster_map().shards[0].leader
    second = Server("--join", first.address, *FLAGS, powered=True).start()
    request.addfinalizer(second.stop)
    first.command("drain-server", drained)
    second.kill()
    with tensorhold.connect(f"{first.address},{second.start().address}", deadline=90) as client:
        assert (client.pull("m")["w"] == 7).all()
