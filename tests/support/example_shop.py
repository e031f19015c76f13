"""Run the example shop on loopback."""

import socket
import threading
from contextlib import contextmanager

import pytest
import uvicorn

from examples import shop as example
from tests.support.processes import LIMIT_S, wait_until


@pytest.fixture
def shop(local_license, tmp_path):
    return example.Shop(str(tmp_path / "shop.db"), local_license.key)


@contextmanager
def serving(shop, **tls):
    config = uvicorn.Config(example.make_app(shop), log_config=None, ws="none", **tls)
    server = uvicorn.Server(config)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=server.run, args=([listener],))
        thread.start()
        try:
            wait_until(lambda: server.started, "the shop has started")
            yield f"http://127.0.0.1:{listener.getsockname()[1]}/activate"
        finally:
            server.should_exit = True
            thread.join(LIMIT_S)


@pytest.fixture
def url(shop, monkeypatch):
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    with serving(shop) as address:
        yield address
