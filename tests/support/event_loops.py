"""Event loops of several kinds, and helpers to run tests on them."""

from __future__ import annotations

import asyncio
import importlib.util
import warnings
from collections.abc import Callable, Coroutine
from typing import Any, NoReturn, TypeVar

import pytest

from tests.support.systems import needs_posix

Result = TypeVar("Result")
LoopFactory = Callable[[], asyncio.AbstractEventLoop]


class ProactorLikeLoop(asyncio.SelectorEventLoop):
    """A loop without add_reader and add_writer, like the default loop on Windows."""

    def add_reader(self, *_: object) -> NoReturn:
        """Raise like asyncio's Proactor loop."""
        raise NotImplementedError

    def add_writer(self, *_: object) -> NoReturn:
        """Raise like asyncio's Proactor loop."""
        raise NotImplementedError


def new_qt_loop() -> asyncio.AbstractEventLoop:
    """Create PySide6's asyncio loop, which runs on Qt's event loop."""
    application_class = importlib.import_module("PySide6.QtCore").QCoreApplication
    application = application_class.instance() or application_class([])
    with warnings.catch_warnings():
        # The import defines a subclass of asyncio's deprecated event loop policy.
        warnings.filterwarnings("ignore", "'asyncio.*EventLoopPolicy'", DeprecationWarning)
        loop_class = importlib.import_module("PySide6.QtAsyncio").QAsyncioEventLoop
    loop: asyncio.AbstractEventLoop = loop_class(application)
    return loop


def new_uvloop() -> asyncio.AbstractEventLoop:
    """Create a uvloop loop, which does not inherit from asyncio's selector loop."""
    import uvloop

    loop: asyncio.AbstractEventLoop = uvloop.new_event_loop()
    return loop


def has_module(name: str) -> bool:
    """Return whether a module is installed, without importing it."""
    try:
        return importlib.util.find_spec(name) is not None
    except ModuleNotFoundError:
        # The package that would contain it is missing.
        return False


LOOP_FACTORIES = [
    pytest.param(asyncio.SelectorEventLoop, id="selector"),
    pytest.param(ProactorLikeLoop, id="blind"),
    pytest.param(
        new_uvloop,
        id="uvloop",
        marks=[
            needs_posix("uvloop"),
            pytest.mark.skipif(not has_module("uvloop"), reason="uvloop is not installed"),
        ],
    ),
    pytest.param(
        new_qt_loop,
        id="qt",
        marks=pytest.mark.skipif(
            not has_module("PySide6.QtAsyncio"),
            reason="PySide6-Addons is not installed; make test-desktop installs it",
        ),
    ),
]


def run_on_loop(loop_factory: LoopFactory, main: Coroutine[Any, Any, Result]) -> Result:
    """Run ``main`` like ``asyncio.run``, on a loop from ``loop_factory``."""
    with asyncio.Runner(loop_factory=loop_factory) as runner:
        return runner.run(main)


async def yield_to_loop() -> None:
    """Let all ready callbacks run once."""
    await asyncio.sleep(0)
