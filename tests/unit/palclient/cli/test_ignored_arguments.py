"""``borrow`` and ``exec`` warn about arguments that do not do what they appear to."""

import json
from unittest.mock import MagicMock

import pytest

from palclient import ConfigError, cli


@pytest.fixture
def client_class(monkeypatch):
    mock = MagicMock()
    monkeypatch.setattr("palclient.client.client.Client", mock)
    return mock


@pytest.mark.usefixtures("client_class")
@pytest.mark.parametrize(
    "arguments, ignored",
    [
        ("--return CAD --count 1", ["--count"]),
        ("CAD --return --ver=2 --count 3", ["--count", "--version"]),
        ("--return CAD CAM", ["CAM"]),
        ("--return CAD --return CAM", ["--return"]),
        ("--list CAD --version 2", ["CAD", "--version"]),
        ("--return CAD CAD", []),
        ("CAD --return --timeout 3", []),
        ("--list", []),
    ],
)
def test_borrow_names_ignored_arguments(arguments, ignored, capsys):
    assert cli.main(["borrow", "--json", *arguments.split()]) == 0
    out, err = capsys.readouterr()
    assert json.loads(out) == {"seats": []}
    assert [line.split()[1] for line in err.splitlines()] == ignored


@pytest.mark.parametrize(
    "arguments, warning",
    [
        ("F solve --timeout 600", "warning: palclient uses --timeout"),
        ("--wait 1 F solve in.dat --cou=1 --ttl 9", "warning: palclient uses --count, --ttl"),
        ("F --timeout 600 solve in.dat", ""),
        ("--app solve --count 2 solve solve", ""),
        ("F --wait 1 -- solve --wait 2 --wait 3", ""),
    ],
)
def test_exec_warns_before_checkout_about_flags_after_program(
    arguments, warning, client_class, capsys
):
    client_class.side_effect = ConfigError("No servers.")
    cli.main(["exec", *arguments.split()])
    messages = capsys.readouterr().err.removesuffix("No servers.\n")
    assert messages.partition(" instead of")[0] == warning
