"""The etcd behavior that palserver relies on, tested against both simulated and real etcd.

The ``run`` fixture calls a coroutine function with a client of an empty cluster.
"""

import asyncio
from contextlib import aclosing

import pytest

from palserver.triad.etcd.client import (
    OUT_OF_RANGE,
    EtcdError,
    KeyValue,
    get_raft_term,
    get_revision,
)

# gRPC status codes
INVALID_ARGUMENT = 3
NOT_FOUND = 5


async def put(etcd, **values):
    """Write keys under ``f/`` in one transaction, and return its revision. None deletes a key."""
    writes = [etcd.put_op(f"f/{key}", value) for key, value in values.items()]
    return get_revision(await etcd.transact(writes))


async def read(etcd, key="f/", **options):
    """Read a key or prefix from etcd, and return the values by key."""
    entries = etcd.parse_entries(await etcd.call("kv/range", etcd.key_range(key) | options))
    return {key: entry.value for key, entry in entries.items()}


async def error_code_of(call):
    """Await an etcd call that must fail, and return its gRPC status code."""
    with pytest.raises(EtcdError) as raised:
        await call
    return raised.value.code


async def grant_lease(etcd, ttl_s):
    """Create an etcd lease, and return its ID."""
    response = await etcd.call("lease/grant", {"TTL": ttl_s})
    assert response["TTL"] == str(ttl_s)
    return response["ID"]


def test_transaction_adds_one_revision_unless_nothing_changes(run):

    async def check_revisions(etcd):
        """Assert that each transaction adds one revision, unless it changes nothing."""
        revision = await put(etcd, a=b"1", b=b"1")
        # None deletes a key.
        assert await put(etcd, a=b"2", b=None) == revision + 1
        assert await put(etcd, missing=None) == revision + 1

        # A read sees its own transaction's writes. "f0" is just outside the prefix "f/".
        response = await etcd.transact(
            [etcd.put_op("f/b", b"3"), etcd.put_op("f0", b"x"), etcd.get_op("f/")]
        )
        assert get_raft_term(response) > 0
        # The fields are key, value, create revision, modify revision and lease.
        assert etcd.parse_entries(response) == {
            "f/a": KeyValue("f/a", b"2", revision, revision + 1, 0),
            "f/b": KeyValue("f/b", b"3", revision + 2, revision + 2, 0),
        }

    run(check_revisions)


def test_transaction_succeeds_only_if_all_conditions_hold(run):
    """One false condition prevents the write. Comparing with None checks that a key is absent."""

    async def check_conditions(etcd):
        """Assert that one false condition makes a transaction run its ``otherwise`` branch."""
        create_revision = await put(etcd, a=b"1")
        await put(etcd, a=b"2")
        true_conditions = [
            etcd.compare_create_revision("f/a", create_revision),
            etcd.compare_value("f/a", b"2"),
            etcd.compare_value("f/b", None),
        ]
        false_conditions = [
            etcd.compare_create_revision("f/a", create_revision + 1),
            etcd.compare_value("f/a", b"1"),
        ]
        false_conditions += [etcd.compare_value("f/a", None), etcd.compare_value("f/b", b"2")]

        for condition in false_conditions:
            response = await etcd.transact(
                [etcd.put_op("f/c", b"1")],
                when=[*true_conditions, condition],
                otherwise=[etcd.get_op("f/")],
            )
            assert response.get("succeeded") is None
            assert list(etcd.parse_entries(response)) == ["f/a"]

        assert (await etcd.transact([etcd.put_op("f/c", b"1")], when=true_conditions))["succeeded"]
        assert await read(etcd) == {"f/a": b"2", "f/c": b"1"}

    run(check_conditions)


def test_oversized_or_invalid_transaction_writes_nothing(run):

    async def check_rejected_transactions(etcd):
        """Assert that etcd rejects an oversized or invalid transaction as a whole."""
        # The client can send up to 4,096 operations, and etcd accepts 1.5 MiB per request.
        await put(etcd, **{f"{number}": b"1" for number in range(4096)})
        await etcd.transact([etcd.put_op("f/", None)])  # deletes the whole prefix
        too_many = {f"{number}": b"1" for number in range(4097)}
        assert await error_code_of(put(etcd, **too_many)) == INVALID_ARGUMENT
        assert await error_code_of(put(etcd, a=b"x" * 1_600_000)) == INVALID_ARGUMENT

        # Lease 77 does not exist.
        writes = [etcd.put_op("f/a", b"1"), etcd.put_op("f/b", b"1", lease=77)]
        assert await error_code_of(etcd.transact(writes)) == NOT_FOUND
        assert await read(etcd) == {}

    run(check_rejected_transactions)


def test_paged_read_ignores_concurrent_writes(run):

    async def check_paged_read(etcd):
        """Assert that all pages come from one revision, although keys change between pages."""
        revision = await put(etcd, c=b"3", a=b"1", b=b"2")
        pages = []
        async for page_revision, page in etcd.read_pages("f/", sizes=[2]):
            pages.append((page_revision, {key: entry.value for key, entry in page.items()}))
            await put(etcd, c=None, d=b"4")
        assert pages == [(revision, {"f/a": b"1", "f/b": b"2"}), (revision, {"f/c": b"3"})]

        # Later reads see the writes, including reads of only the keys or their count.
        assert await read(etcd, keys_only=True) == {"f/a": b"", "f/b": b"", "f/d": b""}
        count_response = await etcd.call("kv/range", etcd.key_range("f/") | {"count_only": True})
        assert count_response["count"] == "3"
        assert "kvs" not in count_response

    run(check_paged_read)


def test_watch_yields_changes_after_start_revision_in_order(run):
    """This includes changes made before the watch was opened. A deletion has an empty value."""

    async def check_watch(etcd):
        """Assert that a watch yields the changes under its prefix after ``start``, in order."""
        start = await put(etcd, a=b"1")
        await etcd.transact([etcd.put_op("other", b"1")])
        await put(etcd, b=b"2", a=None, missing=None)
        async with aclosing(etcd.watch("f/", start)) as changes:
            # The fields are key, value, create revision, modify revision and lease.
            assert await anext(changes) == [
                KeyValue("f/b", b"2", start + 2, start + 2, 0),
                KeyValue("f/a", b"", 0, start + 2, 0),
            ]
            await put(etcd, b=b"3")
            assert await anext(changes) == [KeyValue("f/b", b"3", start + 2, start + 3, 0)]

    run(check_watch)


def test_compaction_discards_only_older_revisions(run):
    """The compaction revision itself can still be read and watched."""

    async def check_compaction(etcd):
        """Assert that compaction discards older revisions, for both reads and watches."""
        oldest, _, latest = [await put(etcd, a=value) for value in (b"1", b"2", b"3")]
        assert await read(etcd, revision=oldest) == {"f/a": b"1"}
        await etcd.call("kv/compaction", {"revision": latest, "physical": True})
        assert await read(etcd, revision=latest) == {"f/a": b"3"}

        # Discarded and future revisions are out of range, and so is repeating the compaction.
        for revision in (latest - 1, latest + 1):
            assert await error_code_of(read(etcd, revision=revision)) == OUT_OF_RANGE
        assert await error_code_of(etcd.call("kv/compaction", {"revision": latest})) == OUT_OF_RANGE
        assert await error_code_of(anext(etcd.watch("f/", oldest))) == OUT_OF_RANGE
        # A watch begins after the given revision, so this one needs only `latest`.
        async with aclosing(etcd.watch("f/", latest - 1)) as changes:
            assert [change.value for change in await anext(changes)] == [b"3"]

    run(check_compaction)


def test_lease_expires_one_ttl_after_renewal_and_deletes_its_keys(run):
    """The remaining TTL is rounded down, and is -1 once the lease has expired."""

    async def check_lease_expiry(etcd):
        """Assert that a lease expires a full TTL after its renewal, which deletes its keys."""
        lease = await grant_lease(etcd, 5)
        now = asyncio.get_running_loop().time
        start = get_revision(
            await etcd.transact([etcd.put_op(f"f/{k}", b"1", int(lease)) for k in "ab"])
        )

        # A renewal restarts the five-second TTL.
        await asyncio.sleep(1)
        renewed_at = now()
        assert (await etcd.call("lease/keepalive", {"ID": lease}))["TTL"] == "5"
        remaining = await etcd.call("lease/timetolive", {"ID": lease})
        assert remaining["grantedTTL"] == "5"
        assert int(remaining.get("TTL", 0)) <= 4

        # On expiry, both keys are deleted in one revision.
        async with aclosing(etcd.watch("f/", start)) as changes:
            deletions = await anext(changes)
        assert now() >= renewed_at + 5
        assert deletions == [KeyValue(f"f/{key}", b"", 0, start + 1, 0) for key in "ab"]

        # The expired lease cannot be renewed.
        assert "TTL" not in await etcd.call("lease/keepalive", {"ID": lease})
        remaining = await etcd.call("lease/timetolive", {"ID": lease})
        assert remaining["TTL"] == "-1"
        assert "grantedTTL" not in remaining

    run(check_lease_expiry)


def test_revoking_lease_keeps_keys_that_moved_to_another_lease(run):
    """A restarted server overwrites the keys of its previous run under a new lease."""

    async def check_revocation(etcd):
        """Assert that revoking a lease deletes only the keys that are still attached to it."""
        old = await grant_lease(etcd, 600)
        new = await grant_lease(etcd, 600)
        await etcd.transact([etcd.put_op(f"f/{key}", b"1", int(old)) for key in "ab"])
        await etcd.transact([etcd.put_op("f/a", b"2", int(new))])
        await etcd.call("lease/revoke", {"ID": old})
        entries = etcd.parse_entries(await etcd.read(etcd.key_range("f/")))
        assert {key: entry.lease for key, entry in entries.items()} == {"f/a": int(new)}
        assert await error_code_of(etcd.call("lease/revoke", {"ID": old})) == NOT_FOUND

    run(check_revocation)


def test_nospace_alarm_blocks_writes_but_allows_reads_renewals_and_deletions(run):

    async def check_nospace_alarm(etcd):
        """Assert that etcd's out-of-space alarm blocks only writes, until it is cleared."""
        lease = await grant_lease(etcd, 600)
        await put(etcd, a=b"1")
        header = (await etcd.call("maintenance/status", {}))["header"]
        alarm = {"alarm": "NOSPACE", "memberID": header.get("member_id")}
        await etcd.call("maintenance/alarm", {"action": "ACTIVATE", **alarm})

        for write in (put(etcd, b=b"1"), grant_lease(etcd, 600)):
            with pytest.raises(EtcdError, match="database space exceeded"):
                await write
        assert list(etcd.parse_entries(await etcd.read(etcd.key_range("f/")))) == ["f/a"]
        assert (await etcd.call("lease/keepalive", {"ID": lease}))["TTL"] == "600"
        assert "NOSPACE" in str((await etcd.call("maintenance/status", {}))["errors"])
        await etcd.call("kv/deleterange", etcd.key_range("f/a"))
        assert not etcd.parse_entries(await etcd.read(etcd.key_range("f/")))

        # Clearing the alarm allows writes again.
        (active_alarm,) = (await etcd.call("maintenance/alarm", {"action": "GET"}))["alarms"]
        await etcd.call("maintenance/alarm", {**active_alarm, "action": "DEACTIVATE"})
        await put(etcd, b=b"1")

    run(check_nospace_alarm)
