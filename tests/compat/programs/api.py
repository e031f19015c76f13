"""Print the public names as stubs for griffe: JSON, by module.

The packages import their names on first use and generate constructors, which griffe cannot see in
the source. Arguments: ``module`` for its ``__all__``, or ``module:name,name``.
"""

import dataclasses
import enum
import importlib
import inspect
import json
import re
import sys
from contextlib import suppress

OURS = ("palclient", "fakeserver", "palserver")
PROTOCOLS = "enter exit aenter aexit await iter aiter len getitem contains call fspath".split()


def shown(value):
    """A default as text. That of a class of ours is checked by the defaults of the class."""
    if isinstance(value, int | float) and not isinstance(value, bool):
        return repr(float(value))
    is_plain = isinstance(value, str | bytes | tuple | bool | None)
    return repr(value) if is_plain else type(value).__name__


def function(name, value):
    """Yield the lines of a function."""
    parameters = [
        each.replace(
            annotation=each.empty,
            default=each.empty if each.default is each.empty else shown(each.default),
        )
        for each in inspect.signature(value).parameters.values()
        if each.name != "self"
    ]
    yield f"def {name}{inspect.Signature(parameters)}: ..."
    yield f"{name}_is_{'async' if inspect.iscoroutinefunction(value) else 'sync'}: ..."


def constructor(cls):
    """Yield the lines of ``__init__``."""
    if not inspect.isfunction(cls.__init__) or issubclass(cls, enum.Enum):
        return
    if list(inspect.signature(cls.__init__).parameters) != ["self", "members"]:
        yield from function("__init__", cls.__init__)
    elif fields := dataclasses.fields(cls):  # a `Value`
        parameters = [
            each.name + ("" if each.default is dataclasses.MISSING else f"={shown(each.default)!r}")
            for each in fields
        ]
        yield f"def __init__(*, {', '.join(parameters)}): ..."
        yield "__init___is_sync: ..."


def members(cls):
    """Yield the lines in the body of a class."""
    yield from constructor(cls)
    names = set()
    for base in cls.__mro__:
        if issubclass(base, BaseException) or base in {object, str, int, tuple}:
            yield f"is_a_{base.__name__}: ..."
        if base.__module__.startswith(OURS):
            names |= {*vars(base), *inspect.get_annotations(base)}
            with suppress(OSError, TypeError):  # generated, or built in
                names |= set(re.findall(r"\bself\.(\w+)", inspect.getsource(base.__init__)))
    for name in sorted(names):
        if name.startswith("_") and name not in {f"__{each}__" for each in PROTOCOLS}:
            continue
        value = getattr(cls, name, None)
        if fault := getattr(inspect.getattr_static(cls, name, None), "fault", None):
            yield from function(name, fault)
        elif not name.startswith("_") and (inspect.isfunction(value) or inspect.ismethod(value)):
            yield from function(name, value)
        else:
            yield f"{name}: ..."
            if isinstance(value, cls) and isinstance(value, enum.Enum):
                yield re.sub(r"\W", "_", f"{name}_has_value_{value.value}") + ": ..."


def stub(module_name, names):
    """Yield the lines of a module; none for what it lacks."""
    try:
        module = importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        if not module_name.startswith(error.name):
            raise
        return
    for name in names.split(",") if names else getattr(module, "__all__", ()):
        value = getattr(module, name, None)
        if inspect.isclass(value):
            yield f"class {name}:"
            yield from (f"    {line}" for line in members(value))
        elif inspect.isfunction(value):
            yield from function(name, value)
        elif hasattr(module, name):
            yield f"{name}: ..."


wanted = [argument.partition(":") for argument in sys.argv[1:]]
json.dump({module: "\n".join(stub(module, names)) for module, _, names in wanted}, sys.stdout)
