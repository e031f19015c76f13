"""A frozen application tries the installed browsers in order."""

import subprocess
import webbrowser

import pytest

from palclient.platforms.browser import open_outside_bundle


@pytest.mark.parametrize(
    "browsers, expected_attempts, expected_success",
    [("missing fails works other", 3, True), ("works fails", 1, True), ("fails missing", 2, False)],
)
def test_next_browser_is_tried_when_one_fails(
    monkeypatch, browsers, expected_attempts, expected_success
):
    """Browser "missing" is not installed, "fails" exits with status 1, and any other works."""
    browsers = browsers.split()
    commands = []

    def fake_call(command, **_):
        commands.append(command)
        if command[0] == "missing":
            raise FileNotFoundError
        return int(command[0] == "fails")

    monkeypatch.setattr(subprocess, "call", fake_call)
    monkeypatch.setattr(webbrowser, "_tryorder", [])
    monkeypatch.setattr(webbrowser, "_browsers", {})
    for name in browsers:
        webbrowser.register(name, None, webbrowser.GenericBrowser(name))

    assert open_outside_bundle("https://shop.example") is expected_success
    assert commands == [[name, "https://shop.example"] for name in browsers[:expected_attempts]]
