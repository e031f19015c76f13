"""Commands to a node process, without a process."""

from __future__ import annotations

import os
import threading
from types import SimpleNamespace
from typing import Any

import pytest

from fakeserver.backends import subprocess_node
from fakeserver.backends.subprocess_node import SubprocessNode


def test_a_pipe_is_not_closed_while_another_thread_reads_a_reply(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A thread reads a reply while another one stops the node: the read must not fail."""
    reader, writer = os.pipe()
    stdout = open(reader, "rb")  # noqa: SIM115 - the node closes it
    unused: Any = None
    node = SubprocessNode(unused, unused, spawner=unused, reaper=None)
    process: Any = SimpleNamespace(pid=0, stdin=None, stdout=stdout)
    node._process = process
    release = threading.Thread(target=node._clean_up_process)

    def has_more(_pipe: int, _limit_s: float) -> bool:
        release.start()
        # Without a lock it has closed the pipe by now.
        release.join(0.2)
        return True

    monkeypatch.setattr(subprocess_node, "wait_readable", has_more)
    os.write(writer, b'{"number": 1, "settled": true}\n')
    os.close(writer)
    assert node.receive(1)["settled"] is True
    release.join()
    assert stdout.closed
