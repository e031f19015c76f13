"""Chromium, which ``make test-browser`` installs, and the fixtures for palserver's console."""

import re
import shutil

import pytest

from tests.support.etcd.cluster import ETCD, EtcdCluster
from tests.support.etcd.triad import PalserverTriad
from tests.support.processes.servers import ServerProcess

LOOPBACK = re.compile(r"//127(\.\d+){3}:")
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


@pytest.fixture
def page(browser):
    """Yield a browser page. On teardown, fail on any error, alert or request to another host."""
    page = browser.new_page(viewport={"width": 1200, "height": 800})
    errors = []
    page.set_default_timeout(90_000)
    page.on("console", lambda message: errors.append(message.text))
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.on("dialog", lambda dialog: errors.append(dialog.message))
    page.on("request", lambda request: LOOPBACK.search(request.url) or errors.append(request.url))
    yield page
    page.close()
    # Failed requests are expected: the console itself reports a dead server or a wrong password.
    assert [text for text in errors if not text.startswith("Failed to load resource")] == []


@pytest.fixture
def server(tmp_path):
    """Yield a server that has not been started. On teardown, fail if it logged a traceback."""
    with ServerProcess(tmp_path) as server:
        yield server
    assert "Traceback" not in server.log


@pytest.fixture
def triad(tmp_path):
    """Yield three palserver nodes, not yet started, that share a running etcd."""
    if not ETCD:
        pytest.skip("needs etcd: make test-browser")
    with EtcdCluster(tmp_path, 1) as etcd, PalserverTriad(tmp_path, etcd, "--ttl=86400") as triad:
        yield triad
