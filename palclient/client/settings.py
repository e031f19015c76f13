"""Read a client's settings, and read their files again while the program runs."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from copy import copy
from functools import lru_cache
from math import inf
from pathlib import Path
from typing import Any, Protocol

from palclient import logs
from palclient.client import wall_clock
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


class Routes(Protocol):
    """The part of a ``Family`` that keeps its routes."""

    def find_route(
        self,
        config: Config,
        connector: Connector,
        former: Route | None,
        *,
        warns: bool = True,
        checks: bool = False,
    ) -> Route:
        """Return the route for a configuration. Blocks; raises ConfigError."""

    def renew_route(self, route: Route) -> Route:
        """Replace ``route`` by a copy that knows no master or cluster ID, and return the copy."""


class Settings:
    """Finds a client's settings in its INI files, and keeps the latest usable result.

    The environment variables and the working directory are captured by `read_first`, and later
    changes to them are ignored. After that, only an edit of an INI file or of the file of trusted
    certificates changes the result.

    Attributes:
        search: The arguments for ``find_servername``, which say where to look for the settings.
        config: The latest settings that were read without an error; None before the first read.
        route: The route to the servers that ``config`` names.
        current: The route on which new checkouts begin. It is normally ``route``. When an INI file
            was changed to name other servers, it stays the old route until the new servers have
            served a request, since they may not be running yet.
        error: Why the latest read failed; None if it succeeded.
        is_fixed: Whether reading the files again is pointless. That is so when an argument or an
            environment variable names the servers, and no file of trusted certificates is used.
        is_default: Whether the client was created implicitly by ``palclient.checkout``, and not by
            the application.
    """

    def __init__(self, search: Mapping[str, Any], connector: Connector, routes: Routes) -> None:
        self.search = search
        self.connector = connector
        self._routes = routes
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
        """Read the settings with the present environment variables, and return their route.

        Blocks for the disk, and raises ConfigError.

        Args:
            found: The result of ``find_servername``, if the caller has it already.
            typed: Servers that the user has typed into the dialog. They replace the servers in the
                INI files until an INI file changes.
        """
        search = self.search if typed is None else {**self.search, "servers": typed}
        try:
            config = found or find_servername(**search)
            route = self._routes.find_route(config, self.connector, self.route, warns=found is None)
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
        """Return a new `Settings` that searches the same places, and has not read them yet.

        Reading the copy does not change this object.
        """
        other = Settings(self.search, self.connector, self._routes)
        other.route = self.route
        return other

    def has_same_variables(self, other: Settings) -> bool:
        """Return whether ``other`` was read with the same environment variables."""
        own, others = self._environment.environ, other._environment.environ
        return all(own.get(name) == others.get(name) for name in VARIABLES)

    def adopt(self, other: Settings) -> None:
        """Replace this object's configuration, route and environment with those of ``other``.

        ``other`` must be a `copy` of this object that has read its settings successfully.
        """
        assert other.config is not None and other.route is not None  # noqa: PT018
        self.search, self._environment = other.search, other._environment
        self._overruled = other._overruled
        self._keep(other.config, other.route)

    def note_served(self, former: Route, route: Route) -> None:
        """Send new checkouts over ``route`` instead of ``former``, now that ``route`` has worked.

        Does nothing if new checkouts already use a route other than ``former``.
        """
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
        """Return whether reading the settings again could give a route other than ``route``."""
        return not self.is_fixed or self.route is not route or route.knowledge.is_superseded

    def start_reading(self, since: float) -> None:
        """Start a thread that reads the INI files again, so that a slow disk blocks no caller.

        No thread starts if a read is still running, or if the last read began after the monotonic
        time ``since``.
        """
        if self.route is not None and self.route.knowledge.is_superseded:
            self.route = self._routes.renew_route(self.route)
        if not (self.is_fixed or self._is_reading or self._read_at > since):
            self._is_reading = True
            self._read_at = monotonic()
            try:
                start_thread(self._read_on_thread, "palclient-settings")
            except RuntimeError:  # the system has no thread left
                self._is_reading = False

    def read_flow(self, wait_s: float, *, fresh_s: float = 0.0) -> Flow[None]:
        """Read the INI files again on another thread, and wait for the result.

        No new read starts if one began within the last ``fresh_s`` seconds. The waiting ends at the
        latest ``wait_s`` seconds after the read began, even if the read has not finished.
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
        route = self._routes.find_route(found, self.connector, self.route, checks=not is_first)
        if is_first:
            self._freeze(found, self._environment)
        self._keep(found, route)

    def _note_failure(self, error: ConfigError) -> None:
        if self.config is not None and self.error is None:
            logs.write("warning", "The former settings stay in force: %s", error.message)
        self.error = copy(error)

    def _check_not_replaced(self, found: Config) -> None:
        """Raise ConfigError if the INI file in use went missing less than 10 s ago.

        ``found`` is the result of a new search for INI files. An editor may delete a file before it
        writes the new version, and in that gap the search could find another, outdated file. For
        example, if the file is deleted at 12:00:00, a read at 12:00:04 raises, and a read at
        12:00:11 accepts the other file. A file that has lost its SERVERNAME counts as missing too.
        """
        if (path := _find_gone_file(self.config, found)) is None:
            return
        now = monotonic()
        if self._gone_at is None:
            # The file went when its folder was last changed, but not before the last good read.
            self._gone_at = min(now, max(self._found_at, now - _measure_age_s(path)))
        if now < self._gone_at + GONE_S:
            raise ConfigError(
                f"{path} is gone, or names no server. Other files count after {GONE_S:g} s."
            )


def _name_version(config: Config) -> object:
    """Return a fingerprint of the INI files from which ``config`` was read.

    The fingerprint changes when one of these files changes, or when this process saves any INI
    file.
    """
    return config.servername, config.mtime_ns, config.size_bytes, config.site_file, len(saved_files)


def _find_gone_file(former: Config | None, found: Config) -> str | None:
    """Return the path of an INI file that has gone between two reads of the settings, or None.

    ``former`` is the result of the earlier read, and ``found`` of the later. Two files are checked:
    the file that set SERVERNAME, and the site's file that supplied further settings.
    """
    if former is None:
        return None
    if any(step.place == former.source for step in found.trail[:-1]):
        return former.path
    is_alone = found.source == former.source and found.site_file is None
    return former.site_file[0] if is_alone and former.site_file else None


def _measure_age_s(path: str) -> float:
    """Return how many seconds ago a file was changed. If it is gone, use the time of its folder."""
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
