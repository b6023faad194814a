"""Two workers train one model, and print how its loss falls.

python client/python/examples/workers.py 127.0.0.1:7070

Run it again, and it goes on where it was. Kill it, or the server, and start that again: so it does.
"""

import argparse
import multiprocessing
import signal
import sys
import time
from multiprocessing.synchronize import Barrier

import numpy

import tensorhold

MODEL = "two-workers"
STEPS = 100


def train(address: str, rank: int, joined: Barrier) -> None:
    """Logistic regression on points of this worker's own."""
    points = numpy.random.default_rng(rank).normal(size=(2000, 50)).astype("float32")
    right = points.sum(axis=1) > 0
    with tensorhold.connect(address) as client, client.join(MODEL, rank) as worker:
        joined.wait()  # so both go on after the same step
        weights = client.pull(MODEL)["w"]
        first = worker.last_step + 1  # of a model that was trained before
        for step in range(first, (first // STEPS + 1) * STEPS + 1):
            guess = 1 / (1 + numpy.exp(-points @ weights))
            gradient = points.T @ (guess - right) / len(points)
            weights = worker.step_and_pull({"w": gradient.astype("float32")})["w"]
            if rank == 0 and step % 25 == 0:
                loss = -numpy.log(numpy.where(right, guess, 1 - guess)).mean()
                print(f"step {step}: loss {loss:.3f}", flush=True)


def work(address: str, rank: int, joined: Barrier) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C ends main, and main its workers
    try:
        train(address, rank, joined)
    except tensorhold.TensorholdError as failure:  # a second run has taken its rank, for example
        sys.exit(f"rank {rank}: {failure}")


def main(address: str) -> None:
    with tensorhold.connect(address) as client:
        sgd = tensorhold.Optimizer("sgd", {"lr": 1})
        start = {"w": numpy.zeros(50, "float32")}
        client.create_model(
            MODEL, start, optimizer=sgd, consistency="bsp", workers=2, exist_ok=True
        )
    spawn = multiprocessing.get_context("spawn")
    joined = spawn.Barrier(2)
    workers = [
        spawn.Process(target=work, args=(address, rank, joined), daemon=True) for rank in (0, 1)
    ]
    for worker in workers:
        worker.start()
    while None in (ended := [worker.exitcode for worker in workers]) and not any(ended):
        time.sleep(0.1)
    if any(ended):
        sys.exit("A worker was killed, or failed: run this again, and both go on where they were.")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("address", nargs="?", default="127.0.0.1:7070", help="HOST:PORT")
    try:
        main(parser.parse_args().address)
    except tensorhold.TensorholdError as failure:
        sys.exit(str(failure))
    except KeyboardInterrupt:
        sys.exit("Interrupted: run this again, and both workers go on where they were.")
