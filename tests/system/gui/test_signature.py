"""``acquire`` declares the arguments of ``checkout``, for editors and type checkers."""

import pytest

from tests.support.processes.children import PythonProcess

pytestmark = pytest.mark.slow

COMPARE_SIGNATURES_CODE = """
import inspect, typing
from palclient import checkout

def describe(function):
    hints = typing.get_type_hints(function)
    parameters = inspect.signature(function).parameters
    return {name: [hints[name], param.kind, param.default] for name, param in parameters.items()}

actual = describe(acquire)
expected = describe(checkout)
# These two defaults differ on purpose.
expected["wait"][-1] = None
expected["offline"][-1] = "prefer"
differences = [name for name in actual | expected if actual.get(name) != expected.get(name)]
print("differences", *sorted(differences))
"""


def test_acquire_signature_matches_checkout_except_for_dialog_options(toolkit):
    """The child prints the parameters whose type, kind or default differs unexpectedly."""
    if toolkit == "Tk":
        imports = "from palclient.tk import acquire"
    else:
        imports = f"import {toolkit}.QtCore; from palclient.qt import acquire"
    with PythonProcess(imports + COMPARE_SIGNATURES_CODE) as child:
        assert child.wait_for_line("differences") == "differences parent product title"
