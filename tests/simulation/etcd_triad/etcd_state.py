"""An in-memory fake of the parts of etcd's JSON gateway that palserver uses.

Contract tests confirm that it behaves like real etcd.
"""

from base64 import b64decode
from functools import lru_cache
from typing import NamedTuple

from palserver.triad.etcd.gateway import EtcdError

MAX_TXN_OPERATIONS = 128
MAX_REQUEST_BYTES = 1536 * 1024
EMPTY_SNAPSHOT = {}, (), {}, 0
# Errors, as a message and a gRPC status code.
NO_SPACE = "mvcc: database space exceeded", 8
COMPACTED = "mvcc: required revision has been compacted", 11

_decode_key = lru_cache(maxsize=4096)(b64decode)


class EtcdLease(NamedTuple):
    """A lease's TTL, and its expiry time on etcd's clock."""

    ttl_s: int
    expires_at: float


class FakeEtcdState:
    """The replicated keys, revisions and leases. ``now`` returns the time in seconds.

    Attributes:
        pairs: The key-value pairs in the gateway's format, by key.
        log: The events and resulting pairs of each revision, starting with revision 2.
        on_commit: Called with the events of each new revision.
    """

    def __init__(self, now):
        self.now = now
        self.pairs = {}
        self.log = []
        self.leases = {}
        self.compacted = 0  # the oldest revision that can still be read
        self.raft_term = 2
        self.is_full = False  # whether the NOSPACE alarm is active
        self.on_commit = lambda _events: None
        self._events = []  # the changes that are not committed yet
        self._lease_ids = 0

    @property
    def revision(self):
        """The revision of the last change."""
        return len(self.log) + 1

    def header(self):
        """Return the header of a response."""
        return {"revision": str(self.revision), "raft_term": str(self.raft_term)}

    def execute(self, path, body):
        """Execute a request and return its response. Raises EtcdError."""
        response = _PATHS[path](self, body)
        self._commit()
        response["header"] = self.header()
        return response

    def events(self, key_range, first_revision):
        """Return a list of the key range's events for each revision since ``first_revision``."""
        if first_revision < self.compacted:
            raise EtcdError(*COMPACTED)
        is_in_range = _key_predicate(key_range)
        # The log starts at revision 2, which is etcd's first write.
        revisions = [
            [event for key, event in events if is_in_range(key)]
            for events, _ in self.log[first_revision - 2 :]
        ]
        return list(filter(None, revisions))

    # --- cluster events ---

    def revoke_expired(self):
        """Revoke all expired leases."""
        for lease_id in [
            key for key, lease in self.leases.items() if lease.expires_at <= self.now()
        ]:
            self.execute("lease/revoke", {"ID": lease_id})

    def revoke_all_leases(self):
        """Revoke every lease, which also deletes the master key."""
        for lease_id in list(self.leases):
            self.execute("lease/revoke", {"ID": lease_id})

    def elect(self, extra_s):
        """Begin the term of a new leader, which knows of no renewal and so extends all leases."""
        self.raft_term += 1
        for lease, (ttl_s, _) in self.leases.items():
            self.leases[lease] = EtcdLease(ttl_s, self.now() + ttl_s + extra_s)

    def snapshot(self):
        """Return a copy of the state for `restore`."""
        return dict(self.pairs), self.log[:], dict(self.leases), self.compacted

    def restore(self, snapshot):
        """Reset to a new cluster with the contents of a snapshot."""
        pairs, log, leases, self.compacted = snapshot
        self.pairs = dict(pairs)
        self.log = list(log)
        self.leases = dict(leases)
        self.raft_term = 1
        self.is_full = False

    # --- keys ---

    def _commit(self):
        if self._events:
            events = self._events
            self._events = []
            self.log.append((events, dict(self.pairs)))
            self.on_commit(events)

    def _range(self, request):
        """Handle a range request, optionally at an earlier revision."""
        revision = int(request.get("revision", 0))
        pairs = self.pairs
        if revision > self.revision:
            # 11 is the gRPC status OUT_OF_RANGE.
            raise EtcdError("mvcc: required revision is a future revision", 11)
        if 0 < revision < self.compacted:
            raise EtcdError(*COMPACTED)
        if revision:
            # Revision 1 is the empty store. The log has (events, pairs) for each later one.
            pairs = self.log[revision - 2][1] if revision > 1 else {}

        # Like etcd's JSON gateway, omit fields that are zero or empty.
        keys = _matching_keys(request, pairs)
        response = {"count": str(len(keys))} if keys else {}
        if keys and not request.get("count_only"):
            limit = request.get("limit") or len(keys)
            response["kvs"] = [pairs[key] for key in keys[:limit]]
            if request.get("keys_only"):
                response["kvs"] = [_without_value(pair) for pair in response["kvs"]]
            if limit < len(keys):
                response["more"] = True
        return response

    def _put(self, request):
        key = _decode_key(request["key"])
        revision = str(self.revision + 1)
        created = self.pairs[key]["create_revision"] if key in self.pairs else revision
        pair = {name: value for name, value in request.items() if value}
        self.pairs[key] = pair | {"create_revision": created, "mod_revision": revision}
        self._events.append((key, {"kv": self.pairs[key]}))
        return {}

    def _delete_range(self, request):
        for key in _matching_keys(request, self.pairs):
            deleted = {"key": self.pairs.pop(key)["key"], "mod_revision": str(self.revision + 1)}
            self._events.append((key, {"type": "DELETE", "kv": deleted}))
        return {}

    def _transact(self, request):
        """Enforce etcd's size limits and space quota, then run the transaction."""
        puts = _collect_puts(request, MAX_TXN_OPERATIONS)
        # Base64 encodes three bytes in four characters.
        size = sum(len(put["key"]) + len(put["value"]) for put in puts) * 3 // 4
        if size > MAX_REQUEST_BYTES:
            raise EtcdError("request is too large", 3)
        if puts and self.is_full:
            raise EtcdError(*NO_SPACE)
        return self._run_transaction(request)

    def _run_transaction(self, request):
        """Run the "success" operations if all comparisons hold, or else the "failure" ones."""
        succeeded = all(map(self._evaluate_comparison, request.get("compare", ())))
        operations = request.get("success" if succeeded else "failure", ())

        # Check the leases first, so that an error changes nothing. 5 is gRPC's NOT_FOUND.
        for operation in operations:
            lease = operation.get("request_put", {}).get("lease")
            if lease and lease not in self.leases:
                raise EtcdError("requested lease not found", 5)

        responses = []
        for operation in operations:
            for kind, body in operation.items():
                response_key, handler = _OPERATIONS[kind]
                responses.append({response_key: handler(self, body)})
        # Like etcd's JSON gateway, omit "succeeded" if it is false.
        return (
            {"responses": responses, "succeeded": True} if succeeded else {"responses": responses}
        )

    def _evaluate_comparison(self, condition):
        """Return whether a key has the creation revision or value that a transaction requires."""
        pair = self.pairs.get(_decode_key(condition["key"]))
        if condition["target"] == "CREATE":
            return condition["create_revision"] == (pair["create_revision"] if pair else "0")
        return pair is not None and pair.get("value", "") == condition["value"]

    def _compact(self, request):
        if request["revision"] <= self.compacted:
            raise EtcdError(*COMPACTED)
        self.compacted = request["revision"]
        return {}

    # --- leases ---

    def _grant(self, request):
        if self.is_full:
            raise EtcdError(*NO_SPACE)
        self._lease_ids += 1
        lease = str(self._lease_ids)
        self.leases[lease] = EtcdLease(request["TTL"], self.now() + request["TTL"])
        return {"ID": lease, "TTL": str(request["TTL"])}

    def _keep_alive(self, request):
        """Renew a lease. As in etcd, the response for an unknown or expired lease has no TTL."""
        lease = self.leases.get(request["ID"])
        if lease is None or lease.expires_at <= self.now():
            return {"ID": request["ID"]}
        self.leases[request["ID"]] = EtcdLease(lease.ttl_s, self.now() + lease.ttl_s)
        return {"ID": request["ID"], "TTL": str(lease.ttl_s)}

    def _time_to_live(self, request):
        """Report a lease's remaining seconds. As in etcd, -1 means unknown, and 0 is omitted."""
        lease = self.leases.get(request["ID"])
        if lease is None:
            return {"ID": request["ID"], "TTL": "-1"}
        remaining_s = int(lease.expires_at - self.now())
        return {
            "grantedTTL": str(lease.ttl_s),
            **({"TTL": str(remaining_s)} if remaining_s else {}),
        }

    def _revoke(self, request):
        if self.leases.pop(request["ID"], None) is None:
            raise EtcdError("requested lease not found", 5)
        for key in sorted(self.pairs):
            if self.pairs[key].get("lease") == request["ID"]:
                self._delete_range({"key": self.pairs[key]["key"]})
        return {}

    # --- maintenance ---

    def _status(self, _request):
        return {"version": "3.6.5", **({"errors": ["alarm:NOSPACE"]} if self.is_full else {})}

    def _alarm(self, request):
        if request["action"] != "GET":
            self.is_full = request["action"] == "ACTIVATE"
        return {"alarms": [{"alarm": "NOSPACE"}]} if self.is_full else {}


def _without_value(pair):
    return {name: value for name, value in pair.items() if name != "value"}


def _key_predicate(request):
    """Return a function that tests whether a key is in the request's range."""
    first = _decode_key(request["key"])
    if "range_end" not in request:
        return first.__eq__
    end = _decode_key(request["range_end"])
    # In etcd, a range end of "\0" means all keys from the first one on.
    return first.__le__ if end == b"\0" else lambda key: first <= key < end


def _matching_keys(request, pairs):
    if "range_end" in request:
        return sorted(filter(_key_predicate(request), pairs))
    key = _decode_key(request["key"])
    return [key] if key in pairs else []


def _collect_puts(request, limit):
    """Return the puts in both branches of a transaction. Raise if it has too many operations."""
    branches = [request.get(name, ()) for name in ("compare", "success", "failure")]
    count = max(map(len, branches))
    if count > limit:
        # 3 is the gRPC status INVALID_ARGUMENT.
        raise EtcdError("too many operations in txn request", 3)
    puts = []
    for operation in (*branches[1], *branches[2]):
        if "request_put" in operation:
            puts.append(operation["request_put"])
        elif "request_txn" in operation:
            # A nested transaction gets only the remainder of the limit.
            puts += _collect_puts(operation["request_txn"], limit - count)
    return puts


_OPERATIONS = {
    "request_range": ("response_range", FakeEtcdState._range),
    "request_put": ("response_put", FakeEtcdState._put),
    "request_delete_range": ("response_delete_range", FakeEtcdState._delete_range),
    "request_txn": ("response_txn", FakeEtcdState._run_transaction),
}
_PATHS = {
    "kv/range": FakeEtcdState._range,
    "kv/deleterange": FakeEtcdState._delete_range,
    "kv/txn": FakeEtcdState._transact,
    "kv/compaction": FakeEtcdState._compact,
    "lease/grant": FakeEtcdState._grant,
    "lease/keepalive": FakeEtcdState._keep_alive,
    "lease/timetolive": FakeEtcdState._time_to_live,
    "lease/revoke": FakeEtcdState._revoke,
    "maintenance/status": FakeEtcdState._status,
    "maintenance/alarm": FakeEtcdState._alarm,
    "maintenance/defragment": lambda _state, _request: {},
}
