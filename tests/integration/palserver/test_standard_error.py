"""A standard error that nobody reads must not stop the server."""

import os
import subprocess
import sys
import threading
import uuid

import pytest

from palserver.state_dir import stderr_writer
from tests.support.processes.children import WAIT_TIMEOUT_S, clean_environment, wait_until

pytestmark = pytest.mark.real


@pytest.mark.long
def test_seats_are_granted_while_standard_error_is_full(server):
    """So it is in a Windows console while text is selected, and in a terminal after Ctrl-S."""
    run = ["run", "--license", server.license_file, "--state-dir", server.state_dir]
    with subprocess.Popen(
        [sys.executable, "-m", "palserver", *run], env=clean_environment({}), stderr=subprocess.PIPE
    ) as process:
        try:
            assert any(b"listens on" in line for line in process.stderr)
            users = [uuid.uuid4().hex * 7 for _ in range(200)]
            for user in users:
                assert server.checkin(server.checkout(user=user).body["id"]).status == 200
            logged = (server.state_dir / "debug.log").read_text("utf-8")
            assert len(logged) > 65_536, "a pipe holds less"
            assert users[-1][:32] in logged
            process.terminate()
            process.wait(WAIT_TIMEOUT_S)
        finally:
            process.kill()


def test_lines_that_were_left_out_are_counted(monkeypatch):
    """The others keep their order."""
    monkeypatch.setattr(stderr_writer, "MAX_BUFFERED_CHARS", 10_000)
    monkeypatch.setattr(stderr_writer, "CLOSE_TIMEOUT_S", WAIT_TIMEOUT_S)
    lines = [f"{number:06} {'é' * 99}\n" for number in range(2_000)]
    seen = []
    ends = os.pipe()
    with open(ends[0], encoding="utf-8") as reader, open(ends[1], "w", encoding="utf-8") as writer:
        output = stderr_writer.StderrWriter(writer)
        for line in lines:
            output.write(line)
        reading = threading.Thread(target=lambda: [seen.append(line) for line in reader])
        reading.start()
        try:
            wait_until(lambda: any("omitted" in line for line in seen), "the count")
            # Until its thread is back from that write, a further line would be left out too.
            wait_until(lambda: not output._buffered_chars, "the end of the write")
            output.write("last\n")
        finally:
            output.close()
            writer.close()
            reading.join(WAIT_TIMEOUT_S)
    kept = [line for line in seen if line[0].isdigit()]
    left_out = sum(int(line.split()[1]) for line in seen if "omitted" in line)
    assert kept == sorted(set(kept) & set(lines))
    assert len(kept) + left_out == len(lines)
    assert seen[-1] == "last\n"
