"""Run the Orca screen reader without sound, and read what it would say from its debug log."""

import os
import re
import subprocess
import threading
from contextlib import ExitStack, contextmanager, suppress

from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until

# Further lines of the text are indented. The voice's settings follow it.
SPEECH_ENTRY = re.compile(r"SPEECH OUTPUT: '((?:.|\n )*?)' ?(?:voice=\w+)? ?(?:\[?\{|None|\n)")


class OrcaTranscript:
    """Collects the speech in Orca's debug log, from a file descriptor that it closes afterward."""

    def __init__(self, descriptor):
        self._speech_lines = []
        self._heard_length = 0
        threading.Thread(target=self._read_log, args=[descriptor], daemon=True).start()

    def _read_log(self, descriptor):
        is_speech = False
        # Reading fails once Orca has exited.
        with suppress(OSError), open(descriptor, encoding="utf-8", errors="replace") as log:
            for line in log:
                is_speech = "SPEECH OUTPUT" in line or (is_speech and line.startswith(" "))
                if is_speech:
                    self._speech_lines.append(line)

    def read_speech(self):
        """Return everything that Orca has said, as one line."""
        utterances = SPEECH_ENTRY.findall("".join(self._speech_lines))
        return " ".join(" ".join(utterances).split())

    def wait_for_speech(self, *texts):
        """Wait until Orca says all of ``texts``; return its speech since the previous call."""

        def has_said_texts():
            speech = self.read_speech()[self._heard_length :]
            return all(text in speech for text in texts)

        try:
            wait_until(has_said_texts, f"Orca says {texts}")
        except AssertionError as error:
            raise AssertionError(f"{error}; it said: {self.read_speech()}") from None
        speech = self.read_speech()[self._heard_length :]
        self._heard_length += len(speech)
        return speech


@contextmanager
def _run_process(command, environment, **options):
    with subprocess.Popen(command, env=os.environ | environment, **options) as process:
        try:
            yield process
        finally:
            process.kill()
            process.wait(WAIT_TIMEOUT_S)


@contextmanager
def run_session_bus(environment):
    """Run a private D-Bus session, and yield ``environment`` with its address added.

    The bus starts the accessibility services on demand, and they exit with it.
    """
    command = ["dbus-daemon", "--session", "--nofork", "--print-address"]
    command.append(f"--address=unix:dir={environment['XDG_RUNTIME_DIR']}")
    with _run_process(command, environment, stdout=subprocess.PIPE, text=True) as bus:
        yield environment | {"DBUS_SESSION_BUS_ADDRESS": bus.stdout.readline().strip()}


@contextmanager
def run_orca(environment):
    """Run Orca, and yield its `OrcaTranscript` once it is ready."""
    import tty  # Windows cannot import it, but also collects these tests.

    with ExitStack() as stack:
        # Orca buffers its log unless that is a terminal.
        reader, writer = os.openpty()
        stack.callback(os.close, writer)
        tty.setraw(writer)
        transcript = OrcaTranscript(reader)
        command = ["orca", "--disable", "braille", "--debug-file", os.ttyname(writer)]
        # Prevent Orca from starting a speech server, which would outlive the test.
        stack.enter_context(_run_process(command, environment | {"SPEECHD_CMD": "/bin/false"}))
        transcript.wait_for_speech("Screen reader on")
        yield transcript
