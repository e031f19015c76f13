"""``borrow`` and ``exec`` reject arguments that would not do what they appear to."""

import json
from datetime import UTC, datetime
from unittest.mock import MagicMock

import pytest

from palclient import BorrowedSeat, ConfigError, cli


@pytest.fixture
def client_class(monkeypatch):
    mock = MagicMock()
    monkeypatch.setattr("palclient.client.client.Client", mock)
    return mock


@pytest.mark.parametrize(
    "arguments, advice",
    [
        ("borrow --return CAD --count 1", "Omit --count"),
        ("borrow CAD --return --ver=2", "Omit --version"),
        ("borrow --list --version 2", "Omit --version"),
        ("borrow --return CAD CAM", "once for each feature"),
        ("borrow --return CAD --return CAM", "once for each feature"),
        ("exec F solve --timeout 600", "palclient exec F -- solve"),
        ("exec --wait 1 F solve in.dat --cou=1 --ttl 9", "--cou follows the program"),
        ("exec F solve --help", "palclient exec F -- solve"),
        ("exec F solve --version", "palclient exec F -- solve"),
        ("exec F --wait=1 ls -l", "palclient exec F -- ls"),
        ("exec F git log -- file", "palclient exec F -- git"),
        ("exec F solve --", "palclient exec F -- solve"),
    ],
)
def test_misleading_arguments_are_rejected(arguments, advice, client_class, capsys):
    with pytest.raises(SystemExit, match="2"):
        cli.main(arguments.split())
    assert advice in capsys.readouterr().err
    client_class.assert_not_called()


@pytest.mark.parametrize(
    "arguments",
    [
        "borrow --return CAD CAD",
        "borrow CAD --return --timeout 3",
        "exec F --timeout 600 solve in.dat",
        "exec --app solve --count 2 solve solve",
        "exec F --wait 1 -- solve --wait 2 --wait 3",
    ],
)
def test_unambiguous_arguments_are_accepted(arguments, client_class, capsys):
    client_class.side_effect = ConfigError("No servers.")
    cli.main(arguments.split())
    assert capsys.readouterr().err == "No servers.\n"


@pytest.mark.usefixtures("client_class")
@pytest.mark.parametrize(
    "prefix, command",
    [("exec F", "calc 2 - -5 -.5"), ("exec F --ttl 9 --", "git log --help -- file")],
)
def test_program_receives_its_arguments(prefix, command, monkeypatch):
    child_class = MagicMock()
    monkeypatch.setattr("palclient.cli.exec.ChildProcess", child_class)
    cli.main(f"{prefix} {command}".split())
    assert child_class.call_args.args == (command.split(),)


def test_list_shows_only_given_feature(client_class, capsys):
    client_class.return_value.__enter__.return_value.borrowed.return_value = [
        BorrowedSeat(feature=feature, version="1", count=1, until=datetime.now(UTC), path="seat")
        for feature in ("CAD", "CAM")
    ]
    assert cli.main(["borrow", "--list", "CAM", "--json"]) == 0
    assert [seat["feature"] for seat in json.loads(capsys.readouterr().out)["seats"]] == ["CAM"]
