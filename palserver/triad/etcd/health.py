"""Diagnose faults of etcd and word them for the administrator; free space when etcd is full."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

from palserver import clock
from palserver.triad.etcd import versions
from palserver.triad.etcd.client import EtcdClient, EtcdError, Json, get_revision
from palserver.triad.etcd.gateway import TIMEOUT_PREFIX, MemberRequest

SLOW_RESPONSE_S = 0.5
SLOW_WARNING_DURATION_S = 10.0
CHECK_INTERVAL_S = 10.0
RECLAIM_INTERVAL_S = 60.0
PROBE_INTERVAL_S = 2.0
DEFRAGMENT_TIMEOUT_S = 120.0

OUT_OF_SPACE_MESSAGE = (
    "etcd is out of space (NOSPACE), so no seat is granted or returned. Run etcdctl compact,"
    " defrag --cluster and alarm disarm, and switch on its automatic compaction."
)

REBUILD_MANAGED_ADVICE = (
    "If two machines are gone for good or have lost their data, set up etcd anew: stop all three"
    " servers, give each the license for the present machines, delete the folder etcd in each state"
    " folder, and start them again, the surviving one first. The seats are kept."
)
REBUILD_EXTERNAL_ADVICE = (
    'If two members are gone for good or have lost their data, set up etcd anew: see "Restore a'
    ' triad" in the manual. The seats are kept.'
)

log = logging.getLogger("palserver")


class EtcdHealthMonitor:
    """What one server knows about the state of etcd.

    Attributes:
        is_full: Whether etcd has reached its quota of space, and refuses writes.
        failure: Why the last poll of etcd failed; empty if it did not.
        own_url: The URL of the etcd member on this machine; empty if there is none.
        recipe: The advice to show for the case that two etcd members are lost for good. It depends
            on whether palserver or the administrator runs etcd.
        member_faults: A function that returns the known faults of the etcd process that this server
            has started.
    """

    def __init__(self, etcd: EtcdClient) -> None:
        self._etcd = etcd
        self._statuses: dict[str, Json | EtcdError] = {}
        self._versions: dict[str, str] = {}
        self._next_check_at = -math.inf
        self._next_reclaim_at = -math.inf
        self._slow_until = -math.inf
        self._was_slow = False
        self.is_full = False
        self.last_error = ""
        self.local_url = ""
        self.rebuild_advice = REBUILD_EXTERNAL_ADVICE
        self.get_local_faults: Callable[[], Sequence[str]] = tuple

    def record_latency(self, took_s: float) -> None:
        """Record that a request to etcd took ``took_s`` seconds, to notice when etcd is slow.

        After two slow answers in a row, the status warns for 10 s. A single slow answer causes no
        warning, since that is normal while etcd elects a leader.
        """
        if took_s > SLOW_RESPONSE_S and self._was_slow:
            self._slow_until = clock.elapsed_s() + SLOW_WARNING_DURATION_S
        self._was_slow = took_s > SLOW_RESPONSE_S

    @property
    def outage_cause(self) -> str:
        """Why etcd cannot be used, with the remedy; empty if it can."""
        if self.is_full:
            return OUT_OF_SPACE_MESSAGE
        return self._explain_failure() if self.last_error else ""

    def _explain_failure(self) -> str:
        failure = self.last_error
        errors = [each for each in self._statuses.values() if isinstance(each, EtcdError)]
        no_quorum = (
            "etcd has no quorum: two of its three members must run and reach each other. Start a"
            f" second one, or repair the network between them. {self.rebuild_advice}"
        )
        if any("no leader" in str(each) for each in (failure, *errors)):
            # If this machine's member is one of the missing two, its fault has the remedy. The
            # general advice would send the administrator to the network, or to a new etcd.
            own = self._statuses.get(self.local_url)
            if isinstance(own, EtcdError) and not own.code and (faults := self.get_local_faults()):
                return f"etcd has no quorum. {faults[0]}"
            return no_quorum
        if errors and len(errors) == len(self._statuses) and not any(each.code for each in errors):
            if faults := self.get_local_faults():
                return faults[0]
            # From its start until its first quorum, a member takes connections but answers nothing.
            if str(self._statuses.get(self.local_url)).startswith(TIMEOUT_PREFIX):
                return no_quorum
            return (
                "No etcd member answers: etcd is down, unreachable or too slow."
                " Check also the firewall, and any settings and certificates for etcd."
            )
        if failure.startswith(TIMEOUT_PREFIX):
            advice = "Check its members, disks and network."
            return f"etcd is slow or has no quorum: {failure}. {advice}"
        return f"etcd cannot be used: {failure}."

    def problems(self) -> Iterator[str]:
        """Yield warnings that etcd is unusable, is slow, or has a member that does not answer."""
        if cause := self.outage_cause:
            yield cause
        if clock.elapsed_s() < self._slow_until:
            yield f"etcd is slow: answers take more than {SLOW_RESPONSE_S:g} s. Check its disks and network."
        for url, status in self._statuses.items():
            if isinstance(status, EtcdError) and not status.code:
                yield f"The etcd member {url} does not answer: {status}."

    def warnings(self) -> Iterator[str]:
        """Yield all warnings about etcd: its faults, and versions that must be replaced."""
        yield from self.problems()
        yield from versions.warnings(self._versions)

    def advice(self) -> Iterator[str]:
        """Yield a sentence for each version of etcd in use that works, but should be replaced."""
        return versions.advice(self._versions.values())

    async def _record_versions(self) -> None:
        """Remember which version of etcd each etcd member runs, for warnings about versions.

        A member that is down keeps its last known version. It may have crashed because that version
        does not fit the other members, and the warning about the mismatch must then stay.
        """
        self._versions = {url: v for url, v in self._versions.items() if url in self._statuses}
        for url, status in self._statuses.items():
            if isinstance(status, dict):
                said = status.get("version")
            else:
                said = await self._query_version(url) if "no leader" in str(status) else ""
            if version := versions.extract_version(said):
                self._versions[url] = version

    async def _query_version(self, url: str) -> object:
        """Ask an etcd member that has no leader for its version; return "" if it does not answer.

        The request goes straight to the HTTP gateway. The class `EtcdClient` would add a header that
        tells a member to refuse the request while it has no leader.
        """
        with suppress(EtcdError):
            request = MemberRequest(url, "maintenance/status", {}, {}, self._etcd.timeout_s)
            return (await self._etcd.gateway.post(request)).get("version")
        return ""

    async def check(self, *, reclaim_space: bool) -> None:
        """Ask each etcd member for its status, and record its faults and its version.

        While etcd has no known fault, this does nothing if the last check was under 10 s ago. If
        ``may_clean`` is true and etcd is out of space, it also tries to free space in etcd.
        """
        etcd = self._etcd
        now = clock.elapsed_s()
        if now < self._next_check_at and not any(self.problems()):
            return
        self._next_check_at = now + CHECK_INTERVAL_S
        urls = etcd.urls
        asked = [etcd.call_member(url, "maintenance/status", {}, etcd.timeout_s) for url in urls]
        self._statuses = dict(zip(urls, await asyncio.gather(*asked), strict=True))
        await self._record_versions()
        alarms = [each.get("errors") for each in self._statuses.values() if isinstance(each, dict)]
        if self.is_full or "NOSPACE" in str(alarms):
            await self._probe_free_space()
        if self.is_full and reclaim_space and now >= self._next_reclaim_at:
            cleaning = asyncio.create_task(self._reclaim_space())
            try:
                # An answer may take minutes, or be lost, while somebody else frees the space.
                while not (await asyncio.wait([cleaning], timeout=PROBE_INTERVAL_S))[0]:
                    if await self._probe_free_space():
                        break
                if cleaning.done():
                    cleaning.result()
            except EtcdError as error:
                self._next_reclaim_at = now + RECLAIM_INTERVAL_S
                log.warning("The space of etcd could not be freed: %s.", error)
            finally:
                cleaning.cancel()

    async def _probe_free_space(self) -> bool:
        """Find out by a small write whether etcd is out of space, and set ``is_full``.

        Returns True if etcd has space, and False if it is full. If the write fails for another
        reason, ``is_full`` keeps its value.
        """
        # etcd's list of alarms would tell too, but only a user with etcd's root role may read it.
        try:
            await self._etcd.transact([self._etcd.put_op("probe", b"1")])
            self.is_full = False
        except EtcdError as error:
            self.is_full |= error.is_out_of_space
        return not self.is_full

    async def _reclaim_space(self) -> None:
        """Free space in a full etcd, so that it accepts writes again.

        This drops the old revisions of all etcd keys, shrinks etcd's database files, and clears
        etcd's "out of space" alarm. It does nothing if other software also stores data in this
        etcd, since that software may need the old revisions.
        """
        etcd = self._etcd
        # From the key "\0" to the end "\0" is etcd's way to select all keys.
        ranges = etcd.key_range(""), {"key": "AA==", "range_end": "AA=="}
        answer = await etcd.read(*[each | {"count_only": True} for each in ranges])
        ours, everyone = (each["response_range"].get("count") for each in answer["responses"])
        if ours != everyone:
            return
        self._next_reclaim_at = clock.elapsed_s() + RECLAIM_INTERVAL_S
        log.warning("etcd is out of space. Compacting it; switch on its automatic compaction.")
        with suppress(EtcdError):  # it may be compacted already
            request = {"revision": get_revision(answer), "physical": True}
            await etcd.call("kv/compaction", request, timeout_s=DEFRAGMENT_TIMEOUT_S)
        for url in etcd.urls:
            await etcd.call_member(url, "maintenance/defragment", {}, DEFRAGMENT_TIMEOUT_S)
        for alarm in (await etcd.call("maintenance/alarm", {"action": "GET"})).get("alarms", ()):
            if alarm.get("alarm") == "NOSPACE":
                await etcd.call("maintenance/alarm", {**alarm, "action": "DEACTIVATE"})
