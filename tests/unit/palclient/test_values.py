"""Test ``Value``, which behaves like a frozen dataclass with keyword-only arguments."""

from __future__ import annotations

import copy
import dataclasses
import inspect
import pickle
import pydoc
from typing import ClassVar

import pytest

from palclient.values import Value, field, replace


class Table(Value):
    """A value with a default that dataclasses refuse."""

    rows: dict[str, int] = {}  # noqa: RUF012


class Point(Value):
    """Two coordinates, with a label that does not count."""

    dimensions: ClassVar[int] = 2

    x: int
    y: int = 0
    label: str = field(default="", compare=False)
    hidden: object = field(default=None, compare=False, repr=False)


class Unit(Value):
    """A value that checks its members."""

    length: float

    def __post_init__(self) -> None:
        if self.length != 1:
            raise ValueError(f"length must be 1, got {self.length}")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Same:
    """``Point`` as a dataclass."""

    x: int
    y: int = 0


def test_members_are_given_by_keyword_and_have_defaults() -> None:
    """As in a dataclass; mypy and pyright check the same."""
    point = Point(x=1, label="a")
    assert point.x == 1
    assert point.y == 0
    assert point.label == "a"
    assert Point.dimensions == 2
    assert repr(point) == "Point(x=1, y=0, label='a')"


@pytest.mark.parametrize("members", [{}, {"y": 1}, {"x": 1, "z": 2}, {"x": 1, "y": 2, "z": 3}])
def test_missing_and_unknown_members_are_refused(members: dict[str, int]) -> None:
    """The error names them."""
    with pytest.raises(TypeError, match=r"Point: missing arguments: .*; unknown: "):
        Point(**members)  # type: ignore[arg-type]
    with pytest.raises(TypeError):
        Same(**members)


def test_values_are_compared_by_the_members_that_count() -> None:
    """Values of another class are never equal."""
    assert Point(x=1, label="a") == Point(x=1, label="b", hidden=3)
    assert Point(x=1) != Point(x=2)
    assert Point(x=1) != Same(x=1)
    assert len({Point(x=1, label="a"), Point(x=1), Point(x=2)}) == 2


def test_values_cannot_be_changed() -> None:
    """``replace`` makes a changed copy, and runs the checks of the class."""
    point = Point(x=1, y=2)
    with pytest.raises(AttributeError, match="frozen"):
        point.x = 3  # type: ignore[misc]
    with pytest.raises(AttributeError, match="frozen"):
        del point.x
    with pytest.raises(AttributeError):
        point.other = 3
    assert replace(point, x=3) == Point(x=3, y=2)
    with pytest.raises(ValueError, match="must be 1"):
        replace(Unit(length=1), length=2)


def test_copies_and_pickles_are_equal() -> None:
    """Errors and events travel between processes with their values."""
    point = Point(x=1, label="a")
    unpickled = pickle.loads(pickle.dumps(point))  # noqa: S301
    copies = [copy.copy(point), copy.deepcopy(point), unpickled]
    assert all(each == point and each.label == "a" for each in copies)


def test_the_functions_of_dataclasses_accept_values() -> None:
    """Applications may use them: values were dataclasses before."""
    point = Point(x=1, label="a")
    assert dataclasses.is_dataclass(point)
    assert dataclasses.asdict(point) == {"x": 1, "y": 0, "label": "a", "hidden": None}
    assert dataclasses.replace(point, x=2) == Point(x=2)
    assert [each.name for each in dataclasses.fields(Point)] == ["x", "y", "label", "hidden"]
    assert dataclasses.asdict(Table()) == {"rows": {}}


def test_the_fields_for_dataclasses_are_made_once_for_each_class() -> None:
    """Making them takes a millisecond, and ``dataclasses.replace`` asks for them twice."""
    assert dataclasses.fields(Point)[0] is dataclasses.fields(Point(x=1))[0]
    assert [each.name for each in dataclasses.fields(Table)] == ["rows"]


def test_the_signature_and_the_help_show_the_members():
    """Editors and ``help`` show what to pass, also what is inherited."""

    class Base(Value):
        name: str = field(default="x", repr=False)

    class Derived(Base):
        count: int

    shown = "(*, name: 'str' = 'x', count: 'int')"
    assert str(inspect.signature(Derived)) == shown
    # Python 3.14 shows annotations without their quotes.
    helped = pydoc.plain(pydoc.render_doc(Derived)).replace("'", "")
    assert f"Derived{shown}".replace("'", "") in helped
