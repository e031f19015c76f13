"""The registry of faults, and their JSON form.

To register a fault, add a line to ``FaultMethods``. That gives it a name, a typed ``FakeNode``
method, a control API path and an interactive command.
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
    """The part of ``FakeNode`` that ``Method`` needs."""

    def add(self, new: Fault) -> None:
        """Inject a fault."""


class Method(Generic[P]):
    """A descriptor that exposes a fault class as a method that injects the fault."""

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

        play.__name__ = self._name
        play.__doc__ = self._fault_class.__doc__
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

    # Aliases. ``Fault.name`` records which name was used.
    blackhole = Method(Timeout)
    slow = Method(Latency)
    drip = Method(Slicer)
    cut = Method(LimitData)
    refuse = Method(Down)


FAULTS: dict[str, type[Fault]] = {
    "partition": Partition,  # Involves two nodes; see ``FakeTriad.partition``.
    **{name: attr.fault for name, attr in vars(FaultMethods).items() if isinstance(attr, Method)},
}
"""Fault classes by name, including aliases."""


# --- a node's active faults -----------------------------------------------------------------------


def fault_key(fault: Fault) -> tuple[type[Fault], str]:
    """Return a fault's class and target. A node only keeps the latest fault for each key."""
    targets = [str(getattr(fault, target)) for target in TARGET_SETTINGS if hasattr(fault, target)]
    return type(fault), "".join(targets)


def with_default_id(fault: Fault, new_id: str) -> Fault:
    """Return the fault with its ``id`` set to ``new_id``, if it has an empty one."""
    return replace(fault, id=new_id) if getattr(fault, "id", None) == "" else fault


def with_fault(faults: Iterable[Fault], new: Fault) -> tuple[Fault, ...]:
    """Return ``faults`` with ``new`` appended, replacing any fault with the same key."""
    return (*(fault for fault in faults if fault_key(fault) != fault_key(new)), new)


def without_fault(faults: Iterable[Fault], name: str, target: str = "") -> tuple[Fault, ...]:
    """Return ``faults`` minus the named fault, for one ``target`` or for all if it is empty."""
    fault_class = FAULTS.get(name)
    return tuple(
        fault
        for fault in faults
        if type(fault) is not fault_class or target not in {"", fault_key(fault)[1]}
    )


# --- JSON -----------------------------------------------------------------------------------------


def read_fault(name: str, settings: Mapping[str, object]) -> Fault:
    """Create a fault from its name and user-supplied settings, validating both.

    Raises:
        ValueError: the name is unknown, or a setting is missing, unknown or out of range.
    """
    fault_class = FAULTS.get(name)
    if fault_class is None:
        raise ValueError(f"Unknown fault {name!r:.60}. Available faults: {', '.join(FAULTS)}.")
    validators = _get_validators(fault_class)
    unknown = [setting for setting in settings if setting not in validators]
    if unknown:
        known = ", ".join(validators) or "none"
        raise ValueError(f"{name} has no setting {unknown[0]!r:.60}. Valid settings: {known}.")
    required = [field.name for field in fields(fault_class) if field.default is MISSING]
    missing = [setting for setting in required if setting not in settings]
    if missing:
        raise ValueError(f"{name} requires {', '.join(missing)}.")
    values = {setting: validators[setting](value, setting) for setting, value in settings.items()}
    return fault_class(**values | {"name": name})


def to_json(fault: Fault) -> dict[str, object]:
    """Serialize a fault's name and settings for ``from_json``."""
    settings = {setting: getattr(fault, setting) for setting in _get_validators(type(fault))}
    return {"name": fault.name, "settings": settings}


def from_json(members: Mapping[str, Any]) -> Fault:
    """Deserialize the output of ``to_json``. Raises ValueError if it is invalid."""
    return read_fault(members["name"], members["settings"])


def describe_faults() -> list[dict[str, object]]:
    """Describe every fault for the control API, omitting aliases."""
    names: dict[type[Fault], str] = {}
    for name, fault_class in FAULTS.items():
        names.setdefault(fault_class, name)
    return [_describe_fault(name, fault_class) for fault_class, name in names.items()]


def _describe_fault(name: str, fault_class: type[Fault]) -> dict[str, object]:
    """Describe a fault for API clients: its name, a summary, and a JSON Schema per setting."""
    hints = get_type_hints(fault_class)
    validators = _get_validators(fault_class)
    settings: dict[str, dict[str, object]] = {}
    for field in fields(fault_class):
        if field.name not in validators:
            continue
        hint = hints[field.name]
        type_args = get_args(hint)
        base_type = type_args[0] if type_args else hint  # Unwrap ``int | None`` to ``int``.
        schema: dict[str, object] = {"type": _TYPE_NAMES.get(base_type, "string")}
        if allowed_values := choices(validators[field.name]):
            schema["enum"] = allowed_values
        if field.default is not MISSING:
            schema["default"] = field.default
        settings[field.name] = schema
    required = [setting for setting, schema in settings.items() if "default" not in schema]
    summary = (fault_class.__doc__ or "").partition("\n")[0].replace("``", "")
    return {"name": name, "effect": summary, "settings": settings, "required": required}


@cache
def _get_validators(fault_class: type[Fault]) -> Mapping[str, Reader]:
    """Return the validator for each of a fault's settings, from its ``Annotated`` type."""
    hints = get_type_hints(fault_class, include_extras=True)
    return {
        name: hint.__metadata__[0] for name, hint in hints.items() if hasattr(hint, "__metadata__")
    }
