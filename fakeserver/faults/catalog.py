"""The catalog of all faults, and their JSON.

Apart from its own file, a fault needs only a line in ``FaultMethods``. That line gives it a name, a
method of ``FakeNode`` with typed settings, a path in the control API and a typed command.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import MISSING, fields, replace
from functools import cache
from typing import Any, Generic, ParamSpec, Protocol, cast, get_args, get_type_hints

from fakeserver.faults.behavior import Fault
from fakeserver.faults.clock_rate import ClockRate
from fakeserver.faults.disk_full import DiskFull
from fakeserver.faults.double_count import DoubleCount
from fakeserver.faults.down import Down
from fakeserver.faults.drop_syn import DropSyn
from fakeserver.faults.expire import Expire
from fakeserver.faults.expired_certificate import ExpiredCertificate
from fakeserver.faults.expired_license import ExpiredLicense
from fakeserver.faults.fail_at import FailAt
from fakeserver.faults.fill import Fill
from fakeserver.faults.garbage import Garbage
from fakeserver.faults.latency import Latency
from fakeserver.faults.limit_data import LimitData
from fakeserver.faults.lose_reply import LoseReply
from fakeserver.faults.other_name import OtherName
from fakeserver.faults.overloaded import Overloaded
from fakeserver.faults.partition import Partition
from fakeserver.faults.plain import Plain
from fakeserver.faults.replay import Replay
from fakeserver.faults.settings import choices
from fakeserver.faults.slicer import Slicer
from fakeserver.faults.stale_master import StaleMaster
from fakeserver.faults.stall_handshake import StallHandshake
from fakeserver.faults.strip_signature import StripSignature
from fakeserver.faults.timeout import Timeout
from fakeserver.faults.untrusted import Untrusted
from fakeserver.faults.wrong_key import WrongKey
from fakeserver.faults.wrong_version import WrongVersion
from palserver.model.json_fields import Reader

P = ParamSpec("P")

TARGET_SETTINGS = ("feature", "peer")
"""Settings that name the target of a fault. A node can have one such fault for each target."""

_TYPE_NAMES = {bool: "boolean", int: "integer", float: "number"}


class AcceptsFaults(Protocol):
    """Where faults can be played: a ``FakeNode``."""

    def add(self, new: Fault) -> None:
        """Play a fault."""


class Method(Generic[P]):
    """A method that plays a fault. Its parameters are those of the fault's class."""

    def __init__(self, shape: Callable[P, Fault]) -> None:
        self._fault_class = shape

    @property
    def fault(self) -> type[Fault]:
        """The fault's class."""
        return cast("type[Fault]", self._fault_class)

    def __set_name__(self, _owner: type[object], name: str) -> None:
        self._name = name

    def __get__(self, node: AcceptsFaults, _owner: type[object]) -> Callable[P, None]:
        def play(*args: P.args, **kwargs: P.kwargs) -> None:
            node.add(replace(self._fault_class(*args, **kwargs), name=self._name))

        play.__name__, play.__doc__ = self._name, self._fault_class.__doc__
        return play


class FaultMethods:
    """One method per node fault. The fault is active by the time the method returns."""

    timeout = Method(Timeout)
    latency = Method(Latency)
    slicer = Method(Slicer)
    limit_data = Method(LimitData)
    garbage = Method(Garbage)
    lose_reply = Method(LoseReply)
    down = Method(Down)
    drop_syn = Method(DropSyn)
    wrong_version = Method(WrongVersion)
    overloaded = Method(Overloaded)
    stale_master = Method(StaleMaster)
    double_count = Method(DoubleCount)
    clock_rate = Method(ClockRate)
    fill = Method(Fill)
    expire = Method(Expire)
    disk_full = Method(DiskFull)
    fail_at = Method(FailAt)
    wrong_key = Method(WrongKey)
    replay = Method(Replay)
    strip_signature = Method(StripSignature)
    expired_license = Method(ExpiredLicense)
    expired_certificate = Method(ExpiredCertificate)
    other_name = Method(OtherName)
    untrusted = Method(Untrusted)
    plain = Method(Plain)
    stall_handshake = Method(StallHandshake)

    # Older names. ``Fault.name`` is the name by which the fault was played.
    blackhole = Method(Timeout)
    slow = Method(Latency)
    drip = Method(Slicer)
    cut = Method(LimitData)
    refuse = Method(Down)


FAULTS: dict[str, type[Fault]] = {
    "partition": Partition,  # of two nodes at once: ``FakeTriad.partition``
    **{name: each.fault for name, each in vars(FaultMethods).items() if isinstance(each, Method)},
}
"""Each name, and the class of its fault."""


# --- the faults of one node -----------------------------------------------------------------------


def fault_key(fault: Fault) -> tuple[type[Fault], str]:
    """Return the key of a fault. A node has one fault for each key, the latest."""
    targets = [str(getattr(fault, target)) for target in TARGET_SETTINGS if hasattr(fault, target)]
    return type(fault), "".join(targets)


def with_default_id(fault: Fault, new_id: str) -> Fault:
    """Fill in the setting ``id``, if the fault has one and it is empty."""
    return replace(fault, id=new_id) if getattr(fault, "id", None) == "" else fault


def with_fault(faults: Iterable[Fault], new: Fault) -> tuple[Fault, ...]:
    """Return the faults with one more."""
    return (*(each for each in faults if fault_key(each) != fault_key(new)), new)


def without_fault(faults: Iterable[Fault], name: str, target: str = "") -> tuple[Fault, ...]:
    """Return the faults without those of this name, or only without that for ``target``."""
    shape = FAULTS.get(name)
    return tuple(
        each for each in faults if type(each) is not shape or target not in {"", fault_key(each)[1]}
    )


# --- JSON -----------------------------------------------------------------------------------------


def read_fault(name: str, settings: Mapping[str, object]) -> Fault:
    """Read a fault.

    Raises:
        ValueError: the name is unknown, or a setting is missing, unknown or out of range.
    """
    shape = FAULTS.get(name)
    if shape is None:
        raise ValueError(f"There is no fault {name!r:.60}; there are {', '.join(FAULTS)}.")
    readers = _get_validators(shape)
    unknown = [setting for setting in settings if setting not in readers]
    if unknown:
        known = ", ".join(readers) or "nothing"
        raise ValueError(f"{name} does not take {unknown[0]!r:.60}; it takes {known}.")
    needed = [each.name for each in fields(shape) if each.default is MISSING]
    missing = [setting for setting in needed if setting not in settings]
    if missing:
        raise ValueError(f"{name} needs {', '.join(missing)}.")
    given = {setting: readers[setting](value, setting) for setting, value in settings.items()}
    return shape(**given | {"name": name})


def to_json(fault: Fault) -> dict[str, object]:
    """Return the fault's name and settings as JSON members; ``from_json`` reads them back."""
    settings = {setting: getattr(fault, setting) for setting in _get_validators(type(fault))}
    return {"name": fault.name, "settings": settings}


def from_json(members: Mapping[str, Any]) -> Fault:
    """Read what ``to_json`` wrote. Raises ValueError as ``read_fault`` does."""
    return read_fault(members["name"], members["settings"])


def describe_faults() -> list[dict[str, object]]:
    """Return each fault once, without its older names: see ``_describe_fault``."""
    names: dict[type[Fault], str] = {}
    for name, shape in FAULTS.items():
        names.setdefault(shape, name)
    return [_describe_fault(name, shape) for shape, name in names.items()]


def _describe_fault(name: str, shape: type[Fault]) -> dict[str, object]:
    """Return a fault's name, its effect in one line, and its settings in JSON Schema terms."""
    types, readers = get_type_hints(shape), _get_validators(shape)
    settings: dict[str, dict[str, object]] = {}
    for each in fields(shape):
        if each.name in readers:
            # The first argument: ``int`` of ``int | None``, a text of ``Literal``.
            kind = (get_args(types[each.name]) or (types[each.name],))[0]
            settings[each.name] = {
                "type": _TYPE_NAMES.get(kind, "string"),
                **({"enum": words} if (words := choices(readers[each.name])) else {}),
                **({} if each.default is MISSING else {"default": each.default}),
            }
    required = [each for each, setting in settings.items() if "default" not in setting]
    effect = (shape.__doc__ or "").partition("\n")[0].replace("``", "")
    return {"name": name, "effect": effect, "settings": settings, "required": required}


@cache
def _get_validators(shape: type[Fault]) -> Mapping[str, Reader]:
    """Return the settings of a fault, each with its reader."""
    hints = get_type_hints(shape, include_extras=True)
    return {
        name: each.__metadata__[0] for name, each in hints.items() if hasattr(each, "__metadata__")
    }
