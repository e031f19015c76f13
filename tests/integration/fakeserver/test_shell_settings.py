"""The triad fixture hides the connection settings that pytest inherited from the shell."""

import os

import pytest

import pytest_palclient
from fakeserver import FakeTriad
from fakeserver.fixtures.shell_settings import hide_mismatched_variables
from palclient.connection_settings import VARIABLES

pytestmark = pytest.mark.real


def test_plugin_prefix_covers_every_connection_variable():
    assert all(name.startswith(pytest_palclient._VARIABLE_PREFIX) for name in VARIABLES)


@pytest.mark.parametrize("tls", [False, True])
def test_only_environment_variables_compatible_with_triad_remain(tmp_path, monkeypatch, tls):
    other_ini = tmp_path / "other.ini"
    other_ini.write_text("[License]\nSERVERNAME=1@127.0.0.1\n")
    with FakeTriad(features={"X": 1}, in_process=True, tls=tls) as triad:
        port = triad.primary.port
        cases = [
            ("SERVERNAME", triad.servername, True),
            ("SERVERNAME", f"{port}@LOCALHOST", True),
            ("SERVERNAME", f"{port}@real.invalid", False),
            ("SERVERNAME", f"{port}@localhost,1@localhost,2@localhost", False),
            ("SERVERNAME", "a;b", False),
            ("INI", triad.write_ini(tmp_path / "own.ini"), True),
            ("INI", other_ini, False),
            ("INI", tmp_path / "missing.ini", False),
            ("TLS", "Yes", tls),
            ("TLS", "no", not tls),
            ("CAFILE", triad.ca_file or other_ini, tls),
            ("CAFILE", other_ini, False),
            ("CAFILE", tmp_path / "missing.pem", False),
            ("PROXY", "none", True),
            ("PROXY", "system", False),
            ("ACCESS_KEY", "ours", True),
            ("ACCESS_KEY", "theirs", False),
            ("LOG", "debug", True),
        ]
        for suffix, value, should_remain in cases:
            name = f"PALCLIENT_{suffix}"
            monkeypatch.setenv(name, str(value))
            hide_mismatched_variables({name: str(value)}, triad, access_key="ours")
            assert (name in os.environ) is should_remain, (name, value)
