"""Models of transformers as GGUF files that engines open; transformers' own reader is one."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import gguf
import pytest
import torch
from tokenizers import Regex, Tokenizer, decoders, models, pre_tokenizers, processors, trainers
from transformers import AutoModelForCausalLM, AutoTokenizer
from transformers.models.auto import CONFIG_MAPPING

from tensorhold.torch import pull_state_dict

pytestmark = pytest.mark.long

WORDS = (
    r"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?\p{L}+|\p{N}DIGITS| ?[^\s\p{L}\p{N}]+[\r\n]*"
    r"|\s*[\r\n]+|\s+(?!\S)|\s+"
)
TEXT = "It's 2026: engines open what the store exports."


def _tokenizer(digits: str) -> Tokenizer:
    """A byte-level BPE as Llama 3 and Qwen 2 have it, with two special tokens."""
    tokenizer = Tokenizer(models.BPE())
    split = pre_tokenizers.Split(Regex(WORDS.replace("DIGITS", digits)), "isolated")
    bytes_ = pre_tokenizers.ByteLevel(add_prefix_space=False, use_regex=False)
    tokenizer.pre_tokenizer = pre_tokenizers.Sequence([split, bytes_])
    tokenizer.decoder = decoders.ByteLevel()
    trainer = trainers.BpeTrainer(
        vocab_size=290, special_tokens=["<|begin|>", "<|end|>"], show_progress=False,
        initial_alphabet=pre_tokenizers.ByteLevel.alphabet(),
    )  # fmt: skip
    tokenizer.train_from_iterator([TEXT] * 3, trainer)
    tokenizer.post_processor = processors.TemplateProcessing(
        single="<|begin|> $A", special_tokens=[("<|begin|>", 0)]
    )
    return tokenizer


def _saved(folder: Path, kind: str, **options: Any) -> torch.nn.Module:
    """A small random model in a folder, with its tokenizer; norms and biases are random, too."""
    config = CONFIG_MAPPING[kind](
        vocab_size=300, hidden_size=64, num_hidden_layers=2, num_attention_heads=4,
        num_key_value_heads=2, intermediate_size=96, max_position_embeddings=128, bos_token_id=0,
        eos_token_id=1, pad_token_id=None, **options,
    )  # fmt: skip
    torch.manual_seed(3)
    model = AutoModelForCausalLM.from_config(config).eval()
    for one in model.parameters():
        torch.nn.init.normal_(one, std=0.2)
    model.save_pretrained(folder)
    _tokenizer("{1,3}" if kind == "llama" else "").save(str(folder / "tokenizer.json"))
    settings = '{"tokenizer_class": "PreTrainedTokenizerFast", "eos_token": "<|end|>"}'
    (folder / "tokenizer_config.json").write_text(settings)
    return model


def _logits(model: torch.nn.Module) -> torch.Tensor:
    with torch.no_grad():
        return model(torch.arange(2, 40)[None]).logits


@pytest.mark.parametrize(
    ("kind", "codec", "options"),
    [
        ("llama", "f32", {"rope_theta": 5e5}),
        ("llama", "q8_0", {}),
        ("qwen2", "f32", {"tie_word_embeddings": True}),
        ("qwen3", "bf16", {"head_dim": 128}),  # the only size that this reader takes
    ],
)
def test_engines_compute_the_logits_of_the_model(
    server, client, name, tmp_path, kind, codec, options
):
    model = _saved(tmp_path, kind, **options)
    server.command("load", str(tmp_path), "--name", name, "--codec", codec)
    server.command("export", name, str(tmp_path / "model.gguf"))
    pull_state_dict(client, name, model, strict=False)  # as the codec has rounded it
    opened = AutoModelForCausalLM.from_pretrained(tmp_path, gguf_file="model.gguf")
    assert torch.equal(_logits(opened), _logits(model))
    tokenizer = AutoTokenizer.from_pretrained(tmp_path, gguf_file="model.gguf")
    ids = Tokenizer.from_file(str(tmp_path / "tokenizer.json")).encode(TEXT).ids
    assert tokenizer(TEXT, add_special_tokens=False)["input_ids"] == ids[1:]


def test_what_engines_would_misread_keeps_its_own_names(server, name, tmp_path):
    _saved(tmp_path, "llama")
    config = tmp_path / "config.json"
    config.write_text(config.read_text().replace('"llama"', '"llama9"'))
    server.command("load", str(tmp_path), "--name", name)
    done = server.run(("export", name, str(tmp_path / "model.gguf")))
    assert done.returncode == 0
    assert "engines can't run this file" in done.stderr
    assert "llama9" in done.stderr
    written = {one.name for one in gguf.GGUFReader(tmp_path / "model.gguf").tensors}
    assert "model.embed_tokens.weight" in written


@pytest.mark.parametrize("tied", [False, True])
def test_the_output_matrix_is_left_out_only_if_it_is_the_embedding(server, name, tmp_path, tied):
    model = _saved(tmp_path, "llama", tie_word_embeddings=tied)
    (tmp_path / "model.safetensors").unlink()
    torch.save(model.state_dict(), tmp_path / "pytorch_model.bin")
    model.config.tie_word_embeddings = True
    model.config.save_pretrained(tmp_path)
    server.command("load", str(tmp_path), "--name", name)
    server.command("export", name, str(tmp_path / "model.gguf"))
    written = {one.name for one in gguf.GGUFReader(tmp_path / "model.gguf").tensors}
    assert ("output.weight" in written) != tied
    opened = AutoModelForCausalLM.from_pretrained(tmp_path, gguf_file="model.gguf")
    assert torch.equal(_logits(opened), _logits(model))


def test_quantized_vectors_are_written_as_f32(server, name, tmp_path):
    _saved(tmp_path, "qwen2")
    server.command("load", str(tmp_path), "--name", name, "--codec", "model.layers.*=q8_0")
    server.command("export", name, str(tmp_path / "model.gguf"))
    tensors = gguf.GGUFReader(tmp_path / "model.gguf").tensors
    kinds = {(len(one.shape), one.tensor_type.name) for one in tensors if "blk" in one.name}
    assert kinds == {(1, "F32"), (2, "Q8_0")}


def test_biases_that_transformers_would_not_read_are_named(server, name, tmp_path):
    _saved(tmp_path, "llama", attention_bias=True)
    server.command("load", str(tmp_path), "--name", name)
    assert "attention_bias" in server.run(("export", name, str(tmp_path / "model.gguf"))).stderr
