"""The undo journal: the old content of each changed file, on the disk before any is changed (R5).

It has one JSON object a line: a header; a line for each file, with the replaced bytes and the
digests of the file before and after; a line for each outcome; and a line when the run ends, or when
it is undone. A killed run has fewer outcomes, and undoing compares digests instead. A later run may
continue the journal: its changes get the next numbers.
"""

from __future__ import annotations

import base64
import json
import os
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import IntEnum
from functools import partial
from io import FileIO
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Any, BinaryIO

from palclient.errors import ConfigError, explain
from palclient.platforms.files import make_private_directory, open_private, try_lock
from palclient.redirect.results import FileChange, FileOutcome, Splice, Status, intern
from palclient.redirect.spool import Items, Spool, View

UNDO_EVENTS = frozenset({"undoing", "undone"})

_FORMAT = 1
_LINE_LIMIT_BYTES = 8 << 20  # an INI file has at most 1 MiB, which may be here twice, in base64
# Members of a change that are written as they are.
_TEXTS = ("path", "target", "old", "new")
_DIGESTS = ("old_sha256", "new_sha256")
_BEGIN = b'{"palclient_redirect"'
_HEADER_LIMIT_BYTES = 500
_CHANGES_LIMIT = 1 << 26  # each takes a byte of memory; such a journal has 30 GB


class ChangeState(IntEnum):
    """What a journal says about a change. ``OPEN``: nothing."""

    OPEN = 0
    WRITTEN = 1
    UNTOUCHED = 2
    UNKNOWN = 3


_OUTCOMES = {each.name.lower(): each for each in ChangeState if each is not ChangeState.OPEN}


class UndoJournal:
    """A journal that is being written, or whose run is being undone.

    The file is locked until then, so that others know whether the run was killed.

    Attributes:
        run: the name of the run; a run that continues a journal has that of the first.
        first: the number of the first change of this run.
    """

    def __init__(
        self,
        path: str,
        file: BinaryIO | None,
        files: int,
        *,
        is_undo: bool,
        run: str = "",
        earlier: bytes = b"",
    ) -> None:
        self.run = run
        self.first = len(earlier)
        self._path = path
        self._file = file
        self._files = files
        self._is_undo = is_undo
        # A `ChangeState` for each change; UNKNOWN while it is written. Several threads set them.
        self._states = bytearray(each or ChangeState.UNKNOWN for each in earlier)
        self._error: OSError | None = None

    @classmethod
    def create(cls, path: str, run: str, changes: Items[FileChange]) -> UndoJournal:
        """Write all ``changes`` to a journal and flush it to the disk.

        An existing journal is continued. ``run`` names the run if there is none.

        Raises:
            ConfigError: the journal cannot be written, belongs to a run that has not ended, was
                undone, or is invalid. The file is left unchanged.
        """
        file, is_new = _open_journal(path)
        # Keeps the lock, even while `file` is closed.
        duplicate = FileIO(os.dup(file.fileno()), "r+")
        end: int | None = None
        try:
            content = None if is_new else _read_to_continue(path, file)
            end = file.tell()
            earlier = b"" if content is None else content.states
            journal = cls(
                path,
                file,
                len(earlier) + len(changes),
                is_undo=False,
                run=run if content is None else content.run,
                earlier=earlier,
            )
            if content is None:
                header = {"run": run, "began": _format_now(), "files": len(changes)}
                file.write(_dump({"palclient_redirect": _FORMAT, **header}))
            numbered = enumerate(changes, start=journal.first)
            file.writelines(_dump(_encode_change(*each)) for each in numbered)
            file.flush()
            os.fsync(file.fileno())
        # Also after Ctrl-C: half a journal would look like that of a killed run.
        except BaseException as error:
            with suppress(OSError):
                file.close()
            if end is not None:
                duplicate.truncate(end)
            # Windows does not remove an open file.
            if sys.platform == "win32":
                duplicate.close()
            if is_new:
                os.unlink(path)
            if isinstance(error, OSError):
                raise _explain_unwritable(path, error) from error
            raise
        finally:
            duplicate.close()
        return journal

    @classmethod
    def reopen(cls, path: str, files: int) -> UndoJournal:
        """Note that ``files`` files of the run are being restored, if the journal can be written.

        Raises:
            ConfigError: the run has not ended, or somebody else is undoing it.
        """
        try:
            file = open(path, "r+b")  # noqa: SIM115  # `close` closes it
        except OSError:
            return cls(path, None, files, is_undo=True)
        _lock_or_refuse(path, file)
        seek_end(file)
        journal = cls(path, file, files, is_undo=True)
        if files:
            journal._add(encode_event("undoing", written=0, files=files, unsure=None))
        return journal

    def add_start(self, number: int) -> None:
        """Note that the file of the change with this number may get a scratch file."""
        _make_room(self._states, number)
        self._states[number] = ChangeState.UNKNOWN

    def add_outcome(self, number: int, outcome: FileOutcome) -> None:
        """Add the outcome of the change with this number. `close` reports an error."""
        state = ChangeState.WRITTEN if outcome.status is Status.CHANGED else ChangeState.UNTOUCHED
        self._states[number] = state
        if not self._is_undo:
            self._add(encode_state(number, state))

    def close(self) -> tuple[str, ...]:
        """Close the journal; return sentences for the user."""
        event, states = "undone" if self._is_undo else "ended", self._states.copy()
        written = states.count(ChangeState.WRITTEN)
        unsure = [number for number, each in enumerate(states) if each == ChangeState.UNKNOWN]
        if self._files:
            self._add(encode_event(event, written=written, files=self._files, unsure=unsure))
        if self._file is not None:
            with suppress(OSError):
                self._file.close()
        if self._error is None or self._is_undo:
            return ()
        reason = self._error.strerror
        return (f"The journal {self._path} is incomplete ({reason}); undoing still works.",)

    def _add(self, value: Mapping[str, object]) -> None:
        # A file that timed out may have its outcome when the journal is closed already.
        if self._file is not None and not self._file.closed:
            try:
                self._file.write(_dump(value))
                self._file.flush()
            except OSError as error:
                self._error = error


def _open_journal(path: str) -> tuple[BinaryIO, bool]:
    """Open a journal and lock it; return whether it is new, too."""
    flags = os.O_RDWR | getattr(os, "O_BINARY", 0)
    try:
        if Path(path).parent == get_directory():
            make_private_directory(get_directory())
        # Another folder is not private: the site's INI may come into it.
        os.makedirs(os.path.dirname(path) or ".", exist_ok=True)
        try:
            descriptor, is_new = open_private(path, flags | os.O_CREAT | os.O_EXCL), True
        except FileExistsError:
            if not os.path.isfile(path):
                raise
            descriptor, is_new = os.open(path, flags), False
    except (OSError, ValueError) as error:
        raise _explain_unwritable(path, error) from error
    file = open(descriptor, "r+b")  # noqa: SIM115  # `UndoJournal.close` closes it
    _lock_or_refuse(path, file)
    return file, is_new


def _lock_or_refuse(path: str, file: BinaryIO) -> None:
    if try_lock(file) is False:
        file.close()
        raise ConfigError(
            f"{path}: this run has not ended yet, or is being undone.",
            path=path,
            advice="Wait until it has ended, or end it.",
        )


def _read_to_continue(path: str, file: BinaryIO) -> JournalContent | None:
    """Return what a journal says, and go to its end; None if its run was killed at the first line.

    Raises:
        ConfigError: the file is not a journal, or was undone.
    """
    begin = file.read(_HEADER_LIMIT_BYTES)
    if b"\n" not in begin and (begin.startswith(_BEGIN) or _BEGIN.startswith(begin)):
        file.seek(0)
        file.truncate()
        return None
    try:
        content = read_journal(path, with_changes=False)
        reason = f"{path}: the run of this journal was undone."
    except ConfigError as error:
        content, reason = None, error.message
    if content is None or content.event.get("event") in UNDO_EVENTS:
        advice = "Name a new file with --journal."
        raise ConfigError(f"{reason} No INI file was changed.", path=path, advice=advice)
    seek_end(file)
    return content


def _make_room(states: bytearray, number: int) -> None:
    states.extend(bytes(max(0, number + 1 - len(states))))


def encode_state(number: int, state: ChangeState) -> dict[str, object]:
    """Return the line about a change."""
    return {"n": number, "became": state.name.lower()}


def encode_event(
    event: str, *, written: int, files: int, unsure: Sequence[int] | None
) -> dict[str, object]:
    """Return a line about the run as a whole.

    Args:
        event: ``ended``, ``interrupted``, ``undoing`` or ``undone``.
        written: how many files were written, or restored.
        files: how many there were to write, or to restore.
        unsure: the changes that may have left a scratch file; None if each may have.
    """
    return {
        "event": event,
        "at": _format_now(),
        "written": written,
        "files": files,
        "unsure": unsure,
    }


def append_lines(file: BinaryIO, lines: Iterable[Mapping[str, object]]) -> None:
    """Append lines of `encode_state` and `encode_event` to a journal."""
    seek_end(file)
    file.writelines(map(_dump, lines))


def seek_end(file: BinaryIO) -> None:
    """Go to the end of a journal, and remove the incomplete line that a killed run may have left.

    A line that followed it would make the journal unreadable.
    """
    size = file.seek(0, os.SEEK_END)
    file.seek(max(0, size - _LINE_LIMIT_BYTES))
    file.truncate(size - sum(len(line) for line in file if not line.endswith(b"\n")))
    file.seek(0, os.SEEK_END)


def choose_path(run: str) -> str:
    """Return the path of a new journal in the user's state directory (R8)."""
    began = datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ")
    return str(get_directory() / f"{began}-{run}.jsonl")


def get_directory() -> Path:
    """Return the directory of the journals.

    Not from platformdirs, which obeys other variables on Windows and macOS: stored journals would
    not be found there.
    """
    if sys.platform == "win32":
        parent = Path(os.environ.get("LOCALAPPDATA") or Path.home() / "AppData" / "Local")
    elif sys.platform == "darwin":
        parent = Path.home() / "Library" / "Application Support"
    else:
        parent = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state")
    return parent / "palclient" / "redirect"


@dataclass(frozen=True, slots=True, kw_only=True)
class JournalContent:
    """What a journal says.

    Attributes:
        run: the name of the run.
        began: when it began, as RFC 3339.
        changes: the changes that may have been written, with their numbers.
        targets: the file and number of every change, sorted; several runs may have planned a change
            of one file.
        states: a `ChangeState` for each change, by its number.
        event: the last line about the run as a whole: ``ended``, ``undone`` ...; empty if there is
            none.
    """

    run: str
    began: str
    changes: Items[tuple[int, FileChange]]
    targets: Items[tuple[str, int]]
    states: bytes
    event: Mapping[str, Any]


def group_by_file(changes: Iterable[tuple[int, FileChange]]) -> Items[tuple[int, list[FileChange]]]:
    """Return the changes of each file in their order, with the number of the last one.

    Several runs with one journal may have changed a file several times.
    """

    def target(numbered: tuple[int, FileChange]) -> str:
        return os.path.normcase(numbered[1].target)

    files = Spool[tuple[int, int, list[FileChange]]](key=itemgetter(0))
    for _, same in groupby(Spool(changes, key=target), target):
        numbers, history = list[int](), list[FileChange]()
        for number, change in same:
            first = history[0] if history else change
            # Somebody has saved the file with its first value, so nothing before is left to undo.
            if change.old == first.old and change.old_sha256 != first.old_sha256:
                history.clear()
            numbers.append(number)
            history.append(change)
        files.append((numbers[0], numbers[-1], history))
    return View(len(files), lambda: (each[1:] for each in files))


def read_journal(path: str, *, with_changes: bool = True) -> JournalContent:
    """Read a journal; ``with_changes=False`` leaves ``changes`` and ``targets`` empty.

    An incomplete last line is ignored: the run was killed before it used that line.

    Raises:
        ConfigError: the file cannot be read, or is not a journal.
    """
    header: Any = None
    changes, targets = Spool[tuple[int, FileChange]](), Spool[tuple[str, int]](key=itemgetter(0))
    states = bytearray()
    event: dict[str, Any] = {}
    number = 0
    try:
        with open(path, "rb") as file:
            for number, raw in enumerate(_read_lines(file), start=1):
                line = json.loads(raw)
                if number == 1:
                    header = _check_header(line)
                elif "event" in line:
                    event = line
                    _note_never_begun(line, states)
                elif "became" in line:
                    _make_room(states, _read_number(line))
                    states[line["n"]] = _OUTCOMES[line["became"]]
                else:
                    # A run that continues the journal has not ended, whatever the last one did.
                    event, change = {}, _parse_change(line)
                    _make_room(states, _read_number(line))
                    if with_changes:
                        changes.append((line["n"], change))
                        targets.append((os.path.normcase(change.target), line["n"]))
    except OSError as error:
        raise _explain_unreadable(path, error) from error
    except (KeyError, TypeError, ValueError, RecursionError) as error:
        raise _explain_invalid(path, number) from error
    if header is None:
        raise _explain_invalid(path, 1)
    return JournalContent(
        run=header["run"],
        began=str(header.get("began", "")),
        changes=View(
            sum(states[each] != ChangeState.UNTOUCHED for _, each in targets),
            lambda: (each for each in changes if states[each[0]] != ChangeState.UNTOUCHED),
        ),
        targets=targets,
        states=bytes(states),
        event=event,
    )


def _note_never_begun(event: Mapping[str, Any], states: bytearray) -> None:
    """Note the changes that a run had not begun with when it was interrupted."""
    # If the disk was full, the journal lacks outcomes: then any change may have been written.
    if states.count(ChangeState.WRITTEN) == event["written"] and event["event"] == "ended":
        unsure = set(event["unsure"])
        for number, each in enumerate(states):
            if each == ChangeState.OPEN and number not in unsure:
                states[number] = ChangeState.UNTOUCHED


def _read_lines(file: BinaryIO) -> Iterator[bytes]:
    while (raw := file.readline(_LINE_LIMIT_BYTES)).endswith(b"\n"):
        yield raw
    if len(raw) == _LINE_LIMIT_BYTES:
        raise ValueError("a line is too long")


def _check_header(line: Any) -> Any:
    run = line["run"]
    if line["palclient_redirect"] != _FORMAT or not isinstance(run, str) or not run.isalnum():
        raise ValueError("unknown format")
    return line


def _read_number(line: Any) -> int:
    if not isinstance(line["n"], int) or not 0 <= line["n"] < _CHANGES_LIMIT:
        raise ValueError("the number is out of range")
    return int(line["n"])


def _explain_invalid(path: str, line: int) -> ConfigError:
    return ConfigError(
        f"{path}, line {line}: this is not a journal of palclient redirect.",
        path=path,
        line=line,
        advice="Name the file that the run printed. If it is empty, the run has changed nothing.",
    )


def _explain_unreadable(path: str, error: OSError) -> ConfigError:
    advice = "Check the name; each run prints where its journal is."
    message = f"{path}: cannot read the journal: {explain(error)}."
    return ConfigError(message, path=path, advice=advice)


def _explain_unwritable(path: str, error: OSError | ValueError) -> ConfigError:
    return ConfigError(
        f"{path}: cannot write the journal: {explain(error)}. No INI file was changed.",
        path=path,
        advice="Name a new file with --journal, on a disk with free space.",
    )


def _encode_change(number: int, change: FileChange) -> dict[str, object]:
    return {
        "n": number,
        "line": change.line,
        **{name: getattr(change, name) for name in (*_TEXTS, *_DIGESTS)},
        "splices": [[one.start, _to_text(one.old), _to_text(one.new)] for one in change.splices],
    }


def _parse_change(line: Any) -> FileChange:
    facts = {name: line[name] for name in ("line", *_TEXTS, *_DIGESTS)}
    known = [line[name] for name in _DIGESTS if line[name] is not None]
    texts = [*known, *(line[name] for name in _TEXTS)]
    starts = [splice[0] for splice in line["splices"]]
    if (
        not known
        or not all(isinstance(text, str) for text in texts)
        or not all(isinstance(number, int) and number >= 0 for number in [line["line"], *starts])
    ):
        raise TypeError("a member has the wrong type")
    decode = partial(base64.b64decode, validate=True)
    splices = [
        Splice(start=start, old=decode(old), new=decode(new)) for start, old, new in line["splices"]
    ]
    facts |= {name: intern(facts[name]) for name in _TEXTS}
    return FileChange(splices=intern(tuple(splices)), **facts)


def _to_text(raw: bytes) -> str:
    return base64.b64encode(raw).decode("ascii")


def _format_now() -> str:
    return datetime.now(UTC).isoformat(timespec="seconds")


def _dump(value: Mapping[str, object]) -> bytes:
    return json.dumps(value).encode("ascii") + b"\n"
