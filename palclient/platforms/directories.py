"""Locate the application, configuration and state directories."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from types import FrameType
from typing import Any

from palclient.errors import ConfigError
from palclient.platforms.state_override import find_fixture_state_root

USER_DIRECTORY = "config directory of the user"
SITE_DIRECTORY = "config directory of the site"
# Tools that may run a script while they remain the module ``__main__`` themselves.
_SCRIPT_RUNNERS = frozenset(
    {"cProfile", "profile", "profiling", "trace", "pdb"}
    | {"kernprof", "memory_profiler", "pprofile", "pyinstrument", "scalene", "yappi"}
)


def is_frozen() -> bool:
    """Return whether the application is a frozen executable with a bundled interpreter."""
    # PyInstaller and cx_Freeze set sys.frozen. Nuitka sets only __compiled__.
    compiled = getattr(sys.modules.get("__main__"), "__compiled__", None)
    return bool(getattr(sys, "frozen", False) or getattr(compiled, "standalone", False))


def find_application_directory() -> str | None:
    """Return the directory of the running script or executable, or None if there is none."""
    main = sys.modules.get("__main__")
    compiled = getattr(main, "__compiled__", None)
    if compiled is not None and (compiled.onefile or not compiled.standalone):
        # In these Nuitka builds, sys.executable is a temporary copy or the system's Python.
        return _find_nuitka_directory(main, compiled)
    if is_frozen():
        return os.path.dirname(os.path.realpath(sys.executable))
    file = getattr(main, "__file__", None) or _find_finished_script(main)
    if file is None:
        return None
    module = getattr(getattr(main, "__spec__", None), "name", None) or os.path.basename(file)
    if module.partition(".")[0] in _SCRIPT_RUNNERS:
        # __main__ is a profiler or debugger, rather than the application.
        file = _find_wrapped_script(file)
    script_path = os.path.realpath(file) if os.path.isabs(file) else _resolve_script_path(file)
    directory: str = os.path.dirname(script_path)
    # For a script inside a zipapp, use the directory that contains the archive.
    return os.path.dirname(directory) if os.path.isfile(directory) else directory


def _find_nuitka_directory(main: object, compiled: Any) -> str:
    """Return the directory of a Nuitka executable, also in a worker that a onefile has spawned.

    Such a worker is started from the unpacked copy, which Nuitka then reports as its directory.
    ``multiprocessing`` passes on the parent's ``sys.argv``, which names the real executable.
    """
    directory = os.path.realpath(str(compiled.containing_dir))
    file = getattr(main, "__file__", None)
    is_unpacked_copy = compiled.onefile and file and directory == _resolve_parent(file)
    if is_unpacked_copy and sys.argv and os.path.isabs(sys.argv[0]):
        return _resolve_parent(sys.argv[0])
    return directory


def _resolve_parent(path: str) -> str:
    return os.path.realpath(os.path.dirname(path))


def _find_finished_script(main: object) -> str | None:
    """Return the main script's path after it has finished, while other threads are still running.

    CPython deletes ``__main__.__file__`` at that point, but keeps the loader.
    """
    path = getattr(getattr(main, "__loader__", None), "path", None)
    # An interactive session keeps the loader of its startup file, which is not an application.
    if not isinstance(path, str) or path == os.environ.get("PYTHONSTARTUP"):
        return None
    return path


@lru_cache(maxsize=1)  # other threads may continue after the script's own code has finished
def _find_wrapped_script(runner: str) -> str:
    """Return the script that a tool such as cProfile is running, or ``runner`` if there is none.

    The script also runs as ``__main__``, so search each thread's stack for its frame.
    """
    frame: FrameType | None
    for innermost in sys._current_frames().values():  # noqa: SLF001 - a documented function
        frame = innermost
        while frame is not None:
            file = frame.f_globals.get("__file__")
            if frame.f_globals.get("__name__") == "__main__" and file and file != runner:
                return str(file)
            frame = frame.f_back
    return sys.argv[0] if sys.argv and os.path.isfile(sys.argv[0]) else runner


@lru_cache(maxsize=1)  # the working directory may change
def _resolve_script_path(file: str) -> str:
    """Return the absolute path of a script, which tools such as cProfile leave relative.

    The script may have left its initial working directory. ``python -m`` puts that into
    ``sys.path``, and shells into ``PWD``.
    """
    paths = (
        os.path.join(directory, file) for directory in ("", *sys.path, os.environ.get("PWD", ""))
    )
    return os.path.realpath(next(filter(os.path.isfile, paths), file))


def list_config_directories(app: str) -> tuple[tuple[str, str], ...]:
    """Return the user and site configuration directories as (description, path) pairs."""
    # Imported lazily: it is not needed if the INI file is next to the application.
    from platformdirs import PlatformDirs

    candidates = []
    try:
        directories = PlatformDirs(app, appauthor=False, multipath=True)
        with suppress(RuntimeError):  # In a container, the user may have no home directory.
            candidates.append((USER_DIRECTORY, directories.user_config_dir))
        site_directories = directories.site_config_dir.split(os.pathsep)
    except ValueError as error:
        raise ConfigError(f"app must be a valid directory name, got {app!r}: {error}.") from error
    candidates += [(SITE_DIRECTORY, site) for site in site_directories]
    # The XDG specification ignores relative paths. An empty entry would be the working directory.
    return tuple(candidate for candidate in candidates if os.path.isabs(candidate[1]))


def find_state_directory(app: str) -> Path:
    """Return the user's state directory. Raises ConfigError if there is no home directory."""
    if root := find_fixture_state_root():
        return root / app
    home = os.environ.get("HOME")
    if home and sys.platform != "win32":
        return _get_cached_state_directory(app, home, os.environ.get("XDG_STATE_HOME"))
    return _query_state_directory(app)


@lru_cache(maxsize=8)
def _get_cached_state_directory(app: str, *_variables: str | None) -> Path:
    """Return the state directory, cached by the environment variables that determine it.

    Every checkout looks there for borrowed seats, and platformdirs would take 5% of its time.
    """
    return _query_state_directory(app)


def _query_state_directory(app: str) -> Path:
    """Get the user's state directory from platformdirs. Raises ConfigError if there is none."""
    from platformdirs import user_state_path

    # Older versions of platformdirs return a path that begins with "~" instead of raising.
    with suppress(RuntimeError):
        if (directory := user_state_path(app, appauthor=False)).is_absolute():
            return directory
    raise ConfigError(
        f"Cannot locate the state directory for {app}: this user has no home directory.",
        advice="Set HOME or XDG_STATE_HOME to an absolute path.",
    )


def find_borrowed_directory() -> Path:
    """Return the directory that stores the user's borrowed seats. Raises ConfigError."""
    return find_state_directory("palclient") / "borrowed"


def has_borrowed_files() -> bool:
    """Return whether the user might have a borrowed seat, without opening any file."""
    try:
        # This runs on every checkout, and ``Path.glob`` is several times slower.
        names = os.listdir(f"{find_state_directory('palclient')}/borrowed")
    except (ConfigError, ImportError, OSError):  # Includes running out of file descriptors.
        return False
    return any(name.endswith(".json") for name in names)
