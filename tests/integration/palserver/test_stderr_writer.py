"""A blocked standard error stream must not stop the server."""

import os
import subprocess
import sys
import threading
import uuid

import pytest

from palserver.state_dir import stderr_writer
from tests.support.processes.children import (
    WAIT_TIMEOUT_S,
    bypass_launcher,
    clean_environment,
    wait_until,
)

pytestmark = pytest.mark.real


@pytest.mark.long
def test_seats_are_granted_while_stderr_is_blocked(server):
    """A Windows console blocks while text is selected, and so does a terminal after Ctrl-S."""
    arguments = ["run", "--license", server.license_file, "--state-dir", server.state_dir]
    with subprocess.Popen(
        **bypass_launcher([sys.executable, "-m", "palserver", *arguments], clean_environment()),
        stderr=subprocess.PIPE,
    ) as process:
        try:
            # Stop reading stderr after startup, then fill its pipe by logging long user names.
            assert any(b"listens on" in line for line in process.stderr)
            users = [uuid.uuid4().hex * 7 for _ in range(200)]
            for user in users:
                assert server.checkin(server.checkout(user=user).body["id"]).status == 200
            log_text = (server.state_dir / "debug.log").read_text("utf-8")
            assert len(log_text) > 65_536, "a pipe holds less"
            assert users[-1][:32] in log_text
            process.terminate()
            process.wait(WAIT_TIMEOUT_S)
        finally:
            process.kill()


def test_stderr_writer_counts_dropped_lines_and_keeps_order(monkeypatch):
    """Nobody reads the pipe at first, so the writer's buffer overflows."""
    monkeypatch.setattr(stderr_writer, "MAX_BUFFERED_CHARS", 10_000)
    monkeypatch.setattr(stderr_writer, "CLOSE_TIMEOUT_S", WAIT_TIMEOUT_S)
    lines = [f"{number:06} {'é' * 99}\n" for number in range(2_000)]
    received = []
    pipe_fds = os.pipe()
    with (
        open(pipe_fds[0], encoding="utf-8") as reader,
        open(pipe_fds[1], "w", encoding="utf-8") as writer,
    ):
        output = stderr_writer.StderrWriter(writer)
        for line in lines:
            output.write(line)
        reader_thread = threading.Thread(target=lambda: [received.append(line) for line in reader])
        reader_thread.start()
        try:
            wait_until(
                lambda: any("omitted" in line for line in received), "the notice of omitted lines"
            )
            # Until the writer's thread finishes that write, another line would be dropped too.
            wait_until(lambda: not output._buffered_chars, "the end of the write")
            output.write("last\n")
        finally:
            output.close()
            writer.close()
            reader_thread.join(WAIT_TIMEOUT_S)
    delivered = [line for line in received if line[0].isdigit()]
    dropped_count = sum(int(line.split()[1]) for line in received if "omitted" in line)
    assert delivered == sorted(set(delivered) & set(lines))
    assert len(delivered) + dropped_count == len(lines)
    assert received[-1] == "last\n"
