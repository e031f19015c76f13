"""A frozen program tries the browsers in turn."""

import subprocess
import webbrowser

import pytest

from palclient.platforms.browser import open_outside_bundle


@pytest.mark.parametrize(
    "names, tried, is_open",
    [("missing fails works other", 3, True), ("works fails", 1, True), ("fails missing", 2, False)],
)
def test_the_next_browser_is_tried_when_one_fails(monkeypatch, names, tried, is_open):
    names, started = names.split(), []

    def call(command, **_):
        started.append(command)
        if command[0] == "missing":
            raise FileNotFoundError
        return int(command[0] == "fails")

    monkeypatch.setattr(subprocess, "call", call)
    monkeypatch.setattr(webbrowser, "_tryorder", [])
    monkeypatch.setattr(webbrowser, "_browsers", {})
    for name in names:
        webbrowser.register(name, None, webbrowser.GenericBrowser(name))
    assert open_outside_bundle("https://shop.example") is is_open
    assert started == [[name, "https://shop.example"] for name in names[:tried]]
