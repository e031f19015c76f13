"""Read a client's settings, and read their files again while the program runs."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from copy import copy
from functools import lru_cache
from math import inf
from pathlib import Path
from typing import Any

from palclient import logs
from palclient.client import wall_clock
from palclient.client.family import Family
from palclient.client.route import Connector, Route
from palclient.config import (
    PATH_VARIABLES,
    SERVERNAME_VARIABLE,
    VARIABLES,
    Config,
    TypedServers,
    check_search,
    find_servername,
    saved_files,
)
from palclient.core.checkout import sleep
from palclient.core.flow import Flow
from palclient.environment import Environment, get_environment
from palclient.errors import ConfigError
from palclient.folders import SITE_DIRECTORY, USER_DIRECTORY
from palclient.platforms.clock import monotonic
from palclient.platforms.locks import start_thread
from palclient.values import replace

# The first and the longest pause of a flow that waits for the thread which reads the files.
FIRST_POLL_S, POLL_S = 0.0005, 0.01
# How long an INI file may be missing, as while it is replaced, before the next file of the search
# counts; see `Settings._check_not_replaced`.
GONE_S = 10.0


class Settings:
    """A client's search for its configuration, and the latest usable result.

    `read_first` fixes the variables and the working directory. After it only the content of files
    can change the result: of the INI files, and of the file of trusted certificates.

    Attributes:
        search: The arguments of ``find_servername``.
        config: The latest configuration that was usable; None before the first.
        route: The route for that configuration.
        current: The route on which new calls begin. It becomes ``route`` when a call or a lease
            has been served there, so a redirect to servers that do not run yet breaks nothing.
        error: Why the latest read failed; None if it succeeded.
        is_fixed: No file can change the route.
        is_default: They belong to a client behind ``checkout``, whose sessions others use too.
    """

    def __init__(self, search: Mapping[str, Any], connector: Connector, family: Family) -> None:
        self.search = search
        self.connector = connector
        self.family = family
        self.config: Config | None = None
        self.route: Route | None = None
        self.current: Route | None = None
        self.error: ConfigError | None = None
        self.is_fixed = self.is_default = False
        self._environment = get_environment()
        # What the files said when the user typed other servers, which are not saved yet.
        self._overruled: object = None
        self._is_reading = False
        # When the latest read began, and when the latest one that succeeded ended.
        self._read_at = self._found_at = -inf
        self._gone_at: float | None = None

    def read_first(self, found: Config | None = None, typed: TypedServers | None = None) -> Route:
        """Read the settings with the present variables; return their route. Raises ConfigError.

        Blocks for reading files. ``found`` is the result of ``find_servername``, if the caller has
        it. ``typed`` are servers from the dialog, which replace the files' until a file changes.
        """
        search = self.search if typed is None else {**self.search, "servers": typed}
        try:
            config = found or find_servername(**search)
            route = self.family.find_route(config, self.connector, self.route, warns=found is None)
        except ConfigError as error:
            self.error = copy(error)
            raise
        if typed is not None:
            with suppress(ConfigError):
                self._overruled = _name_version(find_servername(**self.search))
        self._freeze(config, get_environment())
        self._keep(config, route)
        return route

    def copy(self) -> Settings:
        """Return new settings with the same arguments, to be read without affecting these."""
        other = Settings(self.search, self.connector, self.family)
        other.route = self.route
        return other

    def has_same_variables(self, other: Settings) -> bool:
        """Return whether ``other`` was read with the same environment variables."""
        own, others = self._environment.environ, other._environment.environ
        return all(own.get(name) == others.get(name) for name in VARIABLES)

    def adopt(self, other: Settings) -> None:
        """Take over the environment variables and the route that ``other``, a copy, has read."""
        assert other.config is not None and other.route is not None  # noqa: PT018
        self.search, self._environment = other.search, other._environment
        self._overruled = other._overruled
        self._keep(other.config, other.route)

    def note_served(self, former: Route, route: Route) -> None:
        """Note that servers on ``route`` have served; new calls use it in place of ``former``."""
        if self.current is former:
            self.current = route

    def _keep(self, config: Config, route: Route) -> None:
        variable = self._environment.environ.get(SERVERNAME_VARIABLE, "").strip()
        is_given = self.search["servers"] is not None or bool(variable and not self.search["ini"])
        self.is_fixed = is_given and route.address.ca_content is None
        self.config = config
        self.route = route
        self.error = self._gone_at = None
        self._found_at = monotonic()

    def _freeze(self, config: Config, live: Environment) -> None:
        """Store the present environment variables and folders for all later reads of the files.

        Paths become absolute, so that a change of the working directory selects no other file.
        """
        variables = dict(live.environ)
        for name in PATH_VARIABLES:
            if variables.get(name, "").strip():
                variables[name] = make_absolute(variables[name].strip())
        self.search = {**self.search, "ini": make_absolute(self.search["ini"])}
        self._environment = replace(live, environ=variables)
        # A search that ended before these folders has not loaded platformdirs, which takes time.
        if config.source.startswith((USER_DIRECTORY, SITE_DIRECTORY)):
            folders = live.config_directories(check_search(self.search["app"], None)[0])
            self._environment = replace(self._environment, config_directories=lambda _: folders)

    def may_leave(self, route: Route) -> bool:
        """Return whether `start_reading` can lead to another route than this one."""
        return not self.is_fixed or self.route is not route or route.knowledge.is_superseded

    def start_reading(self, since: float) -> None:
        """Have the files read again, unless a read began after ``since``. Does not block.

        A thread reads them, since a file on a share may hang. No second thread starts meanwhile.
        """
        if self.route is not None and self.route.knowledge.is_superseded:
            self.route = self.family.renew_route(self.route)
        if not (self.is_fixed or self._is_reading or self._read_at > since):
            self._is_reading = True
            self._read_at = monotonic()
            try:
                start_thread(self._read_on_thread, "palclient-settings")
            except RuntimeError:  # the system has no thread left
                self._is_reading = False

    def read_flow(self, wait_s: float, *, fresh_s: float = 0.0) -> Flow[None]:
        """Read the files again, unless a read began within the last ``fresh_s`` seconds.

        The flow ends with the read, but at the latest ``wait_s`` seconds after the read began.
        """
        now, pause_s = monotonic(), FIRST_POLL_S
        self.start_reading(now - fresh_s)
        until = self._read_at + wait_s
        while self._is_reading and now < until:
            now = yield from sleep(now, min(until, now + pause_s))
            pause_s = min(2 * pause_s, POLL_S)

    def _read_on_thread(self) -> None:
        try:
            self._read_again()
        except ConfigError as error:
            self._note_failure(error)
        except Exception as error:  # noqa: BLE001 - such as a warning that the program made an error
            self._note_failure(ConfigError(f"The settings cannot be read again: {error!r}"))
        finally:
            self._is_reading = False

    def _read_again(self) -> None:
        """Read the INI files again. If they are unusable, raise ConfigError and change nothing."""
        found = find_servername(**self.search, environment=self._environment)
        self._check_not_replaced(found)
        if self._overruled == _name_version(found):
            return
        self._overruled = None
        is_first = self.config is None
        route = self.family.find_route(found, self.connector, self.route, checks=not is_first)
        if is_first:
            self._freeze(found, self._environment)
        self._keep(found, route)

    def _note_failure(self, error: ConfigError) -> None:
        if self.config is not None and self.error is None:
            logs.write("warning", "The former settings stay in force: %s", error.message)
        self.error = copy(error)

    def _check_not_replaced(self, found: Config) -> None:
        """Raise ConfigError if the INI file in force has been missing for less than 10 s.

        A tool may delete the file before it writes the new one, and meanwhile the search may find
        another file with servers of long ago. The 10 s count from the deletion, as the folder's
        time shows it, but at the earliest from the last good read. For a file deleted at 12:00:00,
        a read at 12:00:04 keeps the former servers, and a read at 12:00:11 takes the other file,
        even if it is the first to notice. A file that has lost its SERVERNAME counts as missing.
        """
        if (path := _find_gone_file(self.config, found)) is None:
            return
        now = monotonic()
        if self._gone_at is None:
            self._gone_at = min(now, max(self._found_at, now - _measure_age_s(path)))
        if now < self._gone_at + GONE_S:
            raise ConfigError(f"{path} is gone, or names no server; it may be being replaced.")


def _name_version(config: Config) -> object:
    """Return a value that changes when a file of this search changes, or this process saves one."""
    return config.servername, config.mtime_ns, config.size_bytes, config.site_file, len(saved_files)


def _find_gone_file(former: Config | None, found: Config) -> str | None:
    """Return the path of an INI file that ``former`` was read from, and ``found`` no longer is.

    That is the file with SERVERNAME, or the site's file that added other settings; None if neither.
    """
    if former is None:
        return None
    if any(step.place == former.source for step in found.trail[:-1]):
        return former.path
    is_alone = found.source == former.source and found.site_file is None
    return former.site_file[0] if is_alone and former.site_file else None


def _measure_age_s(path: str) -> float:
    """Return how many seconds ago a file was changed; for a deleted file, its folder."""
    for each in (Path(path), *Path(path).parents):
        with suppress(OSError):
            return wall_clock.read_clock() - each.stat().st_mtime
    return 0.0


def make_absolute(path: Any) -> Any:
    """Return a path as an absolute one; any other value, such as None, is returned unchanged."""
    if not (isinstance(path, (str, os.PathLike)) and (text := os.fspath(path))):
        return path
    try:
        return _normalize_if_absolute(text) or str(Path(text).absolute())
    except (OSError, TypeError):  # the directory was deleted, or the path is of bytes
        return path


@lru_cache(maxsize=64)  # pathlib would take a third of the time of a call of ``seat``
def _normalize_if_absolute(text: str) -> str | None:
    path = Path(text)
    return str(path) if path.is_absolute() else None
