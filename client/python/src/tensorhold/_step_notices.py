"""Warnings about gradients of a step that count otherwise than the program expects."""

from __future__ import annotations

import warnings
from collections import Counter
from collections.abc import Iterable

from tensorhold._blocks import Message
from tensorhold._model import Model
from tensorhold._push import Push
from tensorhold._waits import logger
from tensorhold.v1 import data_pb2


class StepNotices:
    """The warnings of one attempt at a step."""

    def __init__(self, model: Model, number: int) -> None:
        self._model, self._number = model, number
        self.given: set[str] = set()
        """Names under which the step was given gradients, with whichever bucket."""
        self.encoded: Counter[int] = Counter()
        """By id of a parameter whose gradient the step sends, the number that it was given."""
        self._told_partial = False

    def dropped(self, replaced: bool) -> None:
        """Warns once of gradients that do not count, although all shards have acknowledged.

        Args:
            replaced: whether the worker had made a step of this number before.
        """
        model, given, encoded = self._model, self.given, self.encoded
        self.given, self.encoded = set(), Counter()
        unsent = sorted(one for one in given if one not in model or model[one].id not in encoded)
        repeated = sorted(model.by_id(one).name for one, count in encoded.items() if count > 1)
        if replaced and (given or encoded):
            what = "was replaced by another step, whose gradients count: finish it before the next"
        elif unsent:
            names = ", ".join(unsent)
            what = f"had gradients of {names} in no unsent bucket of theirs: they are dropped"
        elif repeated:
            what = f"had several gradients of {', '.join(repeated)}: only the first counts"
        else:
            return
        warnings.warn(f'a step of model "{model.name}" {what}', stacklevel=1)

    def missed(self, pushes: Iterable[Push], messages: Iterable[Message]) -> None:
        """Names the tensors in messages to shards that had made the step without some of them."""
        missed = {
            (push.shard, push.header.part)
            for push in pushes
            if isinstance(push.answer, data_pb2.PushResponse) and push.answer.missed
        }
        if missed:
            blocks = (one.blocks for one in messages if (one.shard, one.part) in missed)
            names = sorted({part.parameter.name for parts in blocks for part in parts})
            logger.warning(
                'tensors of model "%s" miss step %d: shards had made it without them, in an '
                "earlier attempt or job. They are among %s",
                self._model.name, self._number, ", ".join(names[:10]) + ", …" * (len(names) > 10),
            )  # fmt: skip

    def partial(self, fate: str) -> None:
        """Tells once that the servers may have applied some of its messages."""
        if not self._told_partial:
            self._told_partial = True
            logger.warning(
                'step %d of model "%s" was %s, and parts of it may be applied. The next '
                "step only adds what is missing: give it the same batch",
                self._number, self._model.name, fate,
            )  # fmt: skip

    def overflown(self) -> None:
        """Of a step that is given up before NONFINITE has told the program."""
        logger.warning(
            'step %d of model "%s" was given up, and its norm is NaN or infinite: other ranks '
            "leave that batch out, so go on with the next one, and don't repeat it",
            self._number, self._model.name,
        )  # fmt: skip

    def made_before_load(self) -> None:
        """Of the first step after a state was loaded, which some blocks took for a duplicate."""
        logger.warning(
            'blocks of model "%s" may have left out step %d: an earlier attempt had made it '
            "there, and a state was loaded since. To have it in all, load module and state "
            "again",
            self._model.name, self._number,
        )  # fmt: skip

    def made_before_withdrawal(self) -> None:
        """Of a step that was withdrawn, and whose repetition some blocks took for a duplicate."""
        logger.warning(
            'step %d of model "%s" may have gradients of its earlier attempt, in parts that '
            "were made before that was withdrawn",
            self._number, self._model.name,
        )  # fmt: skip
