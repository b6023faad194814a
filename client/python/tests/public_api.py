"""Lists what users of the Python client can depend on: public names with their signatures.

    python tests/public_api.py          prints the entries
    python tests/public_api.py --add    adds new ones to compat/public-api.txt

The sources are parsed, not imported, so neither the generated stubs nor PyTorch are needed.
"""

import ast
import functools
import sys
from collections.abc import Iterator
from pathlib import Path

HERE = Path(__file__).resolve().parent
PACKAGE = HERE.parent / "src" / "tensorhold"
LISTING = HERE.parents[2] / "compat" / "public-api.txt"

Function = (ast.FunctionDef, ast.AsyncFunctionDef)
Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef


class Api:
    """The modules of a package by name, each as a syntax tree."""

    def __init__(self, package: Path) -> None:
        self.modules: dict[str, ast.Module] = {}
        for path in package.rglob("*.py"):
            parts = path.relative_to(package.parent).with_suffix("").parts
            name = ".".join(parts[:-1] if parts[-1] == "__init__" else parts)
            self.modules[name] = ast.parse(path.read_text())

    def entries(self) -> set[str]:
        return {f"python {entry}" for entry in self._entries()}

    def _entries(self) -> Iterator[str]:
        for module, tree in self.modules.items():
            if hidden(module):
                continue
            for node in tree.body:
                if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "__all__":
                    for name in ast.literal_eval(node.value):
                        yield f"{module}.__all__: {name}"
                        home, definition = self.find(module, name)
                        if definition is not None and hidden(home):
                            yield from self.describe(home, f"{module}.{name}", definition)
                elif isinstance(node, Definition) and not node.name.startswith("_"):
                    yield from self.describe(module, f"{module}.{node.name}", node)

    def find(self, module: str, name: str) -> tuple[str, Definition | None]:
        """The definition of a name of a module, which may import it from another."""
        for node in self.modules[module].body:
            if isinstance(node, Definition) and node.name == name:
                return module, node
            if isinstance(node, ast.ImportFrom) and node.module in self.modules:
                for alias in node.names:
                    if (alias.asname or alias.name) == name and node.module != module:
                        return self.find(node.module, alias.name)
        return module, None

    def describe(self, module: str, name: str, node: Definition) -> Iterator[str]:
        if isinstance(node, Function):
            yield f"{keyword(node)}def {name}{signature(node)}"
        else:
            yield f"class {name}({', '.join(map(ast.unparse, node.bases))})"
            yield from self.members(module, name, node)

    def members(self, module: str, name: str, node: ast.ClassDef) -> Iterator[str]:
        """Members of a class, with those that it inherits from private classes."""
        for member in node.body:
            if isinstance(member, Function):
                if member.name in ("__init__", "__call__") or not member.name.startswith("_"):
                    marks = "".join(f"@{ast.unparse(d)} " for d in member.decorator_list)
                    marks = marks.replace("@not_compiled ", "")  # it returns the same function
                    marks = marks.replace("@closes ", "")  # and this one of the same signature
                    marks = marks.replace("@notes_unwinding ", "")  # so does this
                    yield f"{name}: {marks}{keyword(member)}{member.name}{signature(member)}"
            elif isinstance(member, ast.AnnAssign | ast.Assign):
                text = ast.unparse(member)
                if not text.startswith("_"):
                    yield f"{name}: {text}"
        for base in node.bases:
            home, parent = self.find(module, ast.unparse(base).split("[")[0])
            if isinstance(parent, ast.ClassDef) and (parent.name.startswith("_") or hidden(home)):
                yield from self.members(home, name, parent)


def hidden(module: str) -> bool:
    return any(part.startswith("_") or part == "v1" for part in module.split("."))


def keyword(node: ast.FunctionDef | ast.AsyncFunctionDef) -> str:
    return "async " if isinstance(node, ast.AsyncFunctionDef) else ""


def signature(node: ast.FunctionDef | ast.AsyncFunctionDef) -> str:
    returned = f" -> {ast.unparse(node.returns)}" if node.returns else ""
    return f"({ast.unparse(node.args)}){returned}"


@functools.cache
def split(entry: str) -> tuple[str, ast.FunctionDef | None]:
    """An entry as the text before its signature, and that; a decorator may have parentheses too."""
    at = entry.find("(")
    while at >= 0:
        try:
            return entry[:at], ast.parse(f"def _{entry[at:]}: ...").body[0]  # type: ignore[return-value]
        except SyntaxError:
            at = entry.find("(", at + 1)
    return entry, None


def arguments(function: ast.FunctionDef) -> tuple[dict[str, tuple[set[str], str]], int, set[str]]:
    """Arguments by name with their types and default; how many go by position; * and **."""
    its = function.args
    placed = [*its.posonlyargs, *its.args]
    defaults = [None] * (len(placed) - len(its.defaults)) + its.defaults + its.kw_defaults
    found = {
        one.arg: (
            set(ast.unparse(one.annotation).split(" | ")) if one.annotation else set(),
            ast.unparse(default) if default else "",
        )
        for one, default in zip([*placed, *its.kwonlyargs], defaults, strict=True)
    }
    return found, len(placed), {ast.unparse(one) for one in (its.vararg, its.kwarg) if one}


def takes(types: set[str], given: str) -> bool:
    """Whether an argument of some types takes one; a parameter of PyTorch is a tensor."""
    return given in types or given.replace("torch.nn.Parameter", "torch.Tensor") in types


def extends(new: str, old: str) -> bool:
    """Whether a function takes every call that the old one took."""
    (name, now), (old_name, then) = split(new), split(old)
    if name != old_name or now is None or then is None:
        return False
    (has, placed, rest), (had, were_placed, had_rest) = arguments(now), arguments(then)
    returned, was_returned = (ast.unparse(one.returns or ast.Pass()) for one in (now, then))
    narrowed = was_returned.startswith("_") and {returned} == has.get("self", (None,))[0]
    if returned != was_returned and not narrowed:  # from a private base class to the caller's own
        return False
    return (
        list(has)[:were_placed] == list(had)[:were_placed]
        and placed >= were_placed
        and had_rest <= rest
        and all(
            key in has
            and all(takes(has[key][0], one) for one in types)
            and default in ("", has[key][1])  # a required one may become optional
            for key, (types, default) in had.items()
        )
        and all(default for key, (_, default) in has.items() if key not in had)
    )


def main() -> None:
    entries = Api(PACKAGE).entries()
    if sys.argv[1:] == ["--add"]:
        listed = set(LISTING.read_text().splitlines())
        LISTING.write_text("".join(f"{entry}\n" for entry in sorted(listed | entries)))
    else:
        print("\n".join(sorted(entries)))


if __name__ == "__main__":
    main()
