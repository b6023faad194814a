"""The store as the endpoint of Hugging Face's libraries, which know nothing of it."""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from transformers import BertConfig, BertModel

from tensorhold.torch import pull_state_dict

pytestmark = pytest.mark.long

# A process of its own, since the libraries read the endpoint when they are imported.
PROGRAM = """
import hashlib, sys
from huggingface_hub import snapshot_download
from huggingface_hub.errors import RevisionNotFoundError
from transformers import AutoModel, AutoModelForCausalLM, AutoTokenizer

def show(model):
    hash = hashlib.sha256()
    for _, value in sorted(model.state_dict().items()):
        hash.update(value.float().numpy().tobytes())
    print(hash.hexdigest())

bert, llama, folder = sys.argv[1:]
for revision in ("one", "two"):
    show(AutoModel.from_pretrained(bert, revision=revision))
print(AutoTokenizer.from_pretrained(bert, revision="one")("tensor hold")["input_ids"])
copy = snapshot_download(bert, revision="two")
print(copy == snapshot_download(bert, revision="two"))
try:
    snapshot_download(bert, revision="three")
except RevisionNotFoundError:
    print("no such revision")
show(AutoModel.from_pretrained(bert))
show(AutoModelForCausalLM.from_pretrained(llama, gguf_file="model.gguf"))
show(AutoModelForCausalLM.from_pretrained(folder, gguf_file="small.gguf"))
"""

# As it would be written for the Hub. The embeddings, 12 MiB, go by git-lfs and are frozen.
UPLOADS = """
import hashlib, sys, torch
from huggingface_hub import HfApi, snapshot_download
from transformers import AutoModelForSequenceClassification as Model
from transformers import BertConfig, Trainer, TrainingArguments

def show(model):
    state = sorted(model.state_dict().items())
    print("is", hashlib.sha256(b"".join(value.numpy().tobytes() for _, value in state)).hexdigest())

config = BertConfig(vocab_size=100_000, hidden_size=32, num_hidden_layers=1, num_attention_heads=2,
                    intermediate_size=32)
first = Model.from_config(config)
first.push_to_hub("pushed-base", commit_message="Untrained")
show(first)
net = Model.from_pretrained("pushed-base")
net.bert.embeddings.requires_grad_(False)
data = [{"input_ids": torch.tensor([i, 2 * i]), "labels": i % 2} for i in range(20)]
arguments = TrainingArguments(sys.argv[1], max_steps=10, save_steps=10,
                              push_to_hub=True, hub_model_id="team/pushed",
                              disable_tqdm=True, report_to="none", use_cpu=True)
trainer = Trainer(net, arguments, train_dataset=data)
trainer.push_to_hub("Untrained")
trainer.train()
trainer.push_to_hub("Trained")
show(net)
show(Model.from_pretrained("team/pushed"))
api = HfApi()
commits = api.list_repo_commits("team/pushed")
print("is", [commit.title for commit in commits])
show(Model.from_pretrained("team/pushed", revision=commits[-1].commit_id))
for name in ("pushed-base", "team/pushed"):
    snapshot_download(name)
    checked = api.verify_repo_checksums(name)
    print("is", checked.checked_count > 2, checked.mismatches, checked.missing_paths)
"""


def _hash(model: torch.nn.Module) -> str:
    state = sorted(model.state_dict().items())
    return hashlib.sha256(b"".join(value.numpy().tobytes() for _, value in state)).hexdigest()


def _run(program: str, server, folder: Path, *arguments: str) -> list[str]:
    """The lines that a program prints whose Hub is the server."""
    done = subprocess.run(
        [sys.executable, "-c", program, *arguments],
        env={
            **os.environ,
            "HF_ENDPOINT": f"http://{server.http_address}",
            "HF_HOME": str(folder / "home"),
            "HF_HUB_DISABLE_PROGRESS_BARS": "1",
            "HF_HUB_DISABLE_TELEMETRY": "1",
            "HF_HUB_DISABLE_XET": "1",
        },
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr[-3000:]
    return done.stdout.splitlines()


def _write_gguf(file: Path) -> None:
    """A llama of one small layer, its matrices in Q8_0."""
    gguf = pytest.importorskip("gguf")
    writer = gguf.GGUFWriter(file, "llama")
    writer.add_block_count(1)
    writer.add_context_length(32)
    writer.add_embedding_length(64)
    writer.add_feed_forward_length(96)
    writer.add_head_count(2)
    writer.add_head_count_kv(2)
    writer.add_layer_norm_rms_eps(1e-5)
    writer.add_rope_dimension_count(32)
    writer.add_vocab_size(40)
    random = np.random.default_rng(2)
    shapes = {"token_embd": (40, 64), "output": (40, 64), "output_norm": (64,)}
    shapes |= {f"blk.0.attn_{one}": (64, 64) for one in ("q", "k", "v", "output")}
    shapes |= {"blk.0.ffn_gate": (96, 64), "blk.0.ffn_up": (96, 64), "blk.0.ffn_down": (64, 96)}
    shapes |= {"blk.0.attn_norm": (64,), "blk.0.ffn_norm": (64,)}
    for name, shape in shapes.items():
        values = random.normal(size=shape).astype(np.float32)
        kind = gguf.GGMLQuantizationType.Q8_0 if len(shape) == 2 else None
        stored = values if kind is None else gguf.quants.quantize(values, kind)
        writer.add_tensor(f"{name}.weight", stored, raw_dtype=kind)
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


def test_from_pretrained_takes_versions_and_files_of_gguf(server, client, name, tmp_path):
    config = BertConfig(
        vocab_size=50, hidden_size=32, num_hidden_layers=2, num_attention_heads=2,
        intermediate_size=64,
    )  # fmt: skip
    local = BertModel(config)
    local.save_pretrained(tmp_path / "bert")
    words = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", "tensor", "hold"]
    (tmp_path / "bert" / "vocab.txt").write_text("\n".join(words))
    (tmp_path / "bert" / "tokenizer_config.json").write_text('{"tokenizer_class": "BertTokenizer"}')
    server.command("load", str(tmp_path / "bert"), "--name", name)
    client.versions(name).seal("one")
    bias = "pooler.dense.bias"
    client.push(name, {bias: np.full(32, 3, np.float32)})
    client.versions(name).seal("two")
    client.versions(name).tag("one", "main")

    _write_gguf(tmp_path / "small.gguf")
    server.command("load", str(tmp_path / "small.gguf"), "--name", f"{name}-gguf")

    one, two, tokens, same, missing, main, stored, file = _run(
        PROGRAM, server, tmp_path, name, f"{name}-gguf", str(tmp_path)
    )
    assert one == main == _hash(local)
    torch.nn.init.constant_(local.pooler.dense.bias, 3)
    assert two == _hash(local)
    assert (tokens, same, missing) == ("[2, 5, 6, 3]", "True", "no such revision")
    assert stored == file


def test_trainer_pushes_to_the_store(server, client, tmp_path):
    lines = _run(UPLOADS, server, tmp_path, str(tmp_path / "out"))
    said = [line.removeprefix("is ") for line in lines if line.startswith("is ")]
    untrained, trained, fetched, titles, oldest, *verified = said
    assert fetched == trained != untrained
    assert oldest == untrained
    assert titles == str(["Trained", "Training in progress, step 10", "Untrained"])
    assert verified == ["True [] []"] * 2

    # The client reads all commits through one handle, and copies follow them.
    versions = client.versions("team/pushed")
    saved = pull_state_dict(client, "pushed-base")
    last = load_file(tmp_path / "out/model.safetensors")
    pulled = pull_state_dict(client, "team/pushed", version="commit-1")
    torch.testing.assert_close(pulled, saved, rtol=0, atol=0)
    copy = versions.copy("commit-1")
    copy.update("main")
    assert np.array_equal(copy["classifier.weight"], last["classifier.weight"].numpy())
    fork = versions.fork("commit-2", "team/pushed-fork")
    assert np.array_equal(client.pull(fork)["classifier.weight"], last["classifier.weight"])
    copy.update("commit-1")
    versions.delete("commit-1")
    copy.update("main")
    assert np.array_equal(copy["classifier.weight"], last["classifier.weight"].numpy())
