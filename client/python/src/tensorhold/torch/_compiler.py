"""Keeps `torch.compile` out of the client."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, TypeVar

import torch

F = TypeVar("F", bound=Callable[..., Any])


def not_compiled(function: F) -> F:
    """Has `torch.compile` call a function as it is, since a compiled graph can't ask servers.

    As `torch.compiler.disable`, but it does not import the compiler, which takes seconds.
    """
    dynamo: Any = torch._C._dynamo.eval_frame
    if hasattr(dynamo, "set_code_exec_strategy"):  # since PyTorch 2.7
        skip = dynamo._FrameAction.SKIP
        dynamo.set_code_exec_strategy(function.__code__, dynamo._FrameExecStrategy(skip, skip))
    function._torchdynamo_disable = True  # type: ignore[attr-defined]
    function._torchdynamo_disable_msg = "it calls servers"  # type: ignore[attr-defined]
    return function


def in_compiled_autograd() -> bool:
    """Whether compiled autograd runs the present backward pass."""
    module = sys.modules.get("torch._dynamo.compiled_autograd")
    return bool(getattr(module, "in_compiled_autograd_region", False))
