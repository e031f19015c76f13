"""Run the etcd member of this machine for as long as the server runs: ``--with-etcd``.

If the etcd member has data from an earlier run, it is simply started. Otherwise the server asks the
other two members whether they already have a cluster. If so, the member *joins* that cluster in the
place of a lost member. If not, it *founds* a new cluster together with them. If they do not answer,
it starts as a founder, and starts over if they turn out to have a cluster.

etcd reads the certificates that it trusts only at its start, so it is restarted when the public
keys on the SERVER lines change.

A member whose data conflicts with both others is kept stopped until etcd is rebuilt. It is not
replaced automatically, because it may have the only copy of the newest data.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import re
import shutil
import socket
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path

from palclient.errors import ConfigError, PalError, explain
from palclient.platforms.files import make_private_directory, open_private
from palclient.platforms.processes import start_dependent
from palserver import clock
from palserver.config.etcd_mode import MANAGED_ETCD_DIR
from palserver.config.files.loader import LoadedFiles
from palserver.config.settings import Settings
from palserver.install.program import find_etcd
from palserver.model.addresses import is_loopback
from palserver.model.alerts import Alert, abbreviate_names
from palserver.triad import configuration
from palserver.triad.etcd import versions
from palserver.triad.etcd.client import EtcdClient, EtcdError, Json
from palserver.triad.etcd.gateway import cancel_and_wait
from palserver.triad.etcd.health import REBUILD_MANAGED_ADVICE
from palserver.triad.etcd.member_config import (
    EtcdMember,
    build_member_config,
    election_timeout_ms,
    listen_address,
    reconcile_members,
)
from palserver.triad.etcd.tls_probe import explain_trust_failure, probe_tls, query_peer_port
from palserver.triad.managed_etcd.divergence_monitor import CHECK_INTERVAL_S, DivergenceMonitor
from palserver.triad.managed_etcd.membership import explain_orphaned_member, replace_lost_member

REQUEST_TIMEOUT_S = 3.0
POLL_INTERVAL_S = 0.25
WRONG_CLUSTER_CHECKS = 3
"""How many checks in a row must show that a new etcd member has begun a cluster by mistake.

That happens when it starts without data while the other two members cannot be reached, although
they already have a cluster. Its data is then deleted, and it joins their cluster.
"""

STOP_TIMEOUT_S = 3.0
"""How long a stopping etcd gets to pass on its leadership. Killing it then loses no data."""

STABLE_AFTER_S = 10.0
"""How long the etcd process must run before the warnings about its earlier failures end.

It is also the longest pause between two attempts to start the process.
"""

TLS_PROBE_INTERVAL_S = 5.0
"""The pause between two tests of whether the other etcd members accept this one's certificate."""

MAX_LOG_BYTES = 10 << 20
LOG_TAIL_BYTES = 1 << 16

# The shell becomes etcd. Its child ends the process group when the pipe from the server closes,
# which it also does when the server is killed. On Windows a job object does that.
_EXIT_WITH_PARENT_SCRIPT = 'exec 3<&0; (read _ <&3; kill -s KILL 0) & exec "$@" </dev/null 3<&-'

# etcd would take them for its own: systemd's socket, its settings, a proxy for its peers.
_is_excluded_variable = re.compile(
    r"NOTIFY_SOCKET|ETCD_(?!UNSUPPORTED_ARCH).*|HTTPS?_PROXY", re.IGNORECASE
).fullmatch
# How etcd ends if its data is older than what the cluster knows of the member.
_find_outdated = re.compile(r"tocommit\(\d+\) is out of range|permanently removed").search
_find_fatal = re.compile(r'"level":"(?:fatal|panic)"|^panic:').search
# How etcd refuses a peer whose address is not one that the peer's certificate stands for.
_find_rejected_addresses = re.compile(
    r'"remote-addr":"\[?([\w.:%]+?)\]?:\d+".*(?:match any of DNSNames|certificate is valid for)'
).findall

_OUTDATED_DATA_ADVICE = (
    "Its data is outdated. If another machine has its place, and it is to take that back, delete"
    f" the folder etcd in its state folder. {REBUILD_MANAGED_ADVICE}"
)
_NO_DATA_ADVICE = (
    f"It has no data, and can join only while both other members run. {REBUILD_MANAGED_ADVICE}"
)

log = logging.getLogger("palserver")


class EtcdSupervisor:
    """Runs this machine's etcd member as a child process, with its files in the state folder.

    It keeps the list ``alerts`` filled with warnings about the process. The constructor raises
    ConfigError if the etcd program is missing or its ports are taken.

    Attributes:
        members: All three etcd members, each with the public key of its SERVER line.
        trusted: The servers' public keys that the running process trusts. After a reread has
            changed them in ``members``, this has the old ones until the process is restarted.
        divergence: Compares this member's data with that of the other two.
    """

    def __init__(self, settings: Settings, files: LoadedFiles, alerts: list[Alert]) -> None:
        self._settings = settings
        self._files = files
        self._alerts = alerts
        self._program = find_etcd(settings.etcd_program)
        self._process_alerts: list[Alert] = []
        self._peer_alerts: list[Alert] = []
        self._local, self.members = configuration.find_etcd_members(settings, files)
        self._credentials = configuration.derive_credentials(files, self._local)
        self.trusted_keys = {*files.etcd_keys}
        self._etcd_dir = settings.state_dir / MANAGED_ETCD_DIR
        # Under another name the machine is a new member.
        self._data_dir = self._etcd_dir / f"{self._local.name}-{self._local.port}"
        # This file exists from the member's start as a founder until it has been part of a quorum.
        self._bootstrap_marker = self._data_dir.with_name(f"{self._data_dir.name}.new")
        self._log_path = settings.state_dir / "etcd.log"
        self._process: subprocess.Popen[bytes] | None = None
        self._is_outdated = False
        self._has_wrong_cluster = False
        self.divergence = DivergenceMonitor(self._data_dir)
        for port in (self._local.port, self._local.port + 1):
            _check_port_free(listen_address(self._local.host), port)

    @property
    def urls(self) -> list[str]:
        """The URLs at which the three members serve clients, beginning with this machine's."""
        return [self._local.url(), *self._peer_urls]

    @property
    def _peers(self) -> list[EtcdMember]:
        return [each for each in self.members if each != self._local]

    @property
    def _peer_urls(self) -> list[str]:
        return [each.url() for each in self._peers]

    def update_trusted_keys(self, files: LoadedFiles) -> None:
        """Make this machine's etcd member trust the servers of a newly read license, and no others.

        ``files`` has that license, whose SERVER lines give the public keys to trust. A background
        task then restarts the etcd process, since etcd reads its certificates only at its start.
        """
        own, named = configuration.find_etcd_members(self._settings, files)
        self._local = replace(self._local, public_key=own.public_key)
        members = reconcile_members(self.members, named)
        members[named.index(own)] = self._local
        self.members = members
        self._credentials = configuration.derive_credentials(files, self._local)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Keep etcd running during a ``with`` block, and restart it whenever it ends."""
        keeper = asyncio.create_task(self._supervise())
        tester = asyncio.create_task(self._watch_trust())
        monitor = asyncio.create_task(self._watch_divergence())
        try:
            yield
        finally:
            await cancel_and_wait(monitor)
            await cancel_and_wait(tester)
            await cancel_and_wait(keeper)
            await self._stop()

    async def _watch_trust(self) -> None:
        """Test the other etcd members every few seconds, and keep the warnings about them current.

        The warnings name members that refuse each other's certificates, or belong to different
        clusters.
        """
        while tls := self._files.etcd_tls:
            own, peers = self._local, self._peers
            outcomes = await asyncio.gather(*(probe_tls(each, tls.current) for each in peers))
            texts = [
                explain_trust_failure(own, *each) for each in zip(peers, outcomes, strict=True)
            ]
            texts += await self._find_orphaned_members(tls)
            self._peer_alerts = [Alert(kind="etcd", text=text) for text in texts if text]
            self._publish_alerts(self._process_alerts)
            await asyncio.sleep(TLS_PROBE_INTERVAL_S)

    async def _watch_divergence(self) -> None:
        """Compare the members' data every few seconds, and keep the warning about it current."""
        while tls := self._files.etcd_tls:
            await asyncio.sleep(CHECK_INTERVAL_S)
            async with self._connect() as etcd:
                await self.divergence.check(etcd, self._local, self._peers, tls.current)
            self._publish_alerts(self._process_alerts)

    async def _wait_while_isolated(self) -> None:
        """Delay the start while this member conflicts with both others, unless it is outdated."""
        while self.divergence.is_isolated and not self.divergence.is_outdated:
            self._publish_alerts([])
            await asyncio.sleep(POLL_INTERVAL_S)
        self._is_outdated |= self.divergence.is_outdated

    @asynccontextmanager
    async def _connect(self) -> AsyncIterator[EtcdClient]:
        etcd = EtcdClient(self.urls, "", timeout_s=REQUEST_TIMEOUT_S, tls=self._files.etcd_tls)
        try:
            yield etcd
        finally:
            await etcd.close()

    async def _find_orphaned_members(self, tls: ssl.SSLContext) -> list[str]:
        """Check for each etcd member whether both other machines of its cluster were replaced.

        Such a member is alone in its old cluster, and can never reach a quorum again. The result
        has one text for each of the three members: a warning, or "" if the member is fine. If this
        machine's etcd member has a quorum, the check is skipped and the result is ``[]``.
        """
        members = self.members
        async with self._connect() as etcd:
            if await _list_members(etcd, self._local.url()):
                return []
        lists = await asyncio.gather(*(query_peer_port(each, "members", tls) for each in members))
        return [
            explain_orphaned_member(*each, members) for each in zip(members, lists, strict=True)
        ]

    def _publish_alerts(self, faults: list[Alert]) -> None:
        self._process_alerts = faults
        self._alerts[:] = [*self.divergence.alerts(self._local), *self._peer_alerts, *faults]

    async def _supervise(self) -> None:
        """Run this machine's etcd process, and restart it whenever it ends, until cancelled.

        Each failure causes a warning that says why the process ended. While the process keeps
        failing, the pause before the restart doubles, up to 10 s.
        """
        async with self._connect() as etcd:
            await self.divergence.check_saved_state(etcd, self._local, self._peers)
        pause_s = POLL_INTERVAL_S
        while True:
            began = clock.elapsed_s()
            try:
                cause = await self._run_once()
            except PalError as error:
                cause = f"cannot join the others: {error.message} {error.advice}"
            except OSError as error:
                cause = f"cannot be started: {explain(error)}."
            if not cause:
                continue
            text = f"The etcd member of {self._local.host} {cause.strip()} It is started again."
            # Every client can read the status, so it has no paths.
            self._publish_alerts([Alert(kind="etcd", text=re.sub(r"(?<=\s)/\S*/", "", text))])
            has_settled = clock.elapsed_s() - began > STABLE_AFTER_S
            pause_s = POLL_INTERVAL_S if has_settled else min(STABLE_AFTER_S, 2 * pause_s)
            await asyncio.sleep(pause_s)

    async def _run_once(self) -> str:
        """Start the etcd process, wait until it ends, and return why it has ended.

        The result is empty if the process was stopped only to restart it after a reread has changed
        the public keys on the SERVER lines, or because its data conflicts with both other members.
        """
        await self._wait_while_isolated()
        await self._check_version()
        command = self._configure(join=await self._prepare_join())
        if self.divergence.is_outdated:
            return f"cannot join the others. {_OUTDATED_DATA_ADVICE}"
        credentials = self._credentials
        self.trusted_keys = {each.public_key for each in self.members if each.public_key}
        process, offset = self._start(command)
        log.info(
            "Started %s as process %d. Its log: %s", self._program, process.pid, self._log_path
        )
        look_at = clock.elapsed_s() + STABLE_AFTER_S
        looked_to = offset
        checking = asyncio.create_task(self._verify_bootstrap())
        try:
            while (
                process.poll() is None
                and not self._has_wrong_cluster
                and not self.divergence.is_isolated
                and credentials is self._credentials
            ):
                await asyncio.sleep(POLL_INTERVAL_S)
                if clock.elapsed_s() > look_at:
                    look_at = clock.elapsed_s() + STABLE_AFTER_S
                    self._publish_alerts(
                        _rejected_peer_alerts(self._local.host, self._read_log(looked_to))
                    )
                    with suppress(OSError):
                        looked_to = self._log_path.stat().st_size
                        if looked_to > MAX_LOG_BYTES:
                            await asyncio.to_thread(self._rotate_log)
                            offset = 0
                            looked_to = 0
        finally:
            await cancel_and_wait(checking)
        if credentials is not self._credentials:
            log.info("Restarting the etcd member for the new keys of the SERVER lines.")
            process.kill()  # the other member restarts too, so nobody could take its leadership
            await self._stop()
            return ""
        await self._stop()
        if self.divergence.is_isolated:
            return ""
        if self._has_wrong_cluster:
            return "had begun a new cluster, but the others already have one."
        said = self._read_log(offset)
        self._is_outdated = bool(_find_outdated(said))
        cause = _explain_exit(said)
        if credentials:
            description = await asyncio.to_thread(versions.read_version_output, self._program)
            cause = f"{cause} {versions.explain_ed25519(description)}"
        return f"has ended with status {process.returncode}. {cause}"

    async def _check_version(self) -> None:
        """Raise PalError if this machine's etcd is too old or too new for the other members."""
        tls = self._files.etcd_tls
        if tls and (running := await versions.query_peers(self._peers, tls)):
            own = await asyncio.to_thread(versions.program_version, self._program)
            versions.check_compatible(own, running)

    async def _verify_bootstrap(self) -> None:
        """Notice if this machine's etcd member has begun a new cluster by mistake.

        It begins a new cluster when it has no data and the other two members do not answer. If they
        turn out to have a cluster without it, it would never reach a quorum. This method then sets
        ``_has_wrong_cluster``, so that the process is stopped and joins their cluster instead.
        """
        if not self._bootstrap_marker.exists():
            return
        etcd = EtcdClient(
            self._peer_urls, "", timeout_s=REQUEST_TIMEOUT_S, tls=self._files.etcd_tls
        )
        failed_checks = 0
        try:
            while failed_checks < WRONG_CLUSTER_CHECKS:
                await asyncio.sleep(1)
                urls = (self._local.url(), *self._peer_urls)
                # A member answers only when it has been part of a quorum.
                own, *others = await asyncio.gather(*(_list_members(etcd, url) for url in urls))
                if own:
                    self._bootstrap_marker.unlink(missing_ok=True)
                    return
                is_left_out = all(
                    each and not _is_awaiting_bootstrap(self._find_local_entry(each))
                    for each in others
                )
                failed_checks = failed_checks + 1 if is_left_out else 0
            self._has_wrong_cluster = True
        finally:
            await etcd.close()

    def _find_local_entry(self, listed: list[Json]) -> Json:
        """Return this machine's entry in etcd's list of members; empty if it has none."""
        own_urls = [self._local.url(for_peers=True)]
        return next((each for each in listed if each["peerURLs"] == own_urls), {})

    async def _prepare_join(self) -> bool:
        """Return whether this machine's etcd member must join a running cluster, and prepare that.

        It must join when it has no usable data and the other two members already have a cluster, as
        after this machine has replaced a lost one. The lost member is then replaced by this one in
        etcd's list of members, and any outdated data here is deleted.
        """
        has_data = any(self._data_dir.glob("member/wal/*.wal")) and not self._has_wrong_cluster
        self._has_wrong_cluster = False
        if has_data and not self._is_outdated:
            return False
        etcd = EtcdClient(
            self._peer_urls, "", timeout_s=REQUEST_TIMEOUT_S, tls=self._files.etcd_tls
        )
        try:
            lists = await asyncio.gather(*(_list_members(etcd, url) for url in self._peer_urls))
            place = self._find_local_entry(listed := max(lists, key=len))
            # It does not join if nobody answers, or if the others still wait for it as a founder.
            # Nor does it if it has data but no entry: another machine has replaced it, and must not
            # be pushed out.
            if not listed or _is_awaiting_bootstrap(place) or (has_data and not place):
                if not has_data:
                    make_private_directory(self._etcd_dir)
                    self._bootstrap_marker.touch()
                return False
            await replace_lost_member(etcd, self._local, self.members, log.info)
        except ConfigError:
            raise
        except PalError as error:
            raise PalError(error.message, advice=REBUILD_MANAGED_ADVICE) from error
        finally:
            await etcd.close()
        shutil.rmtree(self._data_dir, ignore_errors=True)
        await self.divergence.reset()
        self._bootstrap_marker.unlink(missing_ok=True)
        return True

    def _configure(self, *, join: bool) -> list[str]:
        """Write etcd's configuration file and certificates; return the command that starts etcd.

        With ``joins``, the etcd member enters a running cluster instead of founding a new one.
        """
        make_private_directory(self._etcd_dir)
        if self._credentials:
            ca = _write_if_changed(self._etcd_dir / "anchors.pem", self._credentials.trust_anchors)
            cert = _write_if_changed(self._etcd_dir / "member.pem", self._credentials.identity_pem)
            key = cert
        else:
            ca, cert, key = configuration.find_member_tls_files(self._settings, self._files)
        settings = build_member_config(
            self._local,
            self.members,
            data_dir=self._data_dir,
            ca=ca,
            cert=cert,
            key=key,
            join=join,
            timeout_ms=election_timeout_ms(configuration.etcd_lease_ttl_s(self._files.license)),
        )
        # JSON is YAML.
        text = json.dumps({**settings, "logger": "zap"}, indent=2, ensure_ascii=False).encode()
        file = _write_if_changed(self._etcd_dir / "etcd.yaml", text)
        command = [str(self._program), "--config-file", str(file)]
        return (
            command
            if sys.platform == "win32"
            else ["/bin/sh", "-c", _EXIT_WITH_PARENT_SCRIPT, "sh", *command]
        )

    def _start(self, command: list[str]) -> tuple[subprocess.Popen[bytes], int]:
        """Start etcd. Return its process, and the offset in etcd.log at which its output begins."""
        environment = {
            name: value for name, value in os.environ.items() if not _is_excluded_variable(name)
        }
        with open(self._log_path, "ab", opener=open_private) as output:
            offset = output.tell()
            self._process = start_dependent(
                command, env=environment, stdin=subprocess.PIPE, stdout=output, stderr=output
            )
        return self._process, offset

    async def _stop(self) -> None:
        if (process := self._process) is None:
            return
        process.terminate()
        with suppress(subprocess.TimeoutExpired):
            await asyncio.to_thread(process.wait, STOP_TIMEOUT_S)
        process.kill()
        with process:  # closes the pipe, and waits
            self._process = None

    def _rotate_log(self) -> None:
        # etcd keeps the file open, and appends to it.
        shutil.copy(self._log_path, self._log_path.with_suffix(".log.1"))
        os.truncate(self._log_path, 0)

    def _read_log(self, offset: int) -> str:
        with suppress(OSError), open(self._log_path, "rb") as file:
            file.seek(max(offset, file.seek(0, os.SEEK_END) - LOG_TAIL_BYTES))
            return file.read().decode(errors="replace")
        return ""


def _write_if_changed(path: Path, content: bytes) -> Path:
    """Write a file that only its owner may read, unless it already has this content.

    An unchanged file is not written again, so that etcd can be restarted even on a full disk.
    """
    if not path.exists() or path.read_bytes() != content:
        with open(path, "wb", opener=open_private) as file:
            file.write(content)
    return path


async def _list_members(etcd: EtcdClient, url: str) -> list[Json]:
    """Return etcd's list of members from the member at ``url``; empty if that has no quorum."""
    answer = await etcd.call_member(url, "cluster/member/list", {}, REQUEST_TIMEOUT_S)
    return [] if isinstance(answer, EtcdError) else list(answer.get("members", ()))


def _is_awaiting_bootstrap(member: Json) -> bool:
    """Whether an entry in etcd's member list is an original member that has never started.

    An original member is one that was listed when the cluster was created, and not added later.
    """
    return bool(member.get("name") and not member.get("clientURLs"))


def _rejected_peer_alerts(host: str, said: str) -> list[Alert]:
    """Return a warning if the etcd member on ``host`` has refused another member's IP address.

    etcd refuses a member that connects from an address which does not match the host in that
    member's certificate. ``said`` is the part of etcd's log to search for such refusals. The list
    is empty if there are none.
    """
    # Where a machine's own name is a loopback address, a member refuses itself. That is no fault.
    addresses = sorted(
        each for each in set(_find_rejected_addresses(said)) if not is_loopback(each)
    )
    if not addresses:
        return []
    text = (
        f"The etcd member of {host} refuses a member that connects from {abbreviate_names(addresses)}: that"
        " is not the address of its SERVER host. Let the host's name resolve to that address too,"
        " or give that machine a route to the others with the SERVER host's address as its source."
    )
    return [Alert(kind="etcd", text=text)]


def _explain_exit(said: str) -> str:
    """Return why etcd has ended, for the administrator. ``said`` is the end of etcd's log.

    Known causes come with their remedy. Other fatal errors are given in etcd's own words.
    """
    if _find_outdated(said):
        return _OUTDATED_DATA_ADVICE
    if "has already been bootstrapped" in said:
        return _NO_DATA_ADVICE
    for line in filter(_find_fatal, said.splitlines()):
        with suppress(ValueError, KeyError):
            entry = json.loads(line)
            return f"{entry['msg']}: {entry.get('error', 'see etcd.log')}."[:300]
    return "See etcd.log in its state folder."


def _check_port_free(address: str, port: int) -> None:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        socket.create_server((address, port), family=family).close()
    except OSError as error:
        raise ConfigError(
            f"etcd cannot listen on port {port} of {address}: {os.strerror(error.errno or 0)}.",
            advice="If an etcd service has the port, stop it: systemctl disable --now etcd. Or give"
            " all three servers another --etcd-port. To use that service, name it with --etcd.",
        ) from error
