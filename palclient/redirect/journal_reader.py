"""Read an undo journal (R5). The format is described in `undo_journal`."""

from __future__ import annotations

import base64
import json
import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import nullcontext
from dataclasses import dataclass
from enum import IntEnum
from functools import partial
from typing import Any, BinaryIO

from palclient.errors import ConfigError, explain
from palclient.formats.registry_names import is_value_path
from palclient.redirect.registry_edit import make_value_change
from palclient.redirect.results import FileChange, Splice, intern
from palclient.text.decoding import make_line_error

_JOURNAL_PATH_ADVICE = "Use the journal path that the redirect printed."

JOURNAL_FORMAT = 1
LINE_LIMIT_BYTES = 8 << 20  # enough for two base64 copies of a 1 MiB INI file
# Fields of a change that are stored verbatim.
TEXT_FIELDS = ("path", "target", "old", "new")
DIGEST_FIELDS = ("old_sha256", "new_sha256")
_MAX_CHANGES = 1 << 26  # Each takes a byte of memory. Such a journal would be 30 GB.


class ChangeState(IntEnum):
    """The recorded outcome of a change. ``OPEN`` means that none has been recorded."""

    OPEN = 0
    WRITTEN = 1
    UNTOUCHED = 2
    UNKNOWN = 3


_STATES_BY_NAME = {
    state.name.lower(): state for state in ChangeState if state is not ChangeState.OPEN
}


def extend_states(states: bytearray, number: int) -> None:
    """Pad ``states`` with ``OPEN`` so that ``number`` is a valid index."""
    states.extend(bytes(max(0, number + 1 - len(states))))


@dataclass(frozen=True, slots=True, kw_only=True)
class JournalContent:
    """A parsed journal.

    Attributes:
        run: the run's ID.
        began: its start time, in RFC 3339 format.
        changes: the changes that may have been written, with their numbers.
        targets: the file and number of every change, sorted. A file can appear once per run.
        states: a `ChangeState` for each change, indexed by its number.
        event: the last record about the whole run, such as ``ended`` or ``undone``, if any.
    """

    run: str
    began: str
    changes: list[tuple[int, FileChange]]
    targets: list[tuple[str, int]]
    states: bytes
    event: Mapping[str, Any]


def group_by_file(changes: Iterable[tuple[int, FileChange]]) -> list[tuple[int, list[FileChange]]]:
    """Group numbered changes by file, as ``(number of the last change, history)`` pairs.

    A file has several changes if several runs appended to the same journal. If the file was reset
    to its original SERVERNAME and otherwise edited between runs, the earlier changes are dropped,
    so that an undo keeps those edits.
    """
    histories: dict[str, tuple[int, list[FileChange]]] = {}
    for number, change in changes:
        target = os.path.normcase(change.target)
        _, history = histories.get(target, (number, []))
        first = history[0] if history else change
        has_original_servername = change.old == first.old
        has_different_content = change.old_sha256 != first.old_sha256
        if has_original_servername and has_different_content:
            history.clear()
        history.append(change)
        histories[target] = (number, history)
    return list(histories.values())


def read_journal(
    path: str, *, with_changes: bool = True, locked_file: BinaryIO | None = None
) -> JournalContent:
    """Read a journal; ``with_changes=False`` leaves ``changes`` and ``targets`` empty.

    An incomplete last line is ignored: the run was killed before it used that line. A caller that
    has locked the journal must pass ``locked_file``, positioned at its start, because on SMB a lock
    blocks other handles.

    Raises:
        ConfigError: the file cannot be read, or is not a journal.
    """
    header: Any = None
    changes: list[tuple[int, FileChange]] = []
    targets: list[tuple[str, int]] = []
    states = bytearray()
    event: dict[str, Any] = {}
    line_number = 0
    try:
        with open(path, "rb") if locked_file is None else nullcontext(locked_file) as file:
            for line_number, raw in enumerate(_read_lines(file, path), start=1):
                record = json.loads(raw)
                if line_number == 1:
                    header = _validate_header(record, path)
                elif "event" in record:
                    event = record
                    _mark_unstarted_changes(record, states)
                elif "became" in record:
                    extend_states(states, _get_change_number(record))
                    states[record["n"]] = _STATES_BY_NAME[record["became"]]
                else:
                    change = _parse_change(record)
                    event = {}  # A later run was appended, so the previous event is obsolete.
                    extend_states(states, _get_change_number(record))
                    if with_changes:
                        changes.append((record["n"], change))
                        targets.append((os.path.normcase(change.target), record["n"]))
    except OSError as error:
        raise _make_unreadable_error(path, error) from error
    except ConfigError:
        raise
    except (KeyError, TypeError, ValueError, RecursionError) as error:
        raise _make_invalid_journal_error(path, line_number) from error
    if header is None:
        raise _make_invalid_journal_error(path, 1)
    return JournalContent(
        run=header["run"],
        began=str(header.get("began", "")),
        changes=[(n, change) for n, change in changes if states[n] != ChangeState.UNTOUCHED],
        targets=sorted(targets),
        states=bytes(states),
        event=event,
    )


def _mark_unstarted_changes(event: Mapping[str, Any], states: bytearray) -> None:
    """Mark the changes that an interrupted run never started as untouched."""
    # If the disk was full, some outcomes are missing, and any change may have been written.
    has_all_outcomes = states.count(ChangeState.WRITTEN) == event["written"]
    if has_all_outcomes and event["event"] == "ended":
        in_progress = set(event["unsure"])
        for number, state in enumerate(states):
            if state == ChangeState.OPEN and number not in in_progress:
                states[number] = ChangeState.UNTOUCHED


def _read_lines(file: BinaryIO, path: str) -> Iterator[bytes]:
    """Yield the complete lines of a journal, and reject any that exceed the size limit."""
    line_number = 1
    while (line := file.readline(LINE_LIMIT_BYTES)).endswith(b"\n"):
        yield line
        line_number += 1
    if len(line) == LINE_LIMIT_BYTES:
        problem = f"the line is longer than {LINE_LIMIT_BYTES >> 20} MiB, so this is not a journal"
        raise make_line_error(path, line_number, problem, _JOURNAL_PATH_ADVICE)


def _validate_header(header: Any, path: str) -> Any:
    """Return a journal's header after checking its format version and run ID."""
    version = header["palclient_redirect"]
    if version > JOURNAL_FORMAT:
        raise ConfigError(
            f"{path}: a newer version of palclient wrote this journal.",
            path=path,
            advice="Use that version or a later one. No file was changed.",
        )
    run_id = header["run"]
    if version != JOURNAL_FORMAT or not isinstance(run_id, str) or not run_id.isalnum():
        raise ValueError("unknown format")
    return header


def _get_change_number(record: Any) -> int:
    if not isinstance(record["n"], int) or not 0 <= record["n"] < _MAX_CHANGES:
        raise ValueError("the number is out of range")
    return int(record["n"])


def _make_invalid_journal_error(path: str, line: int) -> ConfigError:
    return ConfigError(
        f"{path}, line {line}: this is not a journal written by palclient redirect.",
        path=path,
        line=line,
        advice=f"{_JOURNAL_PATH_ADVICE} If that file is empty, nothing was changed.",
    )


def _make_unreadable_error(path: str, error: OSError) -> ConfigError:
    advice = "Check the path. Each run prints the location of its journal."
    message = f"{path}: cannot read the journal: {explain(error)}."
    return ConfigError(message, path=path, advice=advice)


def _parse_value_change(record: Any) -> FileChange:
    target, old, new = texts = record["registry"], record["old"], record["new"]
    # A tampered journal must not be able to write to other parts of the registry.
    if not all(isinstance(text, str) for text in texts) or not is_value_path(target):
        raise ValueError("invalid registry change")
    return make_value_change(target, target, old, new, with_diff=False)


def _parse_change(record: Any) -> FileChange:
    """Validate a journal's JSON record, and convert it to a `FileChange`."""
    if "registry" in record:
        return _parse_value_change(record)
    fields = {name: record[name] for name in ("line", *TEXT_FIELDS, *DIGEST_FIELDS)}
    digests = [record[name] for name in DIGEST_FIELDS if record[name] is not None]
    strings = [*digests, *(record[name] for name in TEXT_FIELDS)]
    positions = [record["line"], *(splice[0] for splice in record["splices"])]
    if (
        not digests
        or not all(isinstance(string, str) for string in strings)
        or not all(isinstance(position, int) and position >= 0 for position in positions)
    ):
        raise TypeError("a field has the wrong type")
    decode = partial(base64.b64decode, validate=True)
    splices = [
        Splice(start=start, old=decode(old), new=decode(new))
        for start, old, new in record["splices"]
    ]
    # Most files have the same values, so interning them saves memory.
    fields |= {name: intern(fields[name]) for name in TEXT_FIELDS}
    return FileChange(splices=intern(tuple(splices)), **fields)
