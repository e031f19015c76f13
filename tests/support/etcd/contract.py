"""What palserver relies on in etcd. These tests run against the stand-in, and against the real one.

The fixture ``run`` calls a coroutine function with a client of an empty cluster.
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


async def put(etcd, **values):
    """Write keys of the folder ``f/`` as one; return the revision."""
    writes = [etcd.put_op(f"f/{key}", value) for key, value in values.items()]
    return get_revision(await etcd.transact(writes))


async def read(etcd, key="f/", **more):
    """Return the values by key."""
    entries = etcd.parse_entries(await etcd.call("kv/range", etcd.key_range(key) | more))
    return {key: entry.value for key, entry in entries.items()}


async def code_of(call):
    """Return the code with which a call fails."""
    with pytest.raises(EtcdError) as raised:
        await call
    return raised.value.code


async def grant(etcd, ttl_s):
    """Return a new lease."""
    answer = await etcd.call("lease/grant", {"TTL": ttl_s})
    assert answer["TTL"] == str(ttl_s)
    return answer["ID"]


def test_a_transaction_is_one_revision_and_an_idle_one_is_none(run):
    """A key keeps the revision of its creation until it is deleted."""

    async def check(etcd):
        first = await put(etcd, a=b"1", b=b"1")
        assert await put(etcd, a=b"2", b=None) == first + 1
        assert await put(etcd, missing=None) == first + 1
        answer = await etcd.transact(
            [etcd.put_op("f/b", b"3"), etcd.put_op("f0", b"x"), etcd.get_op("f/")]
        )
        assert get_raft_term(answer) > 0
        assert etcd.parse_entries(answer) == {
            "f/a": KeyValue("f/a", b"2", first, first + 1, 0),
            "f/b": KeyValue("f/b", b"3", first + 2, first + 2, 0),
        }

    run(check)


def test_all_conditions_choose_the_branch(run):
    """An absent key has no value, and was created at 0."""

    async def check(etcd):
        created = await put(etcd, a=b"1")
        await put(etcd, a=b"2")
        true = [
            etcd.compare_create_revision("f/a", created),
            etcd.compare_value("f/a", b"2"),
            etcd.compare_value("f/b", None),
        ]
        false = [etcd.compare_create_revision("f/a", created + 1), etcd.compare_value("f/a", b"1")]
        false += [etcd.compare_value("f/a", None), etcd.compare_value("f/b", b"2")]
        for condition in false:
            answer = await etcd.transact(
                [etcd.put_op("f/c", b"1")], when=[*true, condition], otherwise=[etcd.get_op("f/")]
            )
            assert answer.get("succeeded") is None
            assert list(etcd.parse_entries(answer)) == ["f/a"]
        assert (await etcd.transact([etcd.put_op("f/c", b"1")], when=true))["succeeded"]
        assert await read(etcd) == {"f/a": b"2", "f/c": b"1"}

    run(check)


def test_a_transaction_has_limits_and_fails_as_a_whole(run):
    """Of operations, of bytes, and a lease that has gone."""

    async def check(etcd):
        await put(etcd, **{f"{number}": b"1" for number in range(4096)})
        await etcd.transact([etcd.put_op("f/", None)])
        assert await code_of(put(etcd, **{f"{number}": b"1" for number in range(4097)})) == 3
        assert await code_of(put(etcd, a=b"x" * 1_600_000)) == 3
        writes = [etcd.put_op("f/a", b"1"), etcd.put_op("f/b", b"1", lease=77)]
        assert await code_of(etcd.transact(writes)) == 5
        assert await read(etcd) == {}

    run(check)


def test_pages_are_of_one_revision(run):
    """Whatever is written meanwhile."""

    async def check(etcd):
        revision, pages = await put(etcd, c=b"3", a=b"1", b=b"2"), []
        async for at, page in etcd.read_pages("f/", sizes=[2]):
            pages.append((at, {key: entry.value for key, entry in page.items()}))
            await put(etcd, c=None, d=b"4")
        assert pages == [(revision, {"f/a": b"1", "f/b": b"2"}), (revision, {"f/c": b"3"})]
        assert await read(etcd, keys_only=True) == {"f/a": b"", "f/b": b"", "f/d": b""}
        counted = await etcd.call("kv/range", etcd.key_range("f/") | {"count_only": True})
        assert counted["count"] == "3"
        assert "kvs" not in counted

    run(check)


def test_a_watch_has_each_later_change_in_order(run):
    """Also those before its start; a deleted key has no value."""

    async def check(etcd):
        start = await put(etcd, a=b"1")
        await etcd.transact([etcd.put_op("other", b"1")])
        await put(etcd, b=b"2", a=None, missing=None)
        async with aclosing(etcd.watch("f/", start)) as changes:
            assert await anext(changes) == [
                KeyValue("f/b", b"2", start + 2, start + 2, 0),
                KeyValue("f/a", b"", 0, start + 2, 0),
            ]
            await put(etcd, b=b"3")
            assert await anext(changes) == [KeyValue("f/b", b"3", start + 2, start + 3, 0)]

    run(check)


def test_compaction_ends_what_is_older(run):
    """The compacted revision itself can be read and watched."""

    async def check(etcd):
        old, _, kept = [await put(etcd, a=value) for value in (b"1", b"2", b"3")]
        assert await read(etcd, revision=old) == {"f/a": b"1"}
        await etcd.call("kv/compaction", {"revision": kept, "physical": True})
        assert await read(etcd, revision=kept) == {"f/a": b"3"}
        for revision in (kept - 1, kept + 1):
            assert await code_of(read(etcd, revision=revision)) == OUT_OF_RANGE
        assert await code_of(etcd.call("kv/compaction", {"revision": kept})) == OUT_OF_RANGE
        assert await code_of(anext(etcd.watch("f/", old))) == OUT_OF_RANGE
        async with aclosing(etcd.watch("f/", kept - 1)) as changes:
            assert [each.value for each in await anext(changes)] == [b"3"]

    run(check)


def test_a_lease_lasts_from_its_renewal_and_takes_its_keys_along(run):
    """Its time to live is rounded down, and an unknown lease has none."""

    async def check(etcd):
        lease, now = await grant(etcd, 5), asyncio.get_running_loop().time
        start = get_revision(
            await etcd.transact([etcd.put_op(f"f/{k}", b"1", int(lease)) for k in "ab"])
        )
        await asyncio.sleep(1)
        renewed_at = now()
        assert (await etcd.call("lease/keepalive", {"ID": lease}))["TTL"] == "5"
        left = await etcd.call("lease/timetolive", {"ID": lease})
        assert left["grantedTTL"] == "5"
        assert int(left.get("TTL", 0)) <= 4
        async with aclosing(etcd.watch("f/", start)) as changes:
            gone = await anext(changes)
        assert now() >= renewed_at + 5
        assert gone == [KeyValue(f"f/{key}", b"", 0, start + 1, 0) for key in "ab"]
        assert "TTL" not in await etcd.call("lease/keepalive", {"ID": lease})
        left = await etcd.call("lease/timetolive", {"ID": lease})
        assert left["TTL"] == "-1"
        assert "grantedTTL" not in left

    run(check)


def test_a_revoked_lease_takes_only_the_keys_that_still_have_it(run):
    """A later run of a server replaces the keys of an earlier one."""

    async def check(etcd):
        old, new = await grant(etcd, 600), await grant(etcd, 600)
        await etcd.transact([etcd.put_op(f"f/{key}", b"1", int(old)) for key in "ab"])
        await etcd.transact([etcd.put_op("f/a", b"2", int(new))])
        await etcd.call("lease/revoke", {"ID": old})
        entries = etcd.parse_entries(await etcd.read(etcd.key_range("f/")))
        assert {key: entry.lease for key, entry in entries.items()} == {"f/a": int(new)}
        assert await code_of(etcd.call("lease/revoke", {"ID": old})) == 5

    run(check)


def test_a_full_database_reads_and_renews(run):
    """It takes no value and grants no lease, until the alarm is cleared."""

    async def check(etcd):
        lease = await grant(etcd, 600)
        await put(etcd, a=b"1")
        header = (await etcd.call("maintenance/status", {}))["header"]
        alarm = {"alarm": "NOSPACE", "memberID": header.get("member_id")}
        await etcd.call("maintenance/alarm", {"action": "ACTIVATE", **alarm})
        for refused in (put(etcd, b=b"1"), grant(etcd, 600)):
            with pytest.raises(EtcdError, match="database space exceeded"):
                await refused
        assert list(etcd.parse_entries(await etcd.read(etcd.key_range("f/")))) == ["f/a"]
        assert (await etcd.call("lease/keepalive", {"ID": lease}))["TTL"] == "600"
        assert "NOSPACE" in str((await etcd.call("maintenance/status", {}))["errors"])
        (found,) = (await etcd.call("maintenance/alarm", {"action": "GET"}))["alarms"]
        await etcd.call("maintenance/alarm", {**found, "action": "DEACTIVATE"})
        await put(etcd, b=b"1")

    run(check)
