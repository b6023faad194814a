"""Objects of the program that nobody has passed to the client."""

from __future__ import annotations

import gc
from functools import partial
from itertools import chain, compress, starmap
from typing import Any


def instances(kind: type) -> list[Any]:
    """Those that the garbage collector knows; this looks at every object of the process.

    Its list has the tuples that other threads are building, and CPython raises a SystemError there
    if such a tuple has a second reference. So that list is made, filtered and emptied by lazy
    built-ins within one call, during which no other thread runs.
    """
    objects: list[Any] = []
    is_of_kind = partial(type.__subclasscheck__, kind)
    fill = map(objects.extend, starmap(gc.get_objects, [()]))
    found = compress(objects, map(is_of_kind, map(type, objects)))
    return list(chain(fill, found, starmap(objects.clear, [()])))[1:-1]
