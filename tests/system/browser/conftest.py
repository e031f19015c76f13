"""Chromium for these tests; ``make test-browser`` installs it."""

import shutil

import pytest

CHROMIUM_FLAGS = ["--disable-background-networking", "--disable-component-update", "--disable-sync"]


@pytest.fixture(scope="module")
def browser():
    """Yield a headless Chromium that the module's tests share, or skip if there is none."""
    playwright = pytest.importorskip("playwright.sync_api", reason="needs `make test-browser`")
    executable = shutil.which("chromium") or shutil.which("google-chrome") or shutil.which("chrome")
    if executable is None:
        pytest.skip("needs Chromium: make test-browser")
    with playwright.sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=executable, args=CHROMIUM_FLAGS)
        yield browser
        browser.close()
