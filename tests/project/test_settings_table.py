"""The documentation, the lint, redaction and the fixtures follow the table of settings."""

import inspect
import re
import subprocess
import sys
from pathlib import Path

import pytest

from palclient import Client
from palclient.connection_settings import SETTINGS

ROOT = Path(__file__).parents[2]
WITH_NEW_SETTINGS = r"""
import inspect, os
from palclient import connection_settings as table

rows = '''SETTINGS = (
    Setting("region", "PALCLIENT_REGION", "REGION"),
    Setting("phrase", "PALCLIENT_PHRASE", "LICENSE_PHRASE", is_secret=True),'''
exec(inspect.getsource(table).replace("SETTINGS = (", rows), vars(table))

from fakeserver.fixtures.shell_settings import hide_mismatched_variables
from palclient import read_ini
from palclient.client.default_clients import read_config_environment
from palclient.formats.ini_settings_lint import find_ignored_settings
from palclient.messages.secrecy import hide_secrets

shell = {"PALCLIENT_REGION": "north", "PALCLIENT_PHRASE": "a-long-and-plain-phrase"}
os.environ.update(shell)
assert "north" in read_config_environment()
assert hide_secrets("got a-long-and-plain-phrase") == "got ***"
assert hide_secrets("LICENSE_PHRASE=another-plain-phrase") == "LICENSE_PHRASE=***"
[warning] = find_ignored_settings(read_ini(b"[License]\nSERVERNAME=1@a\nREGION: north"))
assert warning.message == "This REGION is ignored: there is no '=' after REGION."
assert hide_mismatched_variables(shell, None, access_key="north") == shell
"""


def test_configuration_page_lists_every_connection_setting():
    page = (ROOT / "docs/reference/configuration.md").read_text(encoding="utf-8")
    rows = re.findall(r"(?m)^\| `(?:Client\()?(\w+)=[^|]*\| `(\w+)` \| (?:`(\w+)` )?\|", page)
    expected = [(setting.argument, setting.variable, setting.key) for setting in SETTINGS]
    assert rows == expected, "Update the table of settings in docs/reference/configuration.md."


@pytest.mark.parametrize("setting", SETTINGS, ids=lambda setting: setting.variable)
def test_client_has_argument_for_each_connection_setting(setting):
    assert setting.argument in inspect.signature(Client).parameters, (
        f"Add the argument {setting.argument} to Client."
    )


@pytest.mark.real
def test_new_setting_needs_only_new_row_in_settings_table():
    """A child process adds two rows to ``SETTINGS``, and asserts that they take effect.

    It checks the client cache key, secret redaction, the INI lint and the pytest fixtures.
    """
    subprocess.run([sys.executable, "-c", WITH_NEW_SETTINGS], check=True, timeout=60, cwd=ROOT)
