"""Integration with PyTorch: state dicts, a remote optimizer, embeddings, DiLoCo, checkpoints.

from tensorhold.torch import RemoteOptimizer, pull_state_dict, push_state_dict
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

try:
    import torch as _torch  # noqa: F401
except ModuleNotFoundError as missing:
    if missing.name != "torch":
        raise
    raise ModuleNotFoundError(
        "tensorhold.torch needs PyTorch: pip install torch, or install the client with its extra "
        '[torch], as in pip install "./client/python[torch]"',
        name="torch",
    ) from None

from tensorhold.torch.diloco import DiLoCo
from tensorhold.torch.embedding import RemoteEmbedding, RemoteEmbeddingBag
from tensorhold.torch.following import follow
from tensorhold.torch.launching import launch
from tensorhold.torch.optimizer import RemoteOptimizer
from tensorhold.torch.prefetching import prefetched
from tensorhold.torch.resuming import resume_schedule
from tensorhold.torch.state import create_from_module, pull_state_dict, push_state_dict

if TYPE_CHECKING:
    from tensorhold.torch.checkpoint import StoreReader, StoreWriter, delete_checkpoint

__all__ = [
    "DiLoCo",
    "RemoteEmbedding",
    "RemoteEmbeddingBag",
    "RemoteOptimizer",
    "StoreReader",
    "StoreWriter",
    "create_from_module",
    "delete_checkpoint",
    "follow",
    "launch",
    "prefetched",
    "pull_state_dict",
    "push_state_dict",
    "resume_schedule",
]


def _of_checkpoint(name: str) -> Any:
    """Names of `checkpoint`: torch.distributed.checkpoint takes longer to import than the rest."""
    if name in ("StoreReader", "StoreWriter", "delete_checkpoint"):
        from tensorhold.torch import checkpoint

        return getattr(checkpoint, name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


if not TYPE_CHECKING:  # type checkers would take any name for one of this module
    __getattr__ = _of_checkpoint
