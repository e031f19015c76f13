"""Warn of accepted files whose harm shows only later, when programs next ask for a seat.

These are rules that deny present holders, and lines with another publisher's key. A reread accepts
both. Their warnings stand until the cause is gone, or until ``reread --force`` confirms them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from palclient.text.excerpt import escape_as_word, escape_unprintable
from palserver.config.changes.comparison import signers_by_feature
from palserver.config.changes.config_history import DISMISS_ADVICE
from palserver.config.files.loader import LoadedFiles
from palserver.licensing.checks.dry_run import PredictedDenial, preview_denials
from palserver.model.alerts import Alert, abbreviate_names
from palserver.model.seats import require_grant
from palserver.node.node import ServerNode
from palserver.state_dir.json_file import read_json, write_json

NAME = "signers.json"
DENIED_NAME = "denied.json"
VERSION = 1

Signers = Mapping[str, Sequence[str]]
"""The public keys behind each feature, as in `Served`."""


class RereadWarnings:
    """Keeps a server's warnings about holders who would be denied, and about changed signers.

    The publishers' keys that count as confirmed are in ``signers.json`` in the state folder. The
    checkouts that are warned of are in ``denied.json``, so that a restart does not end the warning.
    """

    def __init__(self, node: ServerNode) -> None:
        self._node = node
        self._path = node.settings.state_dir / NAME
        self._denied_path = node.settings.state_dir / DENIED_NAME
        self._denied: dict[str, PredictedDenial] = {}
        self._stored_ids = set[str]()
        with suppress(OSError, ValueError, LookupError, TypeError):
            self._stored_ids = set(map(str, read_json(self._denied_path)["checkouts"]))
        # Checkouts that were warned of, and wait for `resume` until this server knows the seats.
        self._waiting_ids = set(self._stored_ids)
        self._confirmed = read_confirmed(node.settings.state_dir)
        self._held_count = 0

    async def find_denied(self, files: LoadedFiles) -> dict[str, PredictedDenial]:
        """Return the holders whom these files would deny, although the files in force do not.

        The holders of a standing warning are tried again, so that only a correction ends it.
        """
        old = self._node.config
        held = list(self._node.held_checkouts())
        wall_s = self._node.license_time_s()
        new = replace(old, features=files.features, lines=files.lines, options=files.options)
        warned = {*self._denied, *self._waiting_ids}
        if new == old and not warned:
            return {}
        denied = await asyncio.to_thread(preview_denials, new, held, wall_s)
        anyway = await asyncio.to_thread(preview_denials, old, held, wall_s) if denied else {}
        return {
            key: denial
            for key, denial in denied.items()
            if key in warned or key not in anyway or anyway[key].reason != denial.reason
        }

    def for_result(self, denied: Mapping[str, PredictedDenial], signers: Signers) -> list[Alert]:
        """Return the warnings for a command's result. Unlike standing ones, they name holders."""
        return [*_describe(denied, names=True), *signer_alerts(self._confirmed, signers)]

    def adopt(
        self, files: LoadedFiles, denied: Mapping[str, PredictedDenial], *, is_forced: bool
    ) -> None:
        """Note that a reread has put these files in force. Call `refresh` next."""
        if is_forced or self._knows_seats():
            # The result of the reread names the holders who would only find the pool full. They get
            # no standing warning: no rule is at fault, and that ends when enough seats are back.
            lasting = {key: each for key, each in denied.items() if each.reason != "seats-taken"}
            self._warn_of({} if is_forced else lasting)
        if is_forced:
            # All lines count, so the keys of a renewal that has not started are confirmed too.
            self._confirm(signers_by_feature(files.sources.merged_license))

    def doubt_all(self) -> None:
        """Let `resume` try all present holders, after a start with another license or options."""
        self._waiting_ids.update(require_grant(seat).id for seat in self._node.held_checkouts())

    async def resume(self) -> None:
        """Warn again of the holders that were warned of before a restart. Call `refresh` next.

        They are tried anew, since the files may have been corrected meanwhile.
        """
        if self._waiting_ids and self._knows_seats():
            self._warn_of(await self.find_denied(self._node.files))

    def refresh(self, signers: Signers) -> None:
        """Bring the standing warnings up to date; ``signers`` are those of the served lines."""
        if self._denied:
            held = {require_grant(seat).id for seat in self._node.held_checkouts()}
            # After a return, the pool may have room for the holders who would have found it full.
            is_full = any(each.reason == "seats-taken" for each in self._denied.values())
            if not held or (is_full and len(held) < self._held_count):
                self._waiting_ids.update(self._denied)
            self._held_count = len(held)
            self._denied = {key: each for key, each in self._denied.items() if key in held}
        # No application can have relied on a key for a feature that is new, or was unsigned.
        self._confirm({f: k for f, k in signers.items() if not all(self._confirmed.get(f, [""]))})
        alerts = [*_describe(self._denied, names=False), *signer_alerts(self._confirmed, signers)]
        self._node.alerts_by_source["reread"] = alerts

    def _knows_seats(self) -> bool:
        """A server that has just started, or loads the table from etcd again, sees no holder."""
        return any(True for _ in self._node.held_checkouts())

    def _warn_of(self, denied: Mapping[str, PredictedDenial]) -> None:
        self._denied = dict(denied)
        self._waiting_ids.clear()
        if self._stored_ids != self._denied.keys():
            self._stored_ids = set(self._denied)
            with suppress(OSError):
                write_json(self._denied_path, {"version": VERSION, "checkouts": [*self._denied]})

    def _confirm(self, signers: Signers) -> None:
        confirmed = self._confirmed | {feature: list(keys) for feature, keys in signers.items()}
        if confirmed != self._confirmed:
            self._confirmed = confirmed
            with suppress(OSError):
                write_json(self._path, {"version": VERSION, "signers": confirmed})


def read_confirmed(state_dir: Path) -> dict[str, list[str]]:
    """Return the publishers' keys that count as confirmed; none if their file is unusable."""
    try:
        stored = read_json(state_dir / NAME)["signers"].items()
        return {feature: list(map(str, keys)) for feature, keys in stored}
    except (OSError, ValueError, LookupError, TypeError, AttributeError):
        return {}


def signer_alerts(confirmed: Signers, signers: Signers) -> Iterator[Alert]:
    """Yield the warning for features with a key that is not ``confirmed``."""
    known = {feature: keys for feature, keys in confirmed.items() if all(keys)}
    if changed := [f for f, keys in signers.items() if not {*keys} <= {*known.get(f, keys)}]:
        text = (
            f"The license of {abbreviate_names(changed)} is not signed with the publisher's key that it"
            " had before, so applications that know only that key get no seat. Ask the"
            f" publisher whether your applications know the new one. {DISMISS_ADVICE}"
        )
        yield Alert(kind="key", text=text)


def _describe(denied: Mapping[str, PredictedDenial], *, names: bool) -> Iterator[Alert]:
    """Yield a warning for each feature. Every client can read one without ``names``."""
    by_feature: dict[str, list[PredictedDenial]] = {}
    for denial in denied.values():
        by_feature.setdefault(denial.request.feature, []).append(denial)
    for feature, denials in by_feature.items():
        count = f"{len(denials)} present holder{'s' * (len(denials) != 1)} of {feature}"
        text = f"{count} would be denied at the next checkout"
        if names:
            holders = [each.request.holder for each in denials]
            who = [
                escape_as_word(f"{each.get('user', '')}@{each.get('host', '')}") for each in holders
            ]
            text += f": {abbreviate_names(who)}. Held seats are kept."
            text = escape_unprintable(f"{text} {who[0]} would be told: {denials[0].detail}")
        else:
            text += f", by the new files. `palserver check` names them. {DISMISS_ADVICE}"
        yield Alert(kind="options", text=text)
