"""``acquire`` declares the arguments of ``checkout``, for editors and type checkers."""

import pytest

from tests.support.processes.children import PythonProcess

pytestmark = pytest.mark.slow

COMPARE = """
import inspect, typing
from palclient import checkout

def describe(function):
    hints, parameters = typing.get_type_hints(function), inspect.signature(function).parameters
    return {name: [hints[name], each.kind, each.default] for name, each in parameters.items()}

own, wanted = describe(acquire), describe(checkout)
wanted["wait"][-1], wanted["offline"][-1] = None, "prefer"
print("differences", *sorted(name for name in own | wanted if own.get(name) != wanted.get(name)))
"""


def test_acquire_has_the_arguments_of_checkout(toolkit):
    qt = f"import {toolkit}.QtCore; from palclient.qt import acquire"
    with PythonProcess(
        ("from palclient.tk import acquire" if toolkit == "Tk" else qt) + COMPARE
    ) as child:
        assert child.wait_for_line("differences") == "differences parent product title"
