"""The record in etcd of which file versions are current. `file_versions` has the rules.

The field names are JSON keys that other releases read, and must not change.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, fields


@dataclass(frozen=True, slots=True, kw_only=True)
class FileHistory:
    """The versions of one file.

    Attributes:
        current: The digests of the current version. Copies can differ in comments or expired lines.
        replaced: Those of earlier versions, oldest first.
        behind: The IDs of the servers that stay outdated even if their copy is edited.
    """

    current: Sequence[str] = ()
    replaced: Sequence[str] = ()
    behind: Sequence[str] = ()

    def is_outdated(self, server: str, digest: str | None) -> bool:
        """Whether the server with this ID and this copy of the file has missed an update."""
        return server in self.behind or digest in self.replaced


@dataclass(frozen=True, slots=True, kw_only=True)
class VersionRecord:
    """What the master stores about the versions of all files.

    Attributes:
        histories: By key of `PublishedServerInfo.versions`.
        token: The election token of the last term whose master has had the current files.
    """

    histories: dict[str, FileHistory] = field(default_factory=dict)
    token: str = ""

    def encode(self) -> bytes:
        """Serialize this record for etcd."""
        return json.dumps(asdict(self)).encode()

    @classmethod
    def decode(cls, value: bytes) -> VersionRecord:
        """Parse a record from etcd, ignoring unknown fields. A damaged one counts as lost."""
        try:
            data = json.loads(value)
            names = [spec.name for spec in fields(FileHistory)]
            histories = {
                part: FileHistory(**{name: [*map(str, lists[name])] for name in names})
                for part, lists in data["histories"].items()
            }
            return cls(histories=histories, token=data["token"])
        except (ValueError, TypeError, KeyError, AttributeError):
            return cls()
