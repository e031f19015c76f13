"""The folder of a node: its ballot, its lock, and the log of its seat table (E7).

The ballot is replaced as a whole and always flushed. The log is a `TableLogFile`.
"""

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
BALLOT_BYTES = 512  # three times the usual size; constant, so that one ballot can overwrite another


class NodeStorage:
    """The files of one node, in a folder of its own. Writing blocks, and raises OSError on failure.

    Args:
        boot: the result of ``clock.boot_name()``.
        is_persistent: False if the files need not survive a power cut. Then nothing is flushed;
            a flush can take as long as an election.
        role: the role that the state must belong to; None for any.
    """

    def __init__(
        self,
        folder: Path,
        *,
        cluster: str,
        boot: str,
        fsync: bool,
        is_persistent: bool = True,
        role: str | None = None,
    ) -> None:
        self._folder = folder
        self._boot = boot
        self._cluster = cluster
        self._role = role
        self._is_persistent = is_persistent
        self._files: dict[str, BinaryIO] = {}  # open until ``close``
        header = {"format": FORMAT, "cluster": cluster, "boot": boot, "fsync": fsync}
        self.table = TableLogFile(folder / TABLE_FILE, header=header, fsync=fsync)
        self.ballot: SaveBallot | None = None  # as it is on the disk
        self.is_full = False  # set by a fault (F): every write fails as on a full disk
        folder.mkdir(parents=True, exist_ok=True)

    @property
    def term(self) -> int:
        """The term on the disk."""
        return self.ballot.term if self.ballot else 0

    def load(self) -> DiskImage:
        """Load the state of the last run, and lock it for this object.

        Raises StateRefused if the state is in use, was altered, or belongs to another cluster,
        another node or a newer version.
        """
        self._files[LOCK_FILE] = _claim(self._folder)
        self.ballot = ballot = self._load_ballot()
        # Also without a ballot: the log of a newer version must not be started anew.
        table_format = read_format(self._folder / TABLE_FILE)
        if ballot is None:
            return DiskImage()
        if table_format == FIRST_FORMAT:
            migrate_table(self._folder / TABLE_FILE)
        header, table, torn = self.table.load()
        rebooted = not is_same_boot(str(header.get("boot")), self._boot)
        unflushed = header.get("fsync") is not True
        may_lack = torn or (unflushed and rebooted)
        return DiskImage(
            ballot=ballot,
            records=tuple(table.records.values()),
            lineage=table.lineage,
            may_lack_records=may_lack,
            logged=table.log_record_count,
        )

    def save_ballot(self, ballot: SaveBallot) -> None:
        """Replace the ballot. It is flushed to the disk on return (E7) if ``is_persistent``."""
        # It may say that the log is complete, which must then be true after a power cut (E2).
        self.flush()
        self._raise_if_full()
        voted_for = ballot.voted_for and ballot.voted_for.value
        fields = {"format": FORMAT, "role": self._role, **asdict(ballot), "voted_for": voted_for}
        content = encode_line(fields, width=BALLOT_BYTES)
        if self._is_persistent or self.ballot is None:
            self._replace_ballot(content)
        else:
            self._overwrite_ballot(content)
        self.ballot, self._cluster = ballot, ballot.cluster

    def ballot_after_reset(self, term: int) -> SaveBallot:
        """Return the ballot that a reset leaves: the same cluster, this term, no vote."""
        old = self.ballot
        cluster, incarnation = (old.cluster, old.incarnation) if old else (self._cluster, 0)
        return SaveBallot(cluster=cluster, term=term, voted_for=None, incarnation=incarnation)

    def open_log(self, *, is_new: bool = False) -> None:
        """Continue the log of the seat table, or start a new one."""
        self._raise_if_full()
        self.table.open(is_new=is_new)

    def append(self, entry: LogEntry) -> None:
        """Append an entry to the log, in one write. `flush` makes it survive a power cut."""
        self._raise_if_full()
        self.table.append(entry)

    def flush(self) -> None:
        """Flush the log, with ``fsync``."""
        self.table.flush()

    def close(self) -> None:
        """Close the files."""
        for name in tuple(self._files):
            self._files.pop(name).close()
        self.table.close()

    def _raise_if_full(self) -> None:
        if self.is_full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def _overwrite_ballot(self, content: bytes) -> None:
        """Overwrite a file with content of the same length, in one write that SIGKILL cannot split.

        Replacing the file by a rename is slow, because ext4 flushes the new file first.
        """
        if BALLOT_FILE not in self._files:
            self._files[BALLOT_FILE] = open(self._folder / BALLOT_FILE, "r+b", buffering=0)  # noqa: SIM115
        file = self._files[BALLOT_FILE]
        if os.fstat(file.fileno()).st_size != len(content):
            self._files.pop(BALLOT_FILE).close()
            self._replace_ballot(content)
            return
        file.seek(0)
        write_all(file, content)

    def _replace_ballot(self, content: bytes) -> None:
        path, fresh = self._folder / BALLOT_FILE, self._folder / f"{BALLOT_FILE}.new"
        with open(fresh, "wb", buffering=0) as file:
            write_all(file, content)
            if self._is_persistent:
                os.fsync(file.fileno())
        fresh.replace(path)
        if self._is_persistent:
            fsync_directory(self._folder)

    def _load_ballot(self) -> SaveBallot | None:
        path = self._folder / BALLOT_FILE
        try:
            content = path.read_bytes()
        except FileNotFoundError:
            return None
        fields = decode_line(content)
        if not isinstance(fields, dict):
            raise InvalidStateError(f"The state in {path} was altered: its checksum does not fit.")
        check_format_and_cluster(fields, path, cluster=self._cluster)
        found = fields.get("role")
        if self._role and found not in (None, self._role):
            raise InvalidStateError(
                f"The state in {path} is that of the {found} of this cluster; this node is the"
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
    """Return the storage of a node."""
    return NodeStorage(
        Path(settings.folder),
        cluster=settings.cluster,
        boot=boot_id(),
        fsync=settings.fsync,
        is_persistent=settings.is_persistent,
        role=settings.role,
    )


def _claim(folder: Path) -> BinaryIO:
    """Open and lock a file. The kernel releases the lock when the process ends for any reason."""
    file = open(folder / LOCK_FILE, "wb")  # noqa: SIM115 - held until ``close``
    if not try_lock(file):
        file.close()
        raise InvalidStateError(f"The state in {folder} is in use by another node.")
    return file


def read_cluster_id(folder: Path) -> str | None:
    """Return the cluster of the state in ``folder``, or None if it cannot be read."""
    try:
        fields = decode_line((folder / BALLOT_FILE).read_bytes())
    except OSError:
        return None
    cluster = fields.get("cluster") if isinstance(fields, dict) else None
    return cluster if isinstance(cluster, str) else None
