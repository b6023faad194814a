"""Steps that bring back the values of some of their tensors."""

from __future__ import annotations

import numpy as np

from tensorhold import Optimizer

ONES = np.ones(4, np.float32)


def test_a_tensor_without_a_target_does_not_count_as_pulled(client, name):
    tensors = {"w": 0 * ONES, "v": 0 * ONES}
    sgd = Optimizer("sgd", {"lr": 1})
    client.create_model(name, tensors, optimizer=sgd, staleness_aware_rate=True)
    with client.join(name) as worker:
        model = worker.model
        client.pull(model)
        plan = worker.plan([[model["w"], model["v"]]])
        for _ in range(2):
            worker.finish(worker.begin(plan, {"w": 0 * ONES}), {"w": ONES, "v": ONES})
    values = client.pull(name)
    assert (values["w"] == -2).all()
    assert (values["v"] == -1.5).all()  # its second gradient is one step old


def test_a_target_that_is_not_in_the_step_keeps_what_is_written_meanwhile(client, name):
    model = client.create_model(name, {"a": (1,), "b": (2, 2)}, optimizer="sgd")
    other = np.zeros((2, 2), "f4").T
    with client.join(model) as worker:
        step = worker.begin(worker.plan([[model["a"]]]), {"b": other})
        other += 7
        worker.finish(step, {"a": [1]})
    assert (other == 7).all()
