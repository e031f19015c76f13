"""Closing a TLS connection leaves no traceback in the server's log, but other errors do."""

from contextlib import closing

import pytest

from palserver.process import _new_loop
from tests.support.systems import needs_posix

TRANSPORT_CLOSED_ERROR = (
    "unable to perform operation on <TCPTransport closed=True>; the handler is closed"
)


@needs_posix("uvloop")
@pytest.mark.parametrize(
    "message, error, is_logged",
    [
        ("Fatal error on SSL protocol", TRANSPORT_CLOSED_ERROR, False),
        ("Fatal error on SSL protocol", "a bug", True),
        ("Exception in callback", TRANSPORT_CLOSED_ERROR, True),
    ],
)
def test_loop_logs_all_errors_except_write_to_closed_tls_connection(
    caplog, message, error, is_logged
):
    with closing(_new_loop()) as loop:
        loop.call_exception_handler({"message": message, "exception": RuntimeError(error)})
    assert (message in caplog.text) == is_logged
