"""SubprocessNode's command pipe, with a stub in place of the process."""

from __future__ import annotations

import os
import threading
from types import SimpleNamespace
from typing import Any

import pytest

from fakeserver.backends import subprocess_node
from fakeserver.backends.subprocess_node import SubprocessNode


def test_cleanup_does_not_close_pipe_during_concurrent_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Cleanup on another thread must wait until ``receive`` has read the node's response."""
    reader, writer = os.pipe()
    stdout = open(reader, "rb")  # noqa: SIM115 - the node closes it
    unused: Any = None
    node = SubprocessNode(unused, unused, spawner=unused, reaper=None)
    process: Any = SimpleNamespace(pid=0, stdin=None, stdout=stdout)
    node._process = process
    cleanup_thread = threading.Thread(target=node._clean_up_process)

    def clean_up_during_read(_pipe: int, _timeout_s: float) -> bool:
        cleanup_thread.start()
        # Without a lock, the thread would close the pipe within this time.
        cleanup_thread.join(0.2)
        return True

    monkeypatch.setattr(subprocess_node, "wait_readable", clean_up_during_read)
    os.write(writer, b'{"number": 1, "settled": true}\n')
    os.close(writer)

    # Read the response to command number 1.
    assert node.receive(1)["settled"] is True
    cleanup_thread.join()
    assert stdout.closed
