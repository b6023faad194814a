"""Programs of users depend on every entry of compat/public-api.txt."""

from public_api import LISTING, PACKAGE, Api, extends


def test_nothing_that_was_released_is_gone_or_changed() -> None:
    listed = {line for line in LISTING.read_text().splitlines() if line.startswith("python ")}
    current = Api(PACKAGE).entries()
    gone = {old for old in listed - current if not any(extends(new, old) for new in current)}
    assert gone == set(), "gone or changed"
    assert current - listed == set(), "new: ./build api lists them"


def test_optional_arguments_may_be_added() -> None:
    old = "python def m.f(a: int, b: str='', *, c: int=0) -> None"
    for new in ("a: int, b: str='', *, c: int=0, d: int=1", "a: int | str, b: str='', c: int=0"):
        assert extends(f"python def m.f({new}) -> None", old)
    for new in (
        "a: int, b: str='', *, c: int=0, d: int",
        "a: int, *, b: str='', c: int=0",
        "b: str='', a: int=0, *, c: int=0",
        "a: int, b: str='x', *, c: int=0",
        "a: str, b: str='', *, c: int=0",
        "a: int, b: str=''",
    ):
        assert not extends(f"python def m.f({new}) -> None", old), new
    assert extends(optional := old.replace("a: int", "a: int=0"), old)
    assert not extends(old, optional)
    assert not extends(old.replace("m.f", "m.g"), old)
    assert not extends(old.replace("None", "int"), old)


def test_a_tensor_may_be_taken_for_a_parameter_and_not_the_reverse() -> None:
    narrow, wide = (f"python def m.f(a: torch.{one})" for one in ("nn.Parameter", "Tensor"))
    assert extends(wide, narrow)
    assert not extends(narrow, wide)
