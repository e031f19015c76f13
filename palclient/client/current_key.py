"""The access key of a running client, which follows the INI file when a key is replaced."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from palclient.config import Config
from palclient.errors import ConfigError
from palclient.formats.access_key import AccessKey


class CurrentKey:
    """The key of a configuration. ``find_config`` reads that again."""

    def __init__(self, config: Config, find_config: Callable[[], Config]) -> None:
        self._config, self._find_config = config, find_config

    def read(self) -> AccessKey | None:
        """Return the key. Reads the file if that has changed; from any thread."""
        if self._config.is_outdated():
            # A file that is being written, or is gone, changes nothing.
            with suppress(ConfigError):
                found = self._find_config()
                # The client stays with its servers, which must not get the key for others.
                is_same = found.servername == self._config.servername
                is_same = is_same and found.tls.argument == self._config.tls.argument
                if is_same and not found.key_warning:
                    self._config = found
        return self._config.access_key
