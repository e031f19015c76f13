"""Installation hints cannot select an unrelated package named palclient."""

import sys
from types import SimpleNamespace

import pytest

from palclient import cli


@pytest.mark.parametrize("command", ["demo", "triad"])
def test_hint_pins_installed_version(command, monkeypatch, capsys):
    installed = SimpleNamespace(version="0.4.2")
    monkeypatch.setattr("importlib.metadata.distributions", lambda **_: [installed])
    options = cli.new_parser().parse_args([command])
    monkeypatch.setitem(sys.modules, "fakeserver", None)
    assert options.run(options) == 2
    assert '"palclient[fakeserver]==0.4.2"' in capsys.readouterr().err
