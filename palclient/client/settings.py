"""Where a running client finds its settings, so that it can read their files again."""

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
from palclient.client.family import Family
from palclient.client.route import Route
from palclient.config import (
    PATH_VARIABLES,
    SERVERNAME_VARIABLE,
    Config,
    TypedServers,
    check_search,
    find_servername,
)
from palclient.core.checkout import sleep
from palclient.core.flow import Flow
from palclient.environment import Environment, get_environment
from palclient.errors import ConfigError
from palclient.folders import SITE_DIRECTORY, USER_DIRECTORY
from palclient.platforms.clock import monotonic
from palclient.platforms.locks import start_thread
from palclient.values import replace

# How often a flow checks whether the thread has read the files.
POLL_S = 0.005


class Settings:
    """The search for a configuration, and its latest usable result.

    The first read that succeeds fixes the arguments, the variables and the working directory. After
    it only the content of files can change the result.

    Attributes:
        search: The arguments of ``find_servername``.
        config: The latest configuration that was usable; None before the first.
        route: The route for that configuration.
        error: Why the latest read in the background failed; None if it succeeded.
        is_fixed: No file sets the servers, so they never change.
    """

    def __init__(self, search: Mapping[str, Any], family: Family[Any]) -> None:
        self.search = search
        self.config: Config | None = None
        self.route: Route | None = None
        self.error: ConfigError | None = None
        self.is_fixed = False
        self._family = family
        self._environment = get_environment()
        # What the files said when the user typed other servers, which are not saved yet.
        self._overruled: Config | None = None
        self._is_reading = False
        self._read_at = -inf

    def read_first(self, found: Config | None = None, typed: TypedServers | None = None) -> Route:
        """Return the route for the settings as they are now. Blocks; raises ConfigError.

        ``found`` is the result of the search, if the caller has it. ``typed`` replaces the servers
        of the files, until a file changes.
        """
        search = self.search if typed is None else {**self.search, "servers": typed}
        config = found or find_servername(**search)
        route = self._family.find_route(config, typed and typed.access_key, warns=found is None)
        if typed is not None:
            with suppress(ConfigError):
                self._overruled = find_servername(**self.search)
        self._keep(config, route)
        return route

    def _keep(self, config: Config, route: Route) -> None:
        if self.config is None:
            search, self._environment = self.search, self._freeze(config)
            self.search = {**search, "ini": make_absolute(search["ini"])}
            variable = self._environment.environ.get(SERVERNAME_VARIABLE, "").strip()
            self.is_fixed = search["servers"] is not None or bool(variable and not search["ini"])
        self.config = config
        self.route = route
        self.error = None

    def _freeze(self, config: Config) -> Environment:
        """Return an environment that keeps the present variables and folders."""
        live = self._environment
        variables = dict(live.environ)
        for name in PATH_VARIABLES:
            if variables.get(name, "").strip():
                variables[name] = make_absolute(variables[name].strip())
        # A search that ended before these folders has not loaded platformdirs, which takes time.
        if not config.source.startswith((USER_DIRECTORY, SITE_DIRECTORY)):
            return replace(live, environ=variables)
        folders = live.config_directories(check_search(self.search["app"], None)[0])
        return replace(live, environ=variables, config_directories=lambda _: folders)

    def read_if_changed(self) -> None:
        """Read the file again if it has changed, which may bring a new access key. Blocks."""
        if self.config is not None and self.config.is_outdated():
            self._read_again()

    def read_flow(self, wait_s: float, *, fresh_s: float = 0.0) -> Flow[None]:
        """Read the files again, unless that began within the last ``fresh_s`` seconds.

        A thread reads them, since a file on a share may hang. The flow ends at the latest
        ``wait_s`` seconds after that thread began, and no second thread starts while it hangs.
        """
        now = monotonic()
        if not (self.is_fixed or self._is_reading or now < self._read_at + fresh_s):
            self._is_reading = True
            self._read_at = now
            try:
                start_thread(self._read_on_thread, "palclient-settings")
            except RuntimeError:  # the system has no thread left
                self._is_reading = False
        until = self._read_at + wait_s
        while self._is_reading and now < until:
            now = yield from sleep(now, min(until, now + POLL_S))

    def _read_on_thread(self) -> None:
        try:
            self._read_again()
        except Exception as error:  # noqa: BLE001 - such as a warning that the program made an error
            self._note_failure(ConfigError(f"The settings cannot be read again: {error!r}"))
        finally:
            self._is_reading = False

    def _read_again(self) -> None:
        """Read the files. One that is gone, half written or invalid changes nothing."""
        try:
            found = find_servername(**self.search, environment=self._environment)
            self._check_not_skipped(found)
            if self._overruled is None or _identify(found) != _identify(self._overruled):
                self._keep(found, self._family.find_route(found))
        except ConfigError as error:
            self._note_failure(error)

    def _note_failure(self, error: ConfigError) -> None:
        if self.config is not None and self.error is None:
            logs.write("warning", "The former settings stay in force: %s", error.message)
        self.error = copy(error)

    def _check_not_skipped(self, found: Config) -> None:
        """Raise ConfigError if the search has passed over the file that was in force.

        While that file is being replaced, a file of lower rank may name servers of long ago.
        """
        for step in found.trail[:-1]:
            if self.config is not None and step.place == self.config.source:
                raise ConfigError(f"{self.config.path}: {step.found}.")


def _identify(config: Config) -> object:
    return config.servername, config.mtime_ns, config.size_bytes, config.site_file


def make_absolute(path: Any) -> Any:
    """Return a path that no change of the working directory affects; anything else as it is."""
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
