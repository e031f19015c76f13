"""Every command warns about a flag that is repeated with another value."""

import argparse
import os
import subprocess
import sys
from contextlib import redirect_stderr
from pathlib import Path
from unittest.mock import Mock

import pytest

from fakeserver import __main__ as fake_cli
from palclient import cli
from palclient.messages.flags import RepeatedFlagDetector
from palserver import cli as server_cli


def walk_parsers(parser, command=()):
    yield command, parser
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for name, subparser in action.choices.items():
                yield from walk_parsers(subparser, (*command, name))


def detect(parser, command_line):
    detector = RepeatedFlagDetector(parser)
    parser.parse_args(command_line.split())
    return detector


@pytest.mark.parametrize("build", [cli.new_parser, server_cli.build_parser, fake_cli._parser])
def test_every_single_value_flag_warns_and_keeps_last_value(build):
    root = build()
    flags = []
    for command, parser in walk_parsers(root):
        # Remove the validation, so that each flag can be passed alone and with any value.
        parser._mutually_exclusive_groups.clear()
        for action in parser._actions:
            action.required = False
            if isinstance(action, argparse._StoreAction) and action.option_strings:
                action.type = action.choices = None
                flags += [(command, flag, action.dest) for flag in action.option_strings]
    assert len(flags) > 10
    detector = RepeatedFlagDetector(root)

    for command, flag, dest in flags:
        for first_value, warning_count in (("old", 1), ("new", 0)):
            detector._arguments.clear()
            options = root.parse_args([*command, flag, first_value, flag, "new"])
            assert getattr(options, dest) == "new"
            assert len(detector.list_warnings()) == warning_count, (command, flag)


@pytest.mark.parametrize(
    "command_line, flag, value",
    [
        ("redirect d --from a --add x --from b --add y --to z", "--add", "x"),
        ("redirect d --to x --rep a.csv --report b.csv", "--report", "a.csv"),
        ("redirect d --to x --verify --verify=master", "--verify", "the earlier one"),
        ("license new f --feature A=1 --dup-group U --dup-group SITE", "--dup-group", "U"),
        ("license new f --feature A=1 --version 1 --version 2", "--version", "1"),
        (
            "license new f --feature A=1 --expires permanent --expires 2090-01-01",
            "--expires",
            "permanent",
        ),
        ("borrow F --for=3d --fo 3d --for 1h", "--for", "3d"),
        ("borrow --return A --return B", "--return", "A"),
        ("status --watch 5 --watch", "--watch", "5"),
        ("triad --access-key short --access-key other", "--access-key", "the earlier one"),
        ("status --servers http://ann:pw@a --servers b", "--servers", "the earlier one"),
        ("status --servers ann:pw@a --servers b", "--servers", "the earlier one"),
        ("status --servers 27000@a,27000@b --servers c", "--servers", "27000@a,27000@b"),
        (f"status --app {'0a' * 16} --app b", "--app", "***"),
    ],
)
def test_warning_names_flag_and_typed_value_but_no_secret(command_line, flag, value):
    (warning,) = detect(cli.new_parser(), command_line).list_warnings()
    assert warning.startswith(f"{flag} was given more than once.")
    assert warning.endswith(f"so {value} is ignored.")


@pytest.mark.parametrize(
    "command_line",
    [
        "borrow F --for 1d --for 24h --json --json",
        "exec --on-loss stop --wait nan F solve",
        "status --ini-name a --ini-name b",
    ],
)
def test_no_warning_unless_value_is_lost(command_line):
    assert detect(cli.new_parser(), command_line).list_warnings() == []


def test_palserver_warns_about_all_flags_but_passes_on_only_paths(capsys):
    arguments = server_cli._parse_args("run --ttl 60 --ttl 90 --options a --options b".split())
    assert "so 60 is ignored" in capsys.readouterr().err
    assert arguments.overridden == [("--options", Path("a").absolute())]


def test_warning_stays_out_of_stdout_if_stderr_is_closed(capsys):
    with redirect_stderr(None):
        server_cli._parse_args("events --json --last 1 --last 2".split())
    assert capsys.readouterr().out == ""


@pytest.mark.long
@pytest.mark.skipif(not Path("/dev/full").exists(), reason="Linux only: /dev/full")
def test_exit_code_stays_if_warning_cannot_be_written(tmp_path):
    ini = tmp_path / "palclient.ini"
    ini.write_text("[License]\nSERVERNAME=1@old\n")
    flags = "--jobs 1 --jobs 2 --to 1@new --check --json".split()
    with Path("/dev/full").open("wb") as full_device:
        result = subprocess.run(
            [sys.executable, "-m", "palclient", "redirect", ini, *flags],
            stderr=full_device,
            env=os.environ | {"PYTHONUNBUFFERED": ""},
            check=False,
            timeout=60,
        )
    assert result.returncode == 3  # The file needs a change.


def test_fakeserver_prints_warning(monkeypatch, capsys):
    monkeypatch.setattr(fake_cli, "_run_triad", Mock(return_value=0))
    assert fake_cli.main("--ttl 60 --ttl 90".split()) == 0
    assert "so 60 is ignored" in capsys.readouterr().err
