"""Work out which changed settings a reread puts in force, and which wait for a restart."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from palclient.errors import ConfigError
from palclient.licenses.file.server_lines import ServerLine
from palserver import clock
from palserver.config.files.loader import LoadedFiles, fill_derived_settings
from palserver.config.host.machine import find_local_server_line, get_local_hostids
from palserver.config.message_context import reword_errors
from palserver.config.settings import Settings, diff_settings, merge_reloadable_settings
from palserver.model.license_lines import format_expiry_date

FileLoader = Callable[[Settings, ServerLine], LoadedFiles]


class RereadPlan(NamedTuple):
    """The files and settings that a server would run with after a reread, and after a restart.

    The two differ if a setting was changed that a running server cannot apply, such as ``listen``.

    Attributes:
        reread: The files and settings that a reread would put in force.
        restart: The files and settings of the next start.
        changes: The settings that a reread would change, each with a text like "from 30 to 45".
        waiting: The changed settings that only a restart applies, in the same form.
    """

    after_reread: LoadedFiles
    after_restart: LoadedFiles
    live_changes: Mapping[str, str]
    pending_restart: Mapping[str, str]


def plan_reread(running: LoadedFiles, load: FileLoader, flags: Sequence[str] = ()) -> RereadPlan:
    """Read the settings and files of a running server again, without putting them in force.

    ``running`` is what is in force now, and ``read`` reads the files for given settings. ``flags``
    are command-line arguments that the administrator has given to ``palserver check``; they
    override the server's own. Blocks. Raises ConfigError.
    """
    now = running.settings
    with reword_errors(now):
        wanted = now.origin.reload(flags) if now.origin else now
    live = merge_reloadable_settings(now, wanted)
    with reword_errors(wanted):
        restart = load(wanted, running.server)
        # Only a settings file is checked so strictly. Earlier releases accepted such values as
        # flags, and those must stay accepted.
        if wanted.config:
            _check_edit(now, wanted, restart)
        # Only a start applies another number of servers, and a start chooses its line by --node.
        if restart.license.is_triad != running.license.is_triad:
            find_local_server_line(restart.license, get_local_hostids(restart.license), wanted.node)
    next_settings = fill_derived_settings(wanted, restart)
    # The license of a triad cannot be read with the settings of a single server, nor the reverse.
    if live.uses_etcd != next_settings.uses_etcd or not diff_settings(live, next_settings):
        reread = restart
    elif now.tls_cert and not wanted.tls_cert:
        # TLS goes on until the restart, but the settings no longer name its files, which may be
        # deleted by now.
        plain = load(replace(live, tls_cert=None, tls_key=None, allow_plain=False), running.server)
        certificates = {**plain.certificates, "TLS": running.certificates["TLS"]}
        reread = replace(plain, tls=running.tls, certificates=certificates)
    else:
        reread = load(live, running.server)
    live = replace(live, server_key=reread.key_path)
    return RereadPlan(
        after_reread=replace(reread, settings=live),
        after_restart=replace(restart, settings=next_settings),
        live_changes=diff_settings(now, live),
        pending_restart=diff_settings(live, next_settings),
    )


def _check_edit(now: Settings, wanted: Settings, restart: LoadedFiles) -> None:
    """Raise ConfigError if the server would serve nobody after a restart with edited settings.

    ``now`` are the settings in force, ``wanted`` the edited settings, and ``restart`` the files
    that the next start would read.
    """
    if wanted.node != now.node:
        # A running server keeps its SERVER line, but a start chooses one by this setting.
        find_local_server_line(restart.license, get_local_hostids(restart.license), wanted.node)
    # `compare` judges only a certificate that replaces another one.
    first = None if now.tls_cert else restart.certificates.get("TLS")
    if first and clock.wall_s() >= first.until_s:
        raise ConfigError(
            f"{wanted.tls_cert}: the TLS certificate expired on {format_expiry_date(first.until_s)}.",
            advice="Get a new one before you restart the server.",
        )
