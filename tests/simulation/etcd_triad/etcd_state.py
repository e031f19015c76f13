"""The part of etcd that palserver uses, in memory: requests and answers of its JSON gateway.

``etcd_contract.py`` holds it to the behavior of the real one.
"""

from base64 import b64decode
from functools import lru_cache
from typing import NamedTuple

from palserver.triad.etcd.gateway import EtcdError

OPERATIONS_LIMIT = 128
REQUEST_LIMIT_BYTES = 1536 * 1024
NO_SPACE = "mvcc: database space exceeded", 8
COMPACTED = "mvcc: required revision has been compacted", 11

_decoded = lru_cache(maxsize=4096)(b64decode)


class Lease(NamedTuple):
    """``ends_at`` is on etcd's clock."""

    ttl_s: int
    ends_at: float


class State:
    """What the members agree on. ``now`` returns seconds.

    Attributes:
        pairs: By key, as the gateway shows them.
        log: For each revision from 2 on, its events by key, and the pairs that it has left.
        on_commit: Called with the events of each new revision.
    """

    def __init__(self, now):
        self.now = now
        self.pairs, self.log, self.leases = {}, [], {}
        self.compacted = 0
        self.raft_term = 2
        self.is_full = False
        self.on_commit = lambda _events: None
        self._events = []
        self._lease_ids = 0

    @property
    def revision(self):
        """That of the last change."""
        return len(self.log) + 1

    def header(self):
        """Return the header of an answer."""
        return {"revision": str(self.revision), "raft_term": str(self.raft_term)}

    def execute(self, path, body):
        """Return the answer to a request. Raises EtcdError."""
        answer = _PATHS[path](self, body)
        self._commit()
        answer["header"] = self.header()
        return answer

    def events(self, selected, first):
        """Return the events of the selected keys from a revision on, a list for each revision."""
        if first < self.compacted:
            raise EtcdError(*COMPACTED)
        is_in = _selection(selected)
        found = [[e for key, e in events if is_in(key)] for events, _ in self.log[first - 2 :]]
        return list(filter(None, found))

    # --- what happens without a request ---

    def revoke_ended(self):
        """Revoke the leases that have run out."""
        for lease in [key for key, each in self.leases.items() if each.ends_at <= self.now()]:
            self.execute("lease/revoke", {"ID": lease})

    def elect(self, extra_s):
        """Begin the term of a new leader, which knows of no renewal and so extends all leases."""
        self.raft_term += 1
        for lease, (ttl_s, _) in self.leases.items():
            self.leases[lease] = Lease(ttl_s, self.now() + ttl_s + extra_s)

    def snapshot(self):
        """Return what `restore` takes."""
        return dict(self.pairs), self.log[:], dict(self.leases), self.compacted

    def restore(self, snapshot=({}, (), {}, 0)):
        """Become a new cluster with the content of a snapshot, by default with none."""
        pairs, log, leases, self.compacted = snapshot
        self.pairs, self.log, self.leases = dict(pairs), list(log), dict(leases)
        self.raft_term, self.is_full = 1, False

    # --- keys ---

    def _commit(self):
        if self._events:
            events, self._events = self._events, []
            self.log.append((events, dict(self.pairs)))
            self.on_commit(events)

    def _range(self, request):
        revision, pairs = int(request.get("revision", 0)), self.pairs
        if revision > self.revision:
            raise EtcdError("mvcc: required revision is a future revision", 11)
        if 0 < revision < self.compacted:
            raise EtcdError(*COMPACTED)
        if revision:
            pairs = self.log[revision - 2][1] if revision > 1 else {}
        keys = _keys(request, pairs)
        answer = {"count": str(len(keys))} if keys else {}
        if keys and not request.get("count_only"):
            limit = request.get("limit") or len(keys)
            answer["kvs"] = [pairs[key] for key in keys[:limit]]
            if request.get("keys_only"):
                answer["kvs"] = [_without_value(pair) for pair in answer["kvs"]]
            if limit < len(keys):
                answer["more"] = True
        return answer

    def _put(self, request):
        key, revision = _decoded(request["key"]), str(self.revision + 1)
        created = self.pairs[key]["create_revision"] if key in self.pairs else revision
        pair = {name: value for name, value in request.items() if value}
        self.pairs[key] = pair | {"create_revision": created, "mod_revision": revision}
        self._events.append((key, {"kv": self.pairs[key]}))
        return {}

    def _delete_range(self, request):
        for key in _keys(request, self.pairs):
            gone = {"key": self.pairs.pop(key)["key"], "mod_revision": str(self.revision + 1)}
            self._events.append((key, {"type": "DELETE", "kv": gone}))
        return {}

    def _transact(self, request):
        puts = _check(request, OPERATIONS_LIMIT)
        size = sum(len(each["key"]) + len(each["value"]) for each in puts) * 3 // 4
        if size > REQUEST_LIMIT_BYTES:
            raise EtcdError("request is too large", 3)
        if puts and self.is_full:
            raise EtcdError(*NO_SPACE)
        return self._txn(request)

    def _txn(self, request):
        is_true = all(map(self._holds, request.get("compare", ())))
        operations = request.get("success" if is_true else "failure", ())
        for each in operations:
            lease = each.get("request_put", {}).get("lease")
            if lease and lease not in self.leases:
                raise EtcdError("requested lease not found", 5)
        responses = [
            {_OPERATIONS[kind][0]: _OPERATIONS[kind][1](self, body)}
            for each in operations
            for kind, body in each.items()
        ]
        return {"responses": responses, "succeeded": True} if is_true else {"responses": responses}

    def _holds(self, condition):
        pair = self.pairs.get(_decoded(condition["key"]))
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
        self.leases[lease] = Lease(request["TTL"], self.now() + request["TTL"])
        return {"ID": lease, "TTL": str(request["TTL"])}

    def _keep_alive(self, request):
        lease = self.leases.get(request["ID"])
        if lease is None or lease.ends_at <= self.now():
            return {"ID": request["ID"]}
        self.leases[request["ID"]] = Lease(lease.ttl_s, self.now() + lease.ttl_s)
        return {"ID": request["ID"], "TTL": str(lease.ttl_s)}

    def _time_to_live(self, request):
        lease = self.leases.get(request["ID"])
        if lease is None:
            return {"ID": request["ID"], "TTL": "-1"}
        left_s = int(lease.ends_at - self.now())
        return {"grantedTTL": str(lease.ttl_s), **({"TTL": str(left_s)} if left_s else {})}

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


def _selection(request):
    first = _decoded(request["key"])
    if "range_end" not in request:
        return first.__eq__
    end = _decoded(request["range_end"])
    return first.__le__ if end == b"\0" else lambda key: first <= key < end


def _keys(request, pairs):
    if "range_end" in request:
        return sorted(filter(_selection(request), pairs))
    key = _decoded(request["key"])
    return [key] if key in pairs else []


def _check(request, limit):
    """Refuse too many operations; return the puts of both branches."""
    branches = [request.get(name, ()) for name in ("compare", "success", "failure")]
    count = max(map(len, branches))
    if count > limit:
        raise EtcdError("too many operations in txn request", 3)
    puts = []
    for each in (*branches[1], *branches[2]):
        if "request_put" in each:
            puts.append(each["request_put"])
        elif "request_txn" in each:
            puts += _check(each["request_txn"], limit - count)
    return puts


_OPERATIONS = {
    "request_range": ("response_range", State._range),
    "request_put": ("response_put", State._put),
    "request_delete_range": ("response_delete_range", State._delete_range),
    "request_txn": ("response_txn", State._txn),
}
_PATHS = {
    "kv/range": State._range,
    "kv/txn": State._transact,
    "kv/compaction": State._compact,
    "lease/grant": State._grant,
    "lease/keepalive": State._keep_alive,
    "lease/timetolive": State._time_to_live,
    "lease/revoke": State._revoke,
    "maintenance/status": State._status,
    "maintenance/alarm": State._alarm,
    "maintenance/defragment": lambda _state, _request: {},
}
