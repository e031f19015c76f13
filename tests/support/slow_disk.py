"""Delay or fail the real flushes of a command and its children. Needs Linux 5.19, but not root.

A seccomp filter hands each ``fsync`` and ``fdatasync`` to the test. Unlike ``LD_PRELOAD``, this
also reaches etcd, which is written in Go. Run as a script, this file installs that filter.
"""

import ctypes
import os
import platform
import select
import socket
import struct
import sys
import tempfile
import threading
import time
from contextlib import suppress

# The numbers of seccomp, fsync and fdatasync.
SYSCALLS = {"x86_64": (317, 74, 75), "aarch64": (277, 82, 83)}

# From linux/prctl.h, linux/bpf_common.h and linux/seccomp.h.
PR_SET_NO_NEW_PRIVS = 38
BPF_LOAD_WORD, BPF_JUMP_IF_EQUAL, BPF_RETURN = 0x20, 0x15, 0x06
SET_MODE_FILTER = 1
FLAG_NEW_LISTENER = 1 << 3
FLAG_WAIT_KILLABLE_RECV = 1 << 5  # Otherwise, each of Go's signals would restart the delay.
RET_ALLOW, RET_USER_NOTIF = 0x7FFF0000, 0x7FC00000
IOCTL_RECEIVE, IOCTL_SEND = 0xC0502100, 0xC0182101
NOTIFICATION_BYTES = 80
FLAG_CONTINUE = 1

POLL_INTERVAL_MS = 5


def slow_disk_skip_reason():
    """Return why flushes cannot be delayed on this machine, or an empty string."""
    if sys.platform != "linux" or platform.machine() not in SYSCALLS:
        return "needs Linux on x86-64 or ARM64"
    kernel = tuple(int(part) for part in platform.release().partition("-")[0].split(".")[:2])
    return "needs Linux 5.19 or later" if kernel < (5, 19) else ""


class SlowDisk:
    """The disk of every command that starts with `command_prefix`. It is fast at first.

    Exit the context only after those commands, because their flushes fail afterwards.

    Attributes:
        delay_s: How long each flush takes. A change also applies to the pending ones.
        error: The errno with which a flush fails after that delay, or 0.
        pending_flushes: When each delayed flush began, by its listener and ID.
    """

    def __init__(self):
        self.delay_s = 0.0
        self.error = 0
        self.pending_flushes = {}
        self._is_closed = False
        self._thread = threading.Thread(target=self._serve, daemon=True)

    def __enter__(self):
        # A socket's path must be short, so it is not in the test's directory.
        self._directory = tempfile.TemporaryDirectory()
        path = f"{self._directory.name}/socket"
        self._socket = socket.create_server(path, family=socket.AF_UNIX)
        self.command_prefix = [sys.executable, "-I", "-S", __file__, path]
        self._thread.start()
        return self

    def __exit__(self, *_error):
        self._is_closed = True
        self._thread.join()
        self._socket.close()
        self._directory.cleanup()

    def _serve(self):
        listeners = []
        poller = select.poll()
        poller.register(self._socket, select.POLLIN)
        while not self._is_closed:
            for descriptor, events in poller.poll(POLL_INTERVAL_MS):
                if descriptor == self._socket.fileno():
                    with self._socket.accept()[0] as connection:
                        (listener,) = socket.recv_fds(connection, 1, 1)[1]
                    listeners.append(listener)
                    poller.register(listener, select.POLLIN)
                elif events & select.POLLIN:
                    self._receive_flush(descriptor)
                elif events & select.POLLHUP:  # The command has exited.
                    poller.unregister(descriptor)
            self._finish_due_flushes()
        for listener in listeners:
            os.close(listener)

    def _receive_flush(self, listener):
        import fcntl

        notification = bytearray(NOTIFICATION_BYTES)
        with suppress(FileNotFoundError):  # The caller was killed.
            fcntl.ioctl(listener, IOCTL_RECEIVE, notification)
            (flush_id,) = struct.unpack_from("Q", notification)
            self.pending_flushes[listener, flush_id] = time.monotonic()

    def _finish_due_flushes(self):
        import fcntl

        for (listener, flush_id), began_at in list(self.pending_flushes.items()):
            if time.monotonic() >= began_at + self.delay_s:
                del self.pending_flushes[listener, flush_id]
                error = self.error
                reply = struct.pack("QqiI", flush_id, 0, -error, 0 if error else FLAG_CONTINUE)
                with suppress(FileNotFoundError):
                    fcntl.ioctl(listener, IOCTL_SEND, reply)


def _install_filter():
    """Make this process's flushes wait for a reply, and return the descriptor to reply on."""
    seccomp, fsync, fdatasync = SYSCALLS[platform.machine()]
    instructions = [
        (BPF_LOAD_WORD, 0, 0, 0),  # the number of the system call
        (BPF_JUMP_IF_EQUAL, 2, 0, fsync),
        (BPF_JUMP_IF_EQUAL, 1, 0, fdatasync),
        (BPF_RETURN, 0, 0, RET_ALLOW),
        (BPF_RETURN, 0, 0, RET_USER_NOTIF),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *row) for row in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl(PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    flags = FLAG_NEW_LISTENER | FLAG_WAIT_KILLABLE_RECV
    listener = libc.syscall(*map(ctypes.c_long, (seccomp, SET_MODE_FILTER, flags)), program)
    if listener < 0:
        raise OSError(ctypes.get_errno(), "cannot install the seccomp filter")
    return listener


if __name__ == "__main__":
    socket_path, *command = sys.argv[1:]
    with socket.socket(socket.AF_UNIX) as test_connection:
        test_connection.connect(socket_path)
        socket.send_fds(test_connection, [b"-"], [_install_filter()])
    os.execvp(command[0], command)  # noqa: S606 - the test chooses the command
