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

PROJECT_PACKAGES = ("palclient", "fakeserver", "palserver")
PUBLIC_DUNDERS = "enter exit aenter aexit await iter aiter len getitem contains call fspath".split()


def format_default(value):
    """Format a default value. Objects show only their class, whose own defaults are checked too."""
    if isinstance(value, int | float) and not isinstance(value, bool):
        return repr(float(value))
    is_plain = isinstance(value, str | bytes | tuple | bool | None)
    return repr(value) if is_plain else type(value).__name__


def function_stub(name, value):
    """Yield a function's stub, and a marker attribute that records whether it is async."""
    parameters = [
        parameter.replace(
            annotation=parameter.empty,
            default=parameter.empty
            if parameter.default is parameter.empty
            else format_default(parameter.default),
        )
        for parameter in inspect.signature(value).parameters.values()
        if parameter.name != "self"
    ]
    yield f"def {name}{inspect.Signature(parameters)}: ..."
    yield f"{name}_is_{'async' if inspect.iscoroutinefunction(value) else 'sync'}: ..."


def constructor_stub(cls):
    """Yield stub lines with a class's constructor signature, for comparing APIs between versions.

    Enums and classes with a built-in constructor yield nothing.
    """
    if not inspect.isfunction(cls.__init__) or issubclass(cls, enum.Enum):
        return
    if list(inspect.signature(cls.__init__).parameters) != ["self", "members"]:
        yield from function_stub("__init__", cls.__init__)
    elif fields := dataclasses.fields(cls):
        # palclient's value classes declare __init__(self, **members). Their real keyword arguments
        # are their dataclass fields.
        parameters = [
            field.name
            + (
                ""
                if field.default is dataclasses.MISSING
                else f"={format_default(field.default)!r}"
            )
            for field in fields
        ]
        yield f"def __init__(*, {', '.join(parameters)}): ..."
        # Add the marker that function_stub emits for every non-async function.
        yield "__init___is_sync: ..."


def class_body_stub(cls):
    """Yield stub lines for a class's public members.

    Base classes and enum values become marker attributes, so that griffe reports changes to them.
    """
    yield from constructor_stub(cls)

    # Collect the class and instance attributes that the project's own classes define.
    names = set()
    for base in cls.__mro__:
        if issubclass(base, BaseException) or base in {object, str, int, tuple}:
            yield f"is_a_{base.__name__}: ..."
        if base.__module__.startswith(PROJECT_PACKAGES):
            names |= {*vars(base), *inspect.get_annotations(base)}
            with suppress(OSError, TypeError):  # generated, or built in
                names |= set(re.findall(r"\bself\.(\w+)", inspect.getsource(base.__init__)))

    for name in sorted(names):
        if name.startswith("_") and name not in {f"__{dunder}__" for dunder in PUBLIC_DUNDERS}:
            continue
        value = getattr(cls, name, None)
        if fault := getattr(inspect.getattr_static(cls, name, None), "fault", None):
            # A descriptor such as FakeNode.latency takes the arguments of its fault class.
            yield from function_stub(name, fault)
        elif not name.startswith("_") and (inspect.isfunction(value) or inspect.ismethod(value)):
            yield from function_stub(name, value)
        else:
            yield f"{name}: ..."
            if isinstance(value, cls) and isinstance(value, enum.Enum):
                yield re.sub(r"\W", "_", f"{name}_has_value_{value.value}") + ": ..."


def module_stub(module_name, names):
    """Yield stub lines for ``names`` (default: ``__all__``), skipping any that do not exist."""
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
            yield from (f"    {line}" for line in class_body_stub(value))
        elif inspect.isfunction(value):
            yield from function_stub(name, value)
        elif hasattr(module, name):
            yield f"{name}: ..."


module_specs = [argument.partition(":") for argument in sys.argv[1:]]
json.dump(
    {module: "\n".join(module_stub(module, names)) for module, _, names in module_specs}, sys.stdout
)
