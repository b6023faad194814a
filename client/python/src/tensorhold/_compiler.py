"""Keeps `torch.compile` out of the client, without importing PyTorch."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from typing import Any, TypeVar

F = TypeVar("F", bound=Callable[..., Any])


def not_compiled(function: F) -> F:
    """Has `torch.compile` call a function as it is, since a compiled graph can't ask servers.

    As `torch.compiler.disable`, but it does not import the compiler, which takes seconds. It takes
    effect once PyTorch is imported.
    """
    dynamo = getattr(getattr(sys.modules.get("torch._C"), "_dynamo", None), "eval_frame", None)
    if dynamo is not None and hasattr(dynamo, "set_code_exec_strategy"):  # since PyTorch 2.7
        skip = dynamo._FrameAction.SKIP
        dynamo.set_code_exec_strategy(function.__code__, dynamo._FrameExecStrategy(skip, skip))
    function._torchdynamo_disable = True  # type: ignore[attr-defined]
    function._torchdynamo_disable_msg = "it calls servers"  # type: ignore[attr-defined]
    return function


def methods_not_compiled(*classes: type) -> None:
    """The same for all methods that classes define. Their properties can still be in a graph."""
    for owner in classes:
        for member in vars(owner).values():
            if inspect.isfunction(member):
                not_compiled(inspect.unwrap(member))  # a wrapper's code is other functions', too
