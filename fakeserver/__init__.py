"""A fake triad of license servers with fault injection, for testing license clients.

    from fakeserver import FakeTriad

    with FakeTriad(features={"RISK_IND80": 5}) as triad:
        triad.wait_for_master(timeout=5)
        triad.primary.kill()

For tests only: the nodes listen on the loopback interface, and are not production license servers.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from fakeserver.control_api import Control
    from fakeserver.fake_node import FakeNode
    from fakeserver.mock_master import answer
    from fakeserver.model.errors import FakeTriadError
    from fakeserver.runtime.journal import Entry, Journal
    from fakeserver.triad import FakeTriad, NotServing

__all__ = [
    "Control",
    "Entry",
    "FakeNode",
    "FakeTriad",
    "FakeTriadError",
    "Journal",
    "NotServing",
    "answer",
]


def _import_name(name: str) -> Any:
    """Import a public name lazily, so that node subprocesses, which need none, start faster."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from fakeserver.backends.interpreter import require_packages

    require_packages()
    if name == "Control":
        from fakeserver.control_api import Control

        return Control
    if name == "answer":
        from fakeserver.mock_master import answer

        return answer
    from fakeserver import triad

    return getattr(triad, name)


# Hidden from type checkers, which would otherwise accept any misspelled name.
if not TYPE_CHECKING:
    __getattr__ = _import_name


def __dir__() -> list[str]:
    return sorted(__all__)
