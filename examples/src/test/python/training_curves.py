"""Draws docs/consistency-curves.svg and docs/compression-curves.svg from docs/training-curves.json, and
docs/loss-curves.svg from docs/loss-curves.json, and docs/churn-curves.svg from docs/churn-curves.json.

    ./tensorhold compare --json docs/training-curves.json
    ./tensorhold compare --weights --json docs/loss-curves.json
    deploy/lab/slow-link --churn=slow --inner-steps=20 --overlap=4 --json docs/churn-curves.json
    python examples/src/test/python/training_curves.py docs        # needs matplotlib
"""

import json
import pathlib
import sys

import matplotlib

matplotlib.use("svg")
matplotlib.rcParams["svg.hashsalt"] = "tensorhold"
import matplotlib.pyplot as plt  # noqa: E402

LABELS = {
    "bsp": "BSP",
    "ssp": "SSP, s = 4",
    "asp": "ASP",
    "asp_aware": "ASP, staleness-aware rate",
    "asp_delay": "ASP, delay compensation",
    "topk": "top-k",
    "sign1": "sign",
}
CHURN = {
    "bsp": "BSP",
    "diloco": "DiLoCo, BSP",
    "diloco_proceed": "DiLoCo, BSP with PROCEED",
    "quorum_2": "DiLoCo, quorum 2",
    "quorum_3": "DiLoCo, quorum 3",
}
CONSISTENCY = ["bsp", "ssp", "asp", "asp_aware", "asp_delay"]


def points(report: dict, run: dict) -> tuple[list[float], list[float]]:
    """Steps, and the loss at each above the optimum as a share of it."""
    steps = [point[0] for point in run["curve"]] + [report["steps"]]
    losses = [point[1] for point in run["curve"]] + [run["loss"]]
    return steps, [loss / report["optimum"] - 1 for loss in losses]


def draw(path: pathlib.Path, report: dict, names: list[str], bytes_too: bool) -> None:
    """One picture: each run's loss above the optimum by the steps of a worker."""
    runs = {run["name"]: run for run in report["runs"]}
    base = runs["bsp"]["pushed_bytes"] + runs["bsp"]["pulled_bytes"]
    figure, panel = plt.subplots(figsize=(8, 4.8))
    for name in names:
        run = runs[name]
        label = LABELS.get(name, name)
        if bytes_too:
            label += f" ({(run['pushed_bytes'] + run['pulled_bytes']) / base:.3f} of the bytes)"
        panel.plot(*points(report, run), label=label, linewidth=1.3)
    panel.set_yscale("log")
    panel.set_xlabel("step of each worker")
    panel.set_ylabel("loss above the PCA optimum, as a share of it")
    panel.legend(fontsize=8)
    panel.grid(alpha=0.3)
    figure.tight_layout()
    figure.savefig(path, metadata={"Date": None})
    plt.close(figure)


def draw_weights(path: pathlib.Path, report: dict) -> None:
    """Codecs of the weights rounded to nearest, the same rounded stochastically, and of Adam's state."""
    runs = {run["name"]: run for run in report["runs"]}
    panels_of = {
        "weights, rounded to nearest": [n for n in runs if "-" not in n],
        "weights, rounded stochastically": ["f32"] + [n for n in runs if n.endswith("-stochastic")],
        "Adam's state in float8": ["f32"] + [n for n in runs if n.endswith("-float8")],
    }
    figure, panels = plt.subplots(1, 3, figsize=(14, 4.8), sharey=True)
    colours: dict[str, str] = {}
    for panel, (title, names) in zip(panels, panels_of.items(), strict=True):
        for name in names:
            codec = name.removesuffix("-stochastic")
            colour = colours.setdefault(codec, f"C{len(colours)}")
            label = f"{name} ({runs[name]['loss'] / report['optimum'] - 1:+.2%})"
            panel.plot(*points(report, runs[name]), label=label, color=colour, linewidth=1.3)
        panel.set_title(title, fontsize=10)
        panel.set_yscale("log")
        panel.set_xlabel("step of each worker")
        panel.legend(fontsize=7)
        panel.grid(alpha=0.3)
    panels[0].set_ylabel("loss above the PCA optimum, as a share of it")
    figure.tight_layout()
    figure.savefig(path, metadata={"Date": None})
    plt.close(figure)


def draw_churn(path: pathlib.Path, report: dict) -> None:
    """The loss of the stored weights over time, with one slow worker and two that are killed."""
    runs = {run["name"]: run for run in report["runs"]}
    figure, panel = plt.subplots(figsize=(8, 4.8))
    for name, label in CHURN.items():
        seconds, losses = zip(*runs[name]["curve"], strict=True)
        above = [loss / report["optimum"] - 1 for loss in losses]
        panel.plot(seconds, above, label=f"{label} (goodput {runs[name]['goodput']:.0%})", linewidth=1.3)
    panel.axvspan(30, 50, color="grey", alpha=0.12, label="a worker is dead")
    panel.axvspan(40, 60, color="grey", alpha=0.12)
    panel.set_yscale("log")
    panel.set_xlabel("seconds")
    panel.set_ylabel("loss above the PCA optimum, as a share of it")
    panel.legend(fontsize=8)
    panel.grid(alpha=0.3)
    figure.tight_layout()
    figure.savefig(path, metadata={"Date": None})
    plt.close(figure)


def main() -> None:
    folder = pathlib.Path(sys.argv[1])
    report = json.loads((folder / "training-curves.json").read_text())
    compressed = [run["name"] for run in report["runs"] if run["name"] not in CONSISTENCY[1:]]
    draw(folder / "consistency-curves.svg", report, CONSISTENCY, bytes_too=False)
    draw(folder / "compression-curves.svg", report, compressed, bytes_too=True)
    draw_weights(folder / "loss-curves.svg", json.loads((folder / "loss-curves.json").read_text()))
    draw_churn(folder / "churn-curves.svg", json.loads((folder / "churn-curves.json").read_text()))


if __name__ == "__main__":
    main()
