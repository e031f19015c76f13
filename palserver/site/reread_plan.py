"""Work out which changed settings a reread puts in force, and which wait for a restart."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from palclient.licenses.file.server_lines import ServerLine
from palserver.site.loaded_files import Files, with_defaults
from palserver.site.settings import Settings, differences, with_reread

Read = Callable[[Settings, ServerLine], Files]


class Plan(NamedTuple):
    """What a reread and a restart would each make of the files on the disk of a running server.

    Attributes:
        reread: The files that a reread would put in force, with their settings.
        restart: The files and the settings of the next start.
        changes: The settings that a reread would change, as `differences` gives them.
        waiting: The settings that a restart would change after that.
    """

    reread: Files
    restart: Files
    changes: Mapping[str, str]
    waiting: Mapping[str, str]


def make_plan(running: Files, read: Read, flags: Sequence[str] = ()) -> Plan:
    """Read the settings, with further ``flags``, and their files. Blocks. Raises ConfigError."""
    now = running.settings
    wanted = now.origin.reload(flags) if now.origin else now
    live = with_reread(now, wanted)
    restart = read(wanted, running.server)
    next_settings = with_defaults(wanted, restart)
    # The license of a triad cannot be read with the settings of a single server, nor the reverse.
    if live.uses_etcd != wanted.uses_etcd or not differences(live, next_settings):
        reread = restart
    else:
        reread = read(live, running.server)
    live = replace(live, server_key=reread.key_path)
    return Plan(
        reread=replace(reread, settings=live),
        restart=replace(restart, settings=next_settings),
        changes=differences(now, live),
        waiting=differences(live, next_settings),
    )
