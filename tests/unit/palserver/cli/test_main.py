"""The exit codes and error output that all commands share."""

import io
import json
import os
import sys
from types import SimpleNamespace

import pytest
from cryptography.exceptions import InternalError

from palclient import ConfigError, PalError
from palserver import cli
from palserver.state_dir.admin_channel import ServerNotRunningError
from tests.support.systems import needs_posix


@pytest.mark.parametrize(
    "error, exit_code, message",
    [
        (PalError("Failed."), 1, "Failed."),
        (ConfigError("Invalid."), 2, "Invalid."),
        (ModuleNotFoundError(name="h11"), 2, "h11"),
        (InternalError("(error:0308010C:inner_evp_generic_fetch:unsupported:)", []), 2, "FIPS"),
        (ServerNotRunningError("Stopped."), 5, "Stopped."),
        (KeyboardInterrupt(), 130, "Interrupted"),
    ],
)
def test_error_is_reported_with_its_exit_code(run_cli, send_command, error, exit_code, message):
    send_command.side_effect = error
    result = run_cli("reread", "--json")
    assert result.exit_code == json.loads(result.out)["exit_code"] == exit_code
    assert message in json.loads(result.out)["error"]
    assert message in result.err


@pytest.mark.parametrize("error", [InternalError("no memory", []), ValueError(":unsupported:")])
def test_unrelated_error_is_not_blamed_on_fips_mode(run_cli, send_command, error):
    send_command.side_effect = error
    with pytest.raises(type(error)):
        run_cli("reread")


@pytest.mark.parametrize("arguments", ["", "reread --forc", "reread --state-dir=", "etcd-config"])
def test_usage_error_points_to_help(run_cli, arguments):
    result = run_cli(*arguments.split())
    assert result.exit_code == 2
    assert result.out == ""
    assert "--help" in result.err


def test_arguments_default_to_command_line(monkeypatch):
    monkeypatch.setattr(sys, "argv", ["palserver", "remove", "--json"])
    monkeypatch.setattr(sys, "stdout", io.StringIO())
    cli.main()
    assert "FEATURE" in json.loads(sys.stdout.getvalue())["error"]


def test_version_flag_prints_version(capsys):
    with pytest.raises(SystemExit):
        cli.main(["--version"])
    assert cli.__version__ in capsys.readouterr().out


def test_repeated_path_flag_uses_last_value_with_warning(run_cli, send_command, tmp_path):
    send_command.return_value = {"events": [], "missing": []}
    result = run_cli("events", "--state-dir=one", "--state-dir=two")
    assert send_command.call_args.args[0] == tmp_path / "two"
    assert str(tmp_path / "one") in result.err


def test_unencodable_output_is_escaped(run_cli, monkeypatch):
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(io.BytesIO(), "ascii"))
    assert run_cli("password", "--remove", "--state-dir=Büro").exit_code == 0
    assert rb"B\xfcro" in sys.stdout.buffer.getvalue()


@needs_posix("BrokenPipeError")
def test_closed_pipe_ends_command_silently(run_cli, monkeypatch):
    read_fd, write_fd = os.pipe()
    os.close(read_fd)
    with os.fdopen(write_fd, "w") as pipe, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", pipe)
        assert run_cli("password", "--remove") == (1, "", "")


@pytest.mark.parametrize("is_installed", [True, False])
def test_init_and_run_give_same_installation_hint(run_cli, monkeypatch, tmp_path, is_installed):
    """For a source tree that is not installed, pip would look the name up on PyPI."""
    installed = SimpleNamespace(version="0.4.2")
    monkeypatch.setattr("importlib.metadata.distributions", lambda **_: [installed] * is_installed)
    monkeypatch.setitem(sys.modules, "cryptography", None)
    monkeypatch.setitem(sys.modules, "palserver.process", None)
    hint = run_cli("init", str(tmp_path / "new")).err.splitlines()[-1]
    assert hint == run_cli("run").err.splitlines()[-1]
    assert sys.executable in hint
    assert hint.endswith('-m pip install "palclient[server]==0.4.2"') == is_installed
    assert not (tmp_path / "new").exists()


def test_outdated_dependency_gives_installation_hint(run_cli, monkeypatch):
    """An old package can be imported, but is missing names."""
    monkeypatch.setitem(sys.modules, "palserver.process", SimpleNamespace())
    stderr = run_cli("run").err
    assert "too old or cannot be loaded: cannot import name" in stderr
    assert "-m pip install" in stderr
