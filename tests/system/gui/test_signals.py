"""``install_signal_handlers()`` in the event loops of real toolkits."""

import signal
from pathlib import Path

import pytest

from tests.support.processes.children import PythonProcess, wait_until
from tests.support.processes.virtual_screen import require_gui

pytestmark = pytest.mark.slow

PROGRAM = """
import atexit, signal, sys, palclient
signal.signal(signal.SIGINT, signal.default_int_handler)  # background jobs start with it ignored
{setup}
palclient.install_signal_handlers()
lease = palclient.checkout("F", servers=sys.argv[1])
atexit.register(print, "atexit")
try:
    {loop}
finally:
    print("saved")
"""
TK = "import tkinter; root = tkinter.Tk(); root.after(200, print, 'idle')"
QT = """
from {0}.QtCore import QTimer
from {0}.QtWidgets import QApplication
app = QApplication([])
QTimer.singleShot(200, lambda: print("idle"))
"""


def signal_when_idle(source, signum, server, user_environment):
    """Signal an application once it is idle, and check that its seat is released.

    Return its exit code and the lines that it printed after the signal.
    """
    with PythonProcess(source, server.start().servername, environment=user_environment) as child:
        child.wait_for_line("idle")
        stat = Path(f"/proc/{child.pid}/stat")
        # State S means that the process is sleeping.
        wait_until(lambda: stat.read_text().rpartition(") ")[2].startswith("S"), "it is idle")
        assert server.pool()["in_use"] == 1
        child.process.send_signal(signum)
        exit_code = child.wait_for_exit()
    assert server.pool()["in_use"] == 0
    return exit_code, child.stdout_lines[1:]


@pytest.mark.parametrize(
    "setup, loop",
    [
        (TK, "root.mainloop()"),
        (TK, "tkinter.mainloop()"),
        (f"import tkinter; tkinter.NoDefaultRoot(); {TK}", "root.mainloop()"),
    ],
    ids=["method", "function", "no default root"],
)
def test_ctrl_c_in_idle_tk_application_runs_finally_and_atexit(
    server, user_environment, setup, loop
):
    require_gui("tkinter")
    source = PROGRAM.format(setup=setup, loop=loop)
    result = signal_when_idle(source, signal.SIGINT, server, user_environment)
    # The process exits by SIGINT, after its `finally` block ("saved") and atexit hook have printed.
    assert result == (-signal.SIGINT, ["saved", "atexit"])


def test_sigterm_runs_handler_of_idle_tk_application(server, user_environment):
    """The handler quits the main loop, so the ``finally`` block ("saved") and atexit hooks run."""
    require_gui("tkinter")
    setup = f"{TK}; signal.signal(signal.SIGTERM, lambda *_: root.quit())"
    source = PROGRAM.format(setup=setup, loop="root.mainloop()")
    assert signal_when_idle(source, signal.SIGTERM, server, user_environment) == (
        0,
        ["saved", "atexit"],
    )


@pytest.mark.parametrize(
    "binding, signum, is_imported_late",
    [
        ("PySide6", signal.SIGINT, False),
        ("PyQt6", signal.SIGINT, True),
        ("PyQt6", signal.SIGTERM, False),
    ],
)
def test_signal_terminates_idle_qt_application(
    server, user_environment, binding, signum, is_imported_late
):
    """A signal must release the seat and terminate an application that idles in Qt's event loop.

    That loop never returns to Python, so no cleanup code runs. With ``is_imported_late``, Qt is
    imported only after ``install_signal_handlers()``.
    """
    require_gui(binding)
    setup = QT.format(binding)
    if is_imported_late:
        source = PROGRAM.format(setup="", loop=f"exec({setup!r}); app.exec()")
    else:
        source = PROGRAM.format(setup=setup, loop="sys.exit(app.exec())")
    # The exit code shows termination by the signal, and nothing was printed after it.
    assert signal_when_idle(source, signum, server, user_environment) == (-signum, [])


SQL = """
import types
from {0}.QtSql import QSqlDatabase, QSqlQuery
database = QSqlDatabase.addDatabase("QSQLITE")
assert database.open()
window = types.SimpleNamespace(app=app, query=QSqlQuery())
"""
# The query blocks for two seconds, because another connection has locked the database.
LOCKED_DATABASE = """
other = QSqlDatabase.addDatabase("QSQLITE", "other")
other.setDatabaseName({0!r})
assert other.open() and QSqlQuery(other).exec("begin exclusive")
window.query.exec("pragma busy_timeout = 2000")
statement = "attach {0!r} as locked"
"""


@pytest.mark.parametrize(
    "binding, loop",
    [("PySide6", "window.query.exec(statement)"), ("PyQt6", "QSqlQuery().exec(statement)")],
)
def test_ctrl_c_during_slow_qt_query_runs_finally_and_atexit(
    server, user_environment, tmp_path, binding, loop
):
    """Ctrl-C during a blocked query must raise KeyboardInterrupt, so that cleanup code runs.

    ``QSqlQuery.exec`` must not be mistaken for the event loop's ``exec``, in which Ctrl-C
    terminates the process immediately.
    """
    require_gui(binding)
    setup = (QT + SQL).format(binding) + LOCKED_DATABASE.format(str(tmp_path / "locked.db"))
    source = PROGRAM.format(setup=setup, loop=f"print('idle'); {loop}")
    result = signal_when_idle(source, signal.SIGINT, server, user_environment)
    # The process exits by SIGINT, after its `finally` block ("saved") and atexit hook have printed.
    assert result == (-signal.SIGINT, ["saved", "atexit"])


@pytest.mark.parametrize("loop", ["app.exec()", "(lambda self: self.app.exec())(window)"])
def test_ctrl_c_terminates_idle_qt_application_that_uses_qtsql(server, user_environment, loop):
    """The event loop's ``exec`` must still be recognized, although queries have an ``exec`` too."""
    require_gui("PyQt6")
    source = PROGRAM.format(setup=(QT + SQL).format("PyQt6"), loop=loop)
    # The exit code shows termination by the signal, and no cleanup code printed anything.
    assert signal_when_idle(source, signal.SIGINT, server, user_environment) == (-signal.SIGINT, [])
