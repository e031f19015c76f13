"""Chromium for these tests; ``make test-browser`` installs it."""

import shutil

import pytest

OPTIONS = ["--disable-background-networking", "--disable-component-update", "--disable-sync"]


@pytest.fixture(scope="module")
def browser():
    """Start Chromium once."""
    playwright = pytest.importorskip("playwright.sync_api", reason="needs `make test-browser`")
    found = shutil.which("chromium") or shutil.which("google-chrome") or shutil.which("chrome")
    if found is None:
        pytest.skip("needs Chromium: make test-browser")
    with playwright.sync_playwright() as starter:
        browser = starter.chromium.launch(executable_path=found, args=OPTIONS)
        yield browser
        browser.close()
