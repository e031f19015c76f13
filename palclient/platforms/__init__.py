"""Platform-specific code, shared by palclient and both servers.

Belongs here: Windows and macOS calls, each with its counterpart on other systems.
Does not: licensing logic or third-party imports, except platformdirs, tenacity and pywin32.

    files.py            private files, file locks and file replacement
    atomic_write.py     replace a file so that readers see the old or the new content
    file_in_use.py      retry while another process has a file locked
    directories.py      the application, configuration and state directories
    cifs.py             Windows permissions on an SMB share that Linux has mounted
    state_override.py   the state directory under the pytest fixtures
    ownership.py        explain why a server cannot write to its directory
    processes.py        start, suspend and terminate child processes (POSIX: posix_processes.py)
    locks.py            threads and locks that work under gevent and in signal handlers
    main_thread.py      inspect, wake and signal the main thread
    native_signals.py   detect signal handlers installed by C libraries
    loops.py            the servers' event loop
    clock.py            a monotonic clock that includes system sleep
    console.py          terminals, pipes and logoff notifications
    browser.py          open a URL from a frozen application
    extras.py           the pip argument that adds an extra to this installation
    addresses.py        local IP addresses
    resolver.py         DNS lookups, and a cache that outlasts an outage
    machine.py          machine ID, network adapters and memory (firmware UUID: smbios.py)
    registry.py         the interface to the Windows registry
    macos.py, windows/  operating system bindings
"""

import sys

MAX_WAIT_S = 0.2 if sys.platform == "win32" else float("inf")
"""Maximum lock wait on the caller's thread. On Windows, Ctrl-C cannot interrupt the wait."""

CONNECTION_REFUSED_DELAY_S = 2.5 if sys.platform == "win32" else 0.0
"""Time to detect a closed port. Windows retries a refused connection for about 2 s."""


def preload_system_modules() -> None:
    """Import what this package needs to lock and replace files, and to identify the computer."""
    if sys.platform == "win32":
        import getpass  # noqa: F401

        from palclient.platforms.windows import access_lists, files, machine  # noqa: F401
    else:
        import encodings.ascii  # noqa: F401
        import fcntl  # noqa: F401
    if sys.platform == "darwin":
        import ctypes  # noqa: F401
        import subprocess  # noqa: F401
