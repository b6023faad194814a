"""Measures a server's HTTP endpoint: see bench/http."""

import collections
import contextlib
import http.server
import json
import os
import random
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

with contextlib.suppress(ImportError):  # which files over HTTP do without
    import numpy as np
    import safetensors.torch
    import torch

    import tensorhold

COMMAND = os.environ["TENSORHOLD"]
VERSIONS = int(os.environ.get("VERSIONS", "12"))  # that are followed in each way
WARM = min(2, VERSIONS // 3)  # the first of them, which do not count
STEPS = 10  # between two versions
KEPT = 3  # of the latest versions
ROUNDS = 7  # of downloads
SIDE = 2048  # of the matrices that are trained: 8 MiB of bf16

NGINX = """
daemon off; worker_processes auto; pid {0}/nginx.pid; error_log {0}/nginx.log;
events {{}}
http {{
  access_log off; sendfile on; tcp_nopush on; client_body_temp_path {0}; proxy_temp_path {0};
  fastcgi_temp_path {0}; uwsgi_temp_path {0}; scgi_temp_path {0};
  server {{ listen {1}; root {0}; }}
}}
"""


def free_address():
    with socket.socket() as one:
        one.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{one.getsockname()[1]}"


class Run(contextlib.ExitStack):
    """A folder and processes, which all end with it."""

    def __init__(self):
        super().__init__()
        self.folder = Path(tempfile.mkdtemp(prefix="tensorhold-bench-"))
        self.folder.chmod(0o755)  # nginx reads it as another user
        self.callback(shutil.rmtree, self.folder)

    def start(self, *command):
        with (self.folder / "log").open("ab") as log:
            process = subprocess.Popen([str(one) for one in command], stdout=log, stderr=log)
        self.callback(process.wait)
        self.callback(process.terminate)
        return process

    def server(self, budget):
        self.address, self.http = free_address(), free_address()
        process = self.start(
            COMMAND, "server", "--data-dir", self.folder / "data", "--listen", self.address,
            "--raft.listen", free_address(), "--http.listen", self.http, "--memory.budget", f"{budget}MiB",
        )  # fmt: skip
        while b" serves on " not in (self.folder / "log").read_bytes():
            if process.poll() is not None:
                sys.exit((self.folder / "log").read_text())
            time.sleep(0.1)
        return process

    def command(self, *arguments):
        command = [COMMAND, *arguments, "--servers", self.address]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def write_model(file, mib):
    """Tensors of 16 MiB with random finite values."""
    size, count = 16 << 20, max(1, mib // 16)
    names = {
        f"layers.{i:03}.weight": {"dtype": "F32", "shape": [2048, 2048], "data_offsets": [i * size, (i + 1) * size]}
        for i in range(count)
    }
    header = json.dumps(names).encode()
    header += b" " * (-len(header) % 8)
    exponents = bytes(value & 0x80 | 0x3D for value in range(256))
    with file.open("wb") as out:
        out.write(len(header).to_bytes(8, "little") + header)
        for i in range(count):
            values = bytearray(random.Random(i).randbytes(size))
            values[3::4] = values[3::4].translate(exponents)
            out.write(values)


def processor_seconds(process):
    """Of a process and its children."""
    fields = Path(f"/proc/{process}/stat").read_text().rsplit(")", 1)[1].split()
    children = Path(f"/proc/{process}/task/{process}/children").read_text().split()
    own = (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
    return own + sum(processor_seconds(int(child)) for child in children)


def download(url):
    """Gigabytes, and seconds without those of a redirect."""
    form = "%{http_code} %{size_download} %{time_total} %{time_redirect}"
    command = ["curl", "-sSL", "-o", "/dev/null", "-w", form, url]
    code, size, total, before = subprocess.run(command, check=True, capture_output=True, text=True).stdout.split()
    assert code == "200", f"{url}: HTTP {code}"
    return float(size) / 1e9, float(total) - float(before)


def files(mib=1024):
    nginx = shutil.which("nginx", path=os.environ["PATH"] + ":/usr/sbin")
    if nginx is None:
        sys.exit("there is no nginx: apt-get install nginx-light")
    with Run() as run:
        write_model(run.folder / "model.safetensors", mib)
        server = run.server(2 * mib)
        run.command("load", str(run.folder / "model.safetensors"), "--name", "model")
        run.command("seal", "model", "one")
        address = free_address()
        (run.folder / "nginx.conf").write_text(NGINX.format(run.folder, address))
        peers = {
            "tensorhold": (server.pid, f"http://{run.http}/model/resolve/one/model.safetensors"),
            "nginx": (run.start(nginx, "-c", run.folder / "nginx.conf").pid, f"http://{address}/model.safetensors"),
        }
        for _ in range(8):  # until the JVM has compiled what is used
            download(peers["tensorhold"][1])
        download(peers["nginx"][1])
        rates, costs = {name: [] for name in peers}, {name: [] for name in peers}
        for _ in range(ROUNDS):
            for name, (process, url) in peers.items():
                before = processor_seconds(process)
                gigabytes, seconds = download(url)
                rates[name].append(gigabytes / seconds)
                costs[name].append((processor_seconds(process) - before) / gigabytes)
    result = {"bench": "http files", "mib": mib}
    for name in peers:
        result[f"{name}_gb_s"] = round(statistics.median(rates[name]), 2)
        result[f"{name}_cpu_s_gb"] = round(statistics.median(costs[name]), 3)
    ratio = statistics.median(rates["tensorhold"]) / statistics.median(rates["nginx"])
    print(json.dumps({**result, "ratio": round(ratio, 2)}))


class WholeReload:
    """Weights that an engine reads anew when it is told to."""

    def __init__(self, folder):
        self.file = Path(folder) / "model.safetensors"
        self.tensors = {"step": [0.0]}

    def update(self, _):
        self.tensors = safetensors.torch.load(self.file.read_bytes())


class Patches:
    """Weights that an engine has in memory, and applies vLLM's patches to."""

    def __init__(self, folder):
        self.folder, self.number = Path(folder), 0
        self.tensors = safetensors.torch.load((self.folder / "checkpoint/model.safetensors").read_bytes())

    def update(self, number):
        while self.number < number:
            self.number += 1
            with safetensors.safe_open(self.folder / f"patch-{self.number:012}.safetensors", "pt") as patch:
                groups = {}
                for one in json.loads(patch.metadata()["patches"]):
                    group = one["group"]
                    if group not in groups:
                        groups[group] = [patch.get_tensor(f"{group}.{part}") for part in ("indices", "values")]
                    places, values = groups[group]
                    count = one["count"]
                    self.tensors[one["name"]].view(-1)[places[:count].long()] = values[:count]
                    groups[group] = [places[count:], values[count:]]


def engine(port, kind, folder):
    """Stands for an inference engine: it answers with the step that its weights are of."""
    weights = {"whole": WholeReload, "patches": Patches}[kind](folder)

    class Requests(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            if self.path.startswith("/update/"):
                weights.update(int(self.path.rpartition("/")[2] or 0))
            self.send_response(200)
            self.end_headers()
            self.wfile.write(str(float(weights.tensors["step"][0])).encode())

        def log_message(self, *_):
            pass

    http.server.ThreadingHTTPServer(("127.0.0.1", int(port)), Requests).serve_forever()


class Trainer:
    """Trains a model with AdamW at a rate of 1e-6, and seals its weights in bf16 every so many steps."""

    def __init__(self, run, mib):
        self.run, self.made = run, 0
        self.random = torch.Generator().manual_seed(1)
        names = [f"layers.{i}.weight" for i in range(max(1, mib // 8))]
        self.weights = {name: torch.empty(SIDE, SIDE).normal_(0, 0.02, generator=self.random) for name in names}
        self.momentum = torch.zeros(SIDE, SIDE), torch.zeros(SIDE, SIDE)
        self.bits = {name: np.empty((SIDE, SIDE), np.uint16) for name in names}
        self.client = run.enter_context(tensorhold.connect(run.address, deadline=120))
        tensors = {name: tensorhold.Tensor([SIDE, SIDE], dtype="bf16") for name in names}
        self.client.create_model("model", {**tensors, "step": tensorhold.Tensor([1])})

    def seal(self):
        """Makes steps of AdamW, and seals the weights that they leave.

        All layers get the same gradients, so they share their moments and their updates.
        """
        first, second = self.momentum
        updates, decay = torch.zeros(SIDE, SIDE), 1 - 1e-6 * 0.01
        for _ in range(STEPS):
            gradient = torch.empty(SIDE, SIDE).normal_(generator=self.random)
            first.lerp_(gradient, 1 - 0.9)
            second.lerp_(gradient.square(), 1 - 0.999)
            self.made += 1
            mean, variance = first / (1 - 0.9**self.made), second / (1 - 0.999**self.made)
            updates.mul_(decay).add_(mean / (variance.sqrt() + 1e-8), alpha=1e-6)
        for weight in self.weights.values():
            weight.mul_(decay**STEPS).sub_(updates)
        for name, weight in self.weights.items():
            torch.from_numpy(self.bits[name].view(np.int16)).copy_(weight.to(torch.bfloat16).view(torch.int16))
        self.client.push("model", {**self.bits, "step": np.float32([self.made])})
        versions = self.client.versions("model")
        versions.seal(f"step-{self.made}")
        if self.made > KEPT * STEPS:
            versions.delete(f"step-{self.made - KEPT * STEPS}")

    def pulled(self):
        with urllib.request.urlopen(f"http://{self.run.http}/console/cluster") as answer:
            return sum(int(one["pulled_bytes"]) for one in json.load(answer)["servers"].values())


def answer(address):
    try:
        with urllib.request.urlopen(f"http://{address}/") as got:
            return float(got.read())
    except OSError:
        return -1.0  # it has not begun


def followed(trainer, kind, *files):
    """Seconds from the end of `seal` to the first answer with the new weights, and bytes that travelled for it."""
    run, address = trainer.run, free_address()
    folder = run.folder / kind
    folder.mkdir()
    tell = f"curl -sf http://{address}/update/$TENSORHOLD_NUMBER"
    watch = run.start(COMMAND, "watch", "model", files[0], folder, *files[1:], "--run", tell, "--servers", run.address)
    while not any(folder.rglob("model.safetensors")):
        time.sleep(0.1)
    serving = run.start(sys.executable, __file__, "engine", address.rpartition(":")[2], kind, folder)
    while answer(address) < 0:
        time.sleep(0.1)
    times, travelled = [], []
    for _ in range(VERSIONS):
        before = trainer.pulled()
        trainer.seal()
        begin = time.monotonic()
        while answer(address) < trainer.made:
            time.sleep(0.002)
        times.append(time.monotonic() - begin)
        travelled.append(trainer.pulled() - before)
    for process in watch, serving:  # or the other way would be charged with their work and their bytes
        process.terminate()
        process.wait()
    return {
        f"{kind}_s": round(statistics.median(times[WARM:]), 2),
        f"{kind}_travelled_mib": round(statistics.median(travelled[WARM:]) / (1 << 20), 1),
    }


def follow(mib=64):
    with Run() as run:
        run.server(max(1024, 3 * mib))
        trainer = Trainer(run, mib)
        trainer.seal()
        result = {"bench": "http follow", "model_mib": mib}
        result |= followed(trainer, "patches", "--deltas", "--for", "vllm")
        result |= followed(trainer, "whole", "--out")
    print(json.dumps(result))


def seconds(work, *arguments, **options):
    begin = time.monotonic()
    work(*arguments, **options)
    return time.monotonic() - begin


def copied(file, copy):
    shutil.copyfile(file, copy)
    with copy.open("rb") as one:
        os.fsync(one.fileno())


def pretrained(mib=256):
    os.environ["HF_HUB_DISABLE_PROGRESS_BARS"] = "1"
    with Run() as run:
        server = run.server(4 * mib)
        os.environ["HF_ENDPOINT"] = f"http://{run.http}"  # transformers looks at it once
        import transformers

        transformers.utils.logging.set_verbosity_error()
        layers = max(1, mib // 48)
        config = transformers.GPT2Config(vocab_size=16, n_positions=16, n_embd=1024, n_layer=layers, n_head=16)
        transformers.GPT2Model(config).save_pretrained(run.folder / "local")
        file = run.folder / "local/model.safetensors"
        config.n_embd = 16  # what any load takes: starting the command, and the catalog's entries
        transformers.GPT2Model(config).save_pretrained(run.folder / "tiny")
        times = collections.defaultdict(list)
        for i in range(ROUNDS + 2):  # two as a warm-up
            times["cp"].append(seconds(copied, file, run.folder / "copy"))
            before, of_commands = processor_seconds(server.pid), sum(os.times()[2:4])
            times["load"].append(seconds(run.command, "load", str(run.folder / "local"), "--name", f"model{i}"))
            times["load_server_cpu"].append(processor_seconds(server.pid) - before)
            times["load_command_cpu"].append(sum(os.times()[2:4]) - of_commands)
            times["load_tiny"].append(seconds(run.command, "load", str(run.folder / "tiny"), "--name", f"tiny{i}"))
            load = transformers.AutoModel.from_pretrained
            times["folder"].append(seconds(load, run.folder / "local"))
            cache = run.folder / f"cache{i}"
            times["store"].append(seconds(load, f"model{i}", cache_dir=cache))
            times["again"].append(seconds(load, f"model{i}", cache_dir=cache))
            shutil.rmtree(cache)
            times["transfer"].append(download(f"http://{run.http}/model{i}/resolve/main/model.safetensors")[1])
            run.command("rm", f"model{i}", f"tiny{i}")
        size = file.stat().st_size
    result = {"bench": "http pretrained", "mib": size >> 20}
    result |= {f"{name}_s": round(statistics.median(all_times[2:]), 2) for name, all_times in times.items()}
    print(json.dumps(result))


def peak_mib(process):
    lines = Path(f"/proc/{process}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM")) >> 10


def upload(mib=1024):
    os.environ |= {"HF_HUB_DISABLE_PROGRESS_BARS": "1", "HF_HUB_DISABLE_XET": "1"}
    import huggingface_hub

    with Run() as run:
        server = run.server(256)
        hub = huggingface_hub.HfApi(endpoint=f"http://{run.http}")
        file = run.folder / "model.safetensors"
        write_model(file, mib)
        idle = peak_mib(server.pid)
        times = {"cp": [], "hash": [], "send": [], "commit": []}
        for i in range(3):  # one as a warm-up
            name = hub.create_repo(f"bench/model{i}").repo_id
            times["cp"].append(seconds(copied, file, run.folder / "copy"))
            begin = time.monotonic()
            added = [huggingface_hub.CommitOperationAdd(file.name, file)]
            times["hash"].append(time.monotonic() - begin)
            times["send"].append(seconds(hub.preupload_lfs_files, name, added))
            times["commit"].append(seconds(hub.create_commit, name, added, commit_message="Upload"))
            hub.delete_repo(name)
        result = {"bench": "http upload", "mib": mib, "idle_mib": idle, "peak_mib": peak_mib(server.pid)}
    print(json.dumps(result | {f"{name}_s": round(statistics.mean(all_[1:]), 2) for name, all_ in times.items()}))


if __name__ == "__main__":
    what, *arguments = sys.argv[1:] or ["files"]
    if what == "engine":
        engine(*arguments)
    else:
        {"files": files, "follow": follow, "pretrained": pretrained, "upload": upload}[what](*map(int, arguments))
