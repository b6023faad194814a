"""Which handlers count as the end of a crash."""

from __future__ import annotations

import asyncio
import contextlib
import textwrap

import pytest

from tensorhold._unwinding import unwinding

GOES_UP = [
    "try: fail()\nfinally: close()",
    "try: fail()\nfinally:\n  for _ in 'ab':\n    if fail: close()",
    "try: fail()\nfinally:\n  close()\n  try: fail()\n  except KeyError: pass",
    "try: fail()\nexcept KeyError:\n  close()\n  raise",
    "try: fail()\nexcept KeyError as why:\n  close()\n  raise KeyError from why",
    "try: fail()\nexcept ValueError: pass\nfinally: close()",
    "with contextlib.ExitStack() as stack:\n  stack.callback(close)\n  fail()",
    "async with contextlib.AsyncExitStack() as stack:\n  stack.callback(close)\n  fail()",
    "try: fail()\nfinally:\n  await asyncio.sleep(0)\n  close()\n  await asyncio.sleep(0)",
    "try: fail()\nfinally:\n  try: fail()\n  except KeyError: close()",
    "try: fail()\nexcept KeyError:\n  try: fail()\n  except KeyError as why: close()\n  raise",
    "def save():\n  try: fail()\n  except KeyError: close()\ntry: fail()\nfinally: save()",
]
ENDS = [
    "try: fail()\nexcept KeyError:\n  try: fail()\n  except KeyError: close()",
    "try:\n  try: fail()\n  except KeyError: fail()\nexcept KeyError: close()\nraise KeyError",
    "def save():\n  try: fail()\n  except KeyError: close()\ntry: fail()\nexcept KeyError: save()",
    "try: pass\nfinally: close()",
    "try: fail()\nexcept KeyError: close()",
    "try: fail()\nexcept KeyError: pass\nfinally: close()",
    "try: fail()\nexcept KeyError:\n  close()\n  return",
    "try: fail()\nexcept KeyError:\n  close()\n  if not fail: raise",
    "while True:\n  try: fail()\n  except KeyError:\n    close()\n    break",
    "try: raise SystemExit(0)\nfinally: close()",
]


@pytest.mark.parametrize("program", GOES_UP + ENDS)
def test_only_a_handler_that_raises_is_unwinding(program):
    found = set()
    names = {"contextlib": contextlib, "asyncio": asyncio}
    names |= {"fail": lambda: {}[0], "close": lambda: found.add(unwinding())}
    exec(f"async def run():\n{textwrap.indent(program, '  ')}", names)
    with contextlib.suppress(KeyError, SystemExit, StopIteration):
        steps = names["run"]()
        while steps.send(None) is None:
            pass
    assert found == {program in GOES_UP}


@pytest.mark.parametrize("raised", [MemoryError, StopIteration])
def test_a_handler_that_may_raise_is_told_that_the_rank_has_finished(client, name, caplog, raised):
    client.create_model(name, {"w": [1]}, optimizer="sgd", consistency="bsp", workers=2)
    worker = client.join(name, 1)
    with contextlib.suppress(MemoryError):
        try:
            raise raised
        except Exception as why:
            worker.close()
            if not isinstance(why, StopIteration):
                raise
    assert ("counts as finished" in caplog.text) == (raised is MemoryError)
