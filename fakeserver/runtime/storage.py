"""A node's state directory: its ballot (term and vote), lock file and table log (E7)."""

from __future__ import annotations

import errno
import os
from dataclasses import asdict
from pathlib import Path
from typing import BinaryIO

from fakeserver.model.config import NodeSettings
from fakeserver.model.events import DiskImage, SaveBallot
from fakeserver.model.table_log import LogEntry
from fakeserver.runtime.clock import boot_id, is_same_boot
from fakeserver.runtime.migration import migrate_table, read_format
from fakeserver.runtime.state_lines import (
    FIRST_FORMAT,
    FORMAT,
    InvalidStateError,
    check_format_and_cluster,
    decode_line,
    encode_line,
    fsync_directory,
    write_all,
)
from fakeserver.runtime.table_file import TableLogFile
from palclient.platforms.files import try_lock
from palserver.model.roles import Role

BALLOT_FILE = "ballot.json"
TABLE_FILE = "table.log"
LOCK_FILE = "claim"
BALLOT_BYTES = 512  # Three times the usual size. Padding lets a ballot be overwritten in place.


class NodeStorage:
    """Reads and writes a node's state directory. Writes block, and raise OSError on failure.

    Args:
        boot: The current `clock.boot_id`.
        is_persistent: False to skip flushing, which can take as long as an election, when the files
            need not survive a power failure.
        role: The role that the state must belong to, or None for any.
    """

    def __init__(
        self,
        state_dir: Path,
        *,
        cluster: str,
        boot: str,
        fsync: bool,
        is_persistent: bool = True,
        role: str | None = None,
    ) -> None:
        """Create the state directory if needed. Its files are not read until `load`."""
        self._state_dir = state_dir
        self._boot_id = boot  # Detects reboots, which may lose unflushed writes.
        self._cluster = cluster
        self._role = role
        self._is_persistent = is_persistent
        self._open_files: dict[str, BinaryIO] = {}
        header = {"format": FORMAT, "cluster": cluster, "boot": boot, "fsync": fsync}
        self.table = TableLogFile(state_dir / TABLE_FILE, header=header, fsync=fsync)
        self.ballot: SaveBallot | None = None  # The last persisted term and vote.
        self.is_full = False  # Set by fault injection to make writes fail with ENOSPC.
        state_dir.mkdir(parents=True, exist_ok=True)

    @property
    def term(self) -> int:
        """The persisted term."""
        return self.ballot.term if self.ballot else 0

    def load(self) -> DiskImage:
        """Lock the state directory, and load the ballot (term and vote) and the seat table.

        Raises InvalidStateError if the state is in use, is corrupt, or belongs to another cluster,
        another node or a newer version.
        """
        self._open_files[LOCK_FILE] = _lock_state_dir(self._state_dir)
        self.ballot = ballot = self._load_ballot()
        # Check the format even without a ballot, to avoid overwriting a newer version's log.
        table_format = read_format(self._state_dir / TABLE_FILE)
        if ballot is None:
            return DiskImage()
        if table_format == FIRST_FORMAT:
            migrate_table(self._state_dir / TABLE_FILE)
        header, table, has_torn_tail = self.table.load()
        has_rebooted = not is_same_boot(str(header.get("boot")), self._boot_id)
        was_fsync_off = header.get("fsync") is not True
        may_lack_records = has_torn_tail or (was_fsync_off and has_rebooted)
        return DiskImage(
            ballot=ballot,
            records=tuple(table.records.values()),
            lineage=table.lineage,
            may_lack_records=may_lack_records,
            logged=table.log_record_count,
        )

    def save_ballot(self, ballot: SaveBallot) -> None:
        """Write the term and vote to disk. With ``is_persistent``, they are durable on return."""
        # Flush the log first, because this file also records whether the log is complete.
        self.flush()
        self._raise_if_full()
        voted_for = ballot.voted_for and ballot.voted_for.value
        fields = {"format": FORMAT, "role": self._role, **asdict(ballot), "voted_for": voted_for}
        content = encode_line(fields, width=BALLOT_BYTES)
        if self._is_persistent or self.ballot is None:
            self._replace_ballot(content)
        else:
            self._overwrite_ballot(content)  # Faster, but not safe against a power failure.
        self.ballot = ballot
        self._cluster = ballot.cluster

    def ballot_after_reset(self, term: int) -> SaveBallot:
        """Return the ballot to use after a reset: the same cluster, a new term and no vote."""
        old = self.ballot
        cluster, incarnation = (old.cluster, old.incarnation) if old else (self._cluster, 0)
        return SaveBallot(cluster=cluster, term=term, voted_for=None, incarnation=incarnation)

    def open_log(self, *, is_new: bool = False) -> None:
        """Open the table log for appending, truncating it if ``is_new`` is set."""
        self._raise_if_full()
        self.table.open(is_new=is_new)

    def append(self, entry: LogEntry) -> None:
        """Append an entry to the log in one write. It is not durable until `flush`."""
        self._raise_if_full()
        self.table.append(entry)

    def flush(self) -> None:
        """Flush the log to disk, if its contents must be durable."""
        self.table.flush()

    def close(self) -> None:
        """Close the files."""
        for name in tuple(self._open_files):
            self._open_files.pop(name).close()
        self.table.close()

    def _raise_if_full(self) -> None:
        if self.is_full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def _overwrite_ballot(self, content: bytes) -> None:
        """Overwrite the term and vote file in place, with one write that SIGKILL cannot split.

        This avoids a rename, which is slow because ext4 flushes the new file first. It falls back
        to a rename if the length has changed.
        """
        if BALLOT_FILE not in self._open_files:
            self._open_files[BALLOT_FILE] = open(self._state_dir / BALLOT_FILE, "r+b", buffering=0)  # noqa: SIM115
        file = self._open_files[BALLOT_FILE]
        if os.fstat(file.fileno()).st_size != len(content):
            self._open_files.pop(BALLOT_FILE).close()
            self._replace_ballot(content)
            return
        file.seek(0)
        write_all(file, content)

    def _replace_ballot(self, content: bytes) -> None:
        """Atomically replace the term and vote file."""
        path = self._state_dir / BALLOT_FILE
        temp_path = self._state_dir / f"{BALLOT_FILE}.new"
        with open(temp_path, "wb", buffering=0) as file:
            write_all(file, content)
            if self._is_persistent:
                os.fsync(file.fileno())
        temp_path.replace(path)
        if self._is_persistent:
            fsync_directory(self._state_dir)

    def _load_ballot(self) -> SaveBallot | None:
        """Read the stored term and vote, if any, and verify that they belong to this node."""
        path = self._state_dir / BALLOT_FILE
        try:
            content = path.read_bytes()
        except FileNotFoundError:
            return None
        fields = decode_line(content)
        if not isinstance(fields, dict):
            raise InvalidStateError(f"The state in {path} is corrupt: its checksum is invalid.")
        check_format_and_cluster(fields, path, cluster=self._cluster)
        stored_role = fields.get("role")
        if self._role and stored_role not in (None, self._role):
            raise InvalidStateError(
                f"The state in {path} belongs to the {stored_role}, but this node is the"
                f" {self._role}."
            )
        voted_for = fields["voted_for"]
        return SaveBallot(
            cluster=fields["cluster"],
            term=fields["term"],
            voted_for=None if voted_for is None else Role(voted_for),
            incarnation=fields["incarnation"],
            may_lack_records=fields.get("may_lack_records", False),
        )


def open_storage(settings: NodeSettings) -> NodeStorage:
    """Create the storage for the state directory given in a node's settings."""
    return NodeStorage(
        Path(settings.folder),
        cluster=settings.cluster,
        boot=boot_id(),
        fsync=settings.fsync,
        is_persistent=settings.is_persistent,
        role=settings.role,
    )


def _lock_state_dir(state_dir: Path) -> BinaryIO:
    """Take the directory's lock, which the kernel releases even if the process crashes."""
    file = open(state_dir / LOCK_FILE, "wb")  # noqa: SIM115 - held until ``close``
    if not try_lock(file):
        file.close()
        raise InvalidStateError(f"The state in {state_dir} is in use by another node.")
    return file


def read_cluster_id(state_dir: Path) -> str | None:
    """Return the cluster ID stored in ``state_dir``, or None if it cannot be read."""
    try:
        fields = decode_line((state_dir / BALLOT_FILE).read_bytes())
    except OSError:
        return None
    cluster = fields.get("cluster") if isinstance(fields, dict) else None
    return cluster if isinstance(cluster, str) else None
