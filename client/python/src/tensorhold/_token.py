"""The token that a client shows to a cluster with access control."""

from __future__ import annotations

import os
import re
import sys
import traceback
import warnings
from pathlib import Path

from tensorhold.errors import TensorholdError, error

_MADE = re.compile(r"tensorhold_[\w-]{43}")
"""A token as the cluster makes it, which somebody may have given as the name of a file."""
_TO_TEXT = ("yaml", "ruamel", "jsonpickle")


class Token:
    """A token, or a file with one, which is read again when it has changed.

    Args:
        text: the token; None: that in TENSORHOLD_TOKEN, or in the file that TENSORHOLD_TOKEN_FILE
            names; a path: a file. Empty: none.
    """

    def __init__(self, text: str | os.PathLike[str] | None) -> None:
        if text is None:
            text = os.environ.get("TENSORHOLD_TOKEN", "").strip()
            if not text and (file := os.environ.get("TENSORHOLD_TOKEN_FILE", "").strip()):
                text = Path(file)
        self.source = text
        """What another client with the same token is made of."""
        self._file = None if isinstance(text, str) else Path(text)
        self._changed = -1
        self._text = _checked(text, "the token") if isinstance(text, str) and text else ""
        self.header()

    def header(self) -> list[tuple[str, str]]:
        """The metadata of a call."""
        if self._file is not None:
            try:
                changed = self._file.stat().st_mtime_ns
                if changed != self._changed:
                    text = self._file.read_text("utf-8", "replace")
                    self._text, self._changed = _checked(text, f"what {self._file} holds"), changed
            except OSError as failure:
                if not self._text:
                    told = _MADE.sub("tensorhold_...", f"the token's file: {failure}")
                    raise error("REQUEST_INVALID", told) from None
            except TensorholdError:
                if not self._text:  # otherwise it is being replaced
                    raise
        return [("authorization", f"Bearer {self._text}")] if self._text else []

    def __repr__(self) -> str:
        return "<a token>" if self._text else "<no token>"


def for_pickle(source: str | os.PathLike[str] | None) -> str | os.PathLike[str] | None:
    """The `token` with which a pickled client connects, given that of the original.

    Workers on other hosts need the token itself. Files of `torch.save` are passed on to other
    people, as are the hyper-parameters that loggers write as text, and only the stack tells that
    one is being written.
    """
    if not isinstance(source, str):
        return source
    callers = {one.f_globals.get("__name__") for one, _ in traceback.walk_stack(sys._getframe())}
    if any(str(one).split(".")[0] in _TO_TEXT for one in callers):
        return None
    if source and "torch.serialization" in callers:
        if source.strip() == os.environ.get("TENSORHOLD_TOKEN", "").strip():
            return None
        warnings.warn(
            "torch.save writes a client's token, which anyone with the file can then use: give "
            "the token in TENSORHOLD_TOKEN or as the path of a file, or save a state_dict()",
            stacklevel=1,
        )
    return source


def _checked(text: str, what: str) -> str:
    token = text.strip()
    if not token or not token.isascii() or not token.isprintable() or " " in token:
        raise error(
            "REQUEST_INVALID",
            f"{what} is no token: value={len(token)} characters allowed=visible ASCII in one line",
        )
    return token
