"""Writes the last results beside their aims into docs/performance.md, and draws them."""

import json
import statistics
from dataclasses import dataclass, field
from html import escape

from processes import ROOT
from results import FILE, Result

PAGE = ROOT / "docs/performance.md"
PICTURE = ROOT / "docs/performance.svg"
BEGIN, END = "<!-- ./tensorhold bench report writes from here -->", "<!-- to here -->"
WIDTH, LABELS, LINE, TOP = 900, 380, 26, 46
MET, MISSED, INK, PAPER = "#2a7f62", "#c8553d", "#24292f", "#ffffff"
RUNS = 3


@dataclass(frozen=True)
class Aim:
    """Figures of one run, and what each should be: at least that, or at most where `less` is better."""

    what: str
    fields: str
    """Their names in a result, with spaces between."""
    aim: float
    unit: str
    where: Result = field(default_factory=dict)
    less: bool = False


TCP: Result = {"transport": "tcp"}
UDS: Result = {"transport": "uds"}
TLS: Result = {"transport": "tls"}
LOG: Result = {"bench": "log"}
START: Result = {"bench": "start"}
LOAD: Result = {"gib": 4.0}


def each(pattern: str, *values: object) -> str:
    return " ".join(pattern.format(value) for value in values)


def both(pattern: str) -> str:
    return each(pattern, "pull", "push")


AIMS = [
    Aim("rows pulled, 1 · 4 · 8 batches in flight", each("pull_{}_ratio_to_c", 1, 4, 8), 1, "of plain C", UDS),
    Aim("the same over TCP", each("pull_{}_ratio_to_c", 1, 4, 8), 0.8, "of plain C", TCP),
    Aim("rows pushed, 1 · 4 · 8 in flight", each("push_{}_ratio_to_c", 1, 4, 8), 1.2, "of plain C", UDS),
    Aim("the same over TCP", each("push_{}_ratio_to_c", 1, 4, 8), 1, "of plain C", TCP),
    Aim("rows pulled, 1 · 4 in flight", each("pull_{}_ratio", 1, 4), 3, "of Redis", UDS),
    Aim("rows pushed, 1 · 4 in flight", each("push_{}_ratio", 1, 4), 3, "of Redis", UDS),
    Aim("logged rows on one shard, 1 · 4 in flight", each("push_logged_{}_ratio", 1, 4), 2, "of Redis", UDS),
    Aim("the same on all 8 shards", each("push_logged_all_shards_{}_ratio", 1, 4), 2.5, "of Redis", UDS),
    Aim("load of 4 GiB", "load_ratio", 0.85, "of cp and sync", LOAD),
    Aim("the same again, after an `rm`", "second_load_to_first", 1.1, "of the first load's time", LOAD, less=True),
    Aim("step of 2 PyTorch workers, q8_linear", "checkpointed_q8_linear_to_ddp_tuned", 1, "of tuned DDP's time", less=True),
    Aim("pull in Python", "pull_to_java", 0.9, "of Java"),
    Aim("push in Python", "push_to_java", 0.95, "of Java"),
    Aim("blocks of 1 MiB pushed over TCP", "push_1024_ratio", 0.85, "of iperf3", TCP),
    Aim("blocks of 1 MiB pulled over TCP", "pull_1024_ratio", 0.85, "of iperf3", TCP),
    Aim("blocks of 256 KiB over TCP: pulled · pushed", both("{}_256_ratio"), 0.7, "of iperf3", TCP),
    Aim("blocks of 1 MiB: pulled · pushed", both("{}_1024_ratio"), 0.9, "of iperf3", UDS),
    Aim("the same with TLS", both("{}_1024_ratio"), 0.42, "of iperf3", TLS),
    Aim("CPU time of both sides: pull · push", both("{}_1024_cpu_s_per_gb"), 0.32, "CPU-s/GB", UDS, less=True),
    Aim("server heap for a MiB: pull · push", both("{}_1024_server_heap_bytes_per_mib"), 1024, "bytes", UDS, less=True),
    Aim("small pull over TCP, median", "small_pull_p50_us", 150, "µs", TCP, less=True),
    Aim("small pull over TCP, p99", "small_pull_p99_us", 1000, "µs", TCP, less=True),
    Aim("logged blocks, fsync=always", "always_ratio", 0.7, "of a plain append", LOG),
    Aim("logged blocks, fsync=never", "never_ratio", 0.4, "of a plain append", LOG),
    Aim("8 servers at 200 Mbit/s: pull · push", both("{}_8_efficiency"), 0.95, "of 8 × one server"),
    Aim("start of an empty server", "server_start_s", 1.5, "s", START, less=True),
    Aim("`tensorhold status`", "status_s", 0.5, "s", START, less=True),
    Aim("memory of an idle, empty server", "idle_mib", 250, "MiB", START, less=True),
    Aim("restart with 10 GiB after a kill", "served_s", 5, "s", {"gib": 10.0}, less=True),
]


@dataclass(frozen=True)
class Figure:
    """An aim, and its latest runs, which are of the same sources and machine."""

    aim: Aim
    runs: list[Result]

    @property
    def measured(self) -> list[list[float]]:
        """The values of each of its fields."""
        return [[float(str(run[name])) for run in self.runs] for name in self.aim.fields.split()]

    def score(self, values: list[float]) -> float:
        """1 where the median just meets the aim, more where it passes it."""
        return (statistics.median(values) / self.aim.aim) ** (-1 if self.aim.less else 1)

    @property
    def worst(self) -> list[float]:
        return min(self.measured, key=self.score)

    @property
    def met(self) -> bool:
        return self.score(self.worst) >= 1


def figures() -> tuple[list[Figure], list[Aim]]:
    """The figures of the aims, quick runs left out; and the aims that were never measured."""
    lines = [json.loads(text) for text in reversed(FILE.read_text().splitlines())]
    found, missing = [], []
    for aim in AIMS:
        fits = [
            line
            for line in lines
            if line["bench"] != "quick" and line.keys() >= set(aim.fields.split()) and line.items() >= aim.where.items()
        ]
        if fits:
            found.append(Figure(aim, [fits[0], *(line for line in fits[1:RUNS] if repeats(line, fits[0]))]))
        else:
            missing.append(aim)
    return found, missing


def repeats(run: Result, other: Result) -> bool:
    """Whether two runs are known to have measured the same."""
    return not str(run["commit"]).endswith(("+", "?")) and all(run[key] == other[key] for key in ("commit", "machine"))


def picture(found: list[Figure]) -> str:
    """A bar for the worst figure of each line; all aims lie on one line."""
    height = TOP + LINE * len(found) + 14
    unit = (WIDTH - LABELS - 110) / 2  # of a score; bars end at 2
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" font-family="sans-serif" font-size="13">',
        f'<rect width="{WIDTH}" height="{height}" fill="{PAPER}"/>',
        f'<text x="{LABELS + unit:.0f}" y="20" text-anchor="middle" fill="{INK}">aim</text>',
    ]
    for number, figure in enumerate(found):
        y = TOP + number * LINE
        width = unit * min(2, figure.score(figure.worst))
        color = MET if figure.met else MISSED
        parts += [
            f'<text x="{LABELS - 10}" y="{y + 5}" text-anchor="end" fill="{INK}">{escape(figure.aim.what)}</text>',
            f'<rect x="{LABELS}" y="{y - 8}" width="{width:.1f}" height="17" rx="2" fill="{color}"/>',
            f'<text x="{LABELS + width + 7:.1f}" y="{y + 5}" fill="{INK}">{short(statistics.median(figure.worst))}</text>',
        ]
    x = LABELS + unit
    parts.append(f'<line x1="{x:.0f}" y1="28" x2="{x:.0f}" y2="{height - 8}" stroke="{INK}" stroke-dasharray="4 3"/>')
    return "\n".join([*parts, "</svg>", ""])


def short(value: float) -> str:
    """Three digits that count."""
    return f"{float(f'{value:.3g}'):g}"


def row(figure: Figure) -> str:
    aim, last = figure.aim, figure.runs[0]

    def median(values: list[float]) -> str:
        text = short(statistics.median(values))
        return text if figure.score(values) >= 1 else f"**{text}**"

    medians = " · ".join(map(median, figure.measured))
    ranges = " · ".join(f"{short(min(values))}–{short(max(values))}" for values in figure.measured)
    runs = f"{len(figure.runs)} runs: {ranges}" if len(figure.runs) > 1 else "1 run"
    processor = str(last["machine"]).split(", ")[-1].replace("(R)", "").removesuffix(" Processor")
    return (
        f"| {aim.what} | {medians} {aim.unit} | {'≤' if aim.less else '≥'} {aim.aim:g} | {runs} "
        f"| {processor}, {last['date']}, {last['commit']} |"
    )


def aims(found: list[Figure], missing: list[Aim]) -> str:
    """The generated part of the page."""
    text = [
        BEGIN,
        "![Each figure beside its aim](performance.svg)",
        "",
        "| | median; missed aims in bold | aim | range | processor, date, commit |",
        "|---|---|---|---|---|",
        *map(row, found),
    ]
    if missing:
        text += [
            "",
            "Not measured: " + "; ".join(f"{aim.what} ({aim.unit})" for aim in missing) + ".",
        ]
    return "\n".join([*text, "", END])


def write() -> None:
    """Writes the picture and the generated part of the page."""
    found, missing = figures()
    PICTURE.write_text(picture(found))
    before, rest = PAGE.read_text().split(BEGIN)
    PAGE.write_text(before + aims(found, missing) + rest.split(END)[1])
    print(f"{len(found)} figures in {PAGE.relative_to(ROOT)}, {sum(not f.met for f in found)} aims missed")
