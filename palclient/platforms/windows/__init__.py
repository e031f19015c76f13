"""Windows API bindings, using ctypes. Only `palclient.platforms` imports this package.

Start with ``api.py``, which has the helpers for declaring Win32 functions.

    files.py         open and replace files, preserving Windows error codes
    access_lists.py  restrict access to the current user, administrators and the system
    registry.py      registry access
    machine.py       machine ID, network adapters and memory
    processes.py     the Windows implementation of `palclient.platforms.processes`
    jobs.py          job objects, which group a process with its descendants
    commands.py      command lines; importable on any platform
    services.py      manage services and run as one; requires pywin32
    session_end.py   clean up on console close, logoff and shutdown
    console.py       consoles and pipes
    clipboard.py     clipboard access
    proactor.py      keep asyncio listening when a client resets its connection during accept
"""
