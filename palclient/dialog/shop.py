"""Call the publisher's shop with a license key, and keep the key and ``license_file`` in step.

No lock is held during a call, since the publisher's function may take any time. An answer is
therefore installed only if its key is still kept: the user may have deactivated it meanwhile.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from contextlib import suppress
from datetime import date
from functools import partial

from palclient import logs
from palclient.client import wall_clock
from palclient.client.local.first_and_last_use import FirstAndLastUse
from palclient.client.local.install import install_for, remove_lines
from palclient.client.local.license import (
    DAY_S,
    LocalLicense,
    check_installable,
    find_license,
    read_today,
)
from palclient.dialog.kept_keys import KeptKey, Outcome, changing_keys, read_keys
from palclient.dialog.local_terms import find_refusal
from palclient.errors import ActivationRefused, ConfigError, LocalLicenseRefused, PalError
from palclient.licenses import computer
from palclient.licenses.file.feature_lines import FeatureLine
from palclient.licenses.file.lexer import split_lines
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.signing import read_sign
from palclient.licenses.file.supersede import find_start
from palclient.licenses.local import explain_not_local, is_trial
from palclient.licenses.local_merge import list_signed
from palclient.licenses.versions import version_key
from palclient.product import Product
from palclient.runtime.polling import wait_until
from palclient.text.excerpt import printable
from palclient.translation import mark
from palclient.values import replace

# A call that has not ended after this time has hung, or its program has exited.
ANSWER_S = 60.0
# How long a deactivation waits for a renewal that is under way.
TURN_S = 10.0
# To hide a shorter key would also hide parts of ordinary words.
_SECRET_CHARACTERS = 5
_TEXT_LIMIT = 2000


class ShopUnreachable(PalError):
    """The publisher's ``activate`` or ``deactivate`` has failed, or has not returned in time."""

    _for_user = mark(
        "Your supplier could not be reached. Check your internet connection, and try again."
    )


class Shop:
    """The publisher's shop, for one feature and version of a program. All methods block.

    Attributes:
        kept: The key as this object has last read or written it; None if there is none.
    """

    def __init__(
        self,
        product: Product,
        license_file: str,
        publisher_keys: tuple[bytes, ...],
        feature: str,
        version: str,
    ) -> None:
        self.product = product
        self.kept: KeptKey | None = None
        self._file = license_file
        self._publisher_keys = publisher_keys
        self._feature = feature
        self._version = version
        self._keeps_key = product.renews or product.deactivate is not None

    def read_key(self) -> KeptKey | None:
        """Return the key of the feature, and set `kept`."""
        keys: dict[str, KeptKey] = {}
        if self._keeps_key:
            with suppress(ConfigError):
                keys = read_keys(self._file)
        self.kept = self._choose(keys)
        return self.kept

    def find_license(self) -> LocalLicense | None:
        """Return the best bought license that the program can use now, if there is one."""
        try:
            return find_license(
                self._file, self._feature, self._version, self._publisher_keys, only="bought"
            )
        except LocalLicenseRefused:
            return None

    def read_last_day(self) -> date | None:
        """Return the last day of that license, or ``date.max``; None if there is no license."""
        found = self.find_license()
        return None if found is None else found.last_day or date.max

    def has_lapsed(self) -> bool:
        """Return whether a key that renews has brought a license that has ended or is gone."""
        kept = self.read_key() if self.product.renews else None
        if kept is None or self._feature not in kept.features:
            return False
        refusal = find_refusal(self._file, self._feature, self._version, self._publisher_keys)
        return refusal is not None and refusal.cause in ("ended", "missing")

    def activate(self, key: str) -> tuple[LicenseFile, LicenseFile]:
        """Install the license of a typed key, and keep the key; return as `install_for` does."""
        answer = self._fetch(key)
        given = check_installable(answer, self._feature, self._version, self._publisher_keys)
        if self._keeps_key:
            answer = _drop_comments(
                given, lambda comment: hide_key(comment, key) != comment, answer
            )
        old, new = install_for(
            answer, self._file, self._publisher_keys, self._feature, self._version
        )
        if self._keeps_key:
            try:
                self._keep(key, new)
            except ConfigError as error:
                logs.write("warning", "the license key is not kept: %s", error)
        return old, new

    def claim_renewal(self, *, has_trial: bool) -> KeptKey | None:
        """Return the key if the day's call is due, and count the call, so no other program does."""
        if not self._is_due(self.read_key(), has_trial=has_trial):
            return None
        if self.read_last_day() == date.max:
            return None
        # A call that cannot be counted is left out: it would be made at every start.
        with suppress(ConfigError):
            with changing_keys(self._file) as keys:
                kept = self._choose(keys)
                if kept is None or not self._is_due(kept, has_trial=has_trial):
                    return None
                self._count_call(keys, kept)
            return kept
        return None

    def claim_attempt(self) -> KeptKey | None:
        """Return the key for a call that the daily limit does not apply to, and count the call."""
        if (kept := self.read_key()) is None or self.read_last_day() == date.max:
            return None
        with suppress(ConfigError), changing_keys(self._file) as keys:
            if kept.key in keys:
                self._count_call(keys, keys[kept.key])
        return kept

    def renew(self, kept: KeptKey) -> None:
        """Ask for a license with a claimed key, install it, and note the outcome."""
        try:
            answer = self._fetch(kept.key)
            given = check_installable(answer, "", "0", self._publisher_keys)
            # The file keeps all comments, so those of the shop would pile up.
            self._install_renewal(kept.key, _drop_comments(given, lambda _: True, answer))
        except PalError as error:
            self.note_failure(kept, error)

    def note_failure(self, kept: KeptKey, error: PalError) -> None:
        """Store why a renewal has failed, also for the windows of later starts."""
        outcome = _classify(error)
        detail = printable(
            hide_key(f"{type(error).__name__}: {error}", kept.key), limit=_TEXT_LIMIT
        )
        logs.write("warning", "%s: the license is not renewed: %s", self._feature, detail)
        if isinstance(error, LocalLicenseRefused):
            error.feature = self.product.name
        failed = partial(
            replace,
            is_answered=True,
            answered_at=wall_clock.read_clock(),
            outcome=outcome,
            words="" if outcome is Outcome.UNREACHABLE else error.user_message[:_TEXT_LIMIT],
            detail=detail,
        )
        try:
            with changing_keys(self._file) as keys:
                if kept.key in keys:
                    keys[kept.key] = failed(keys[kept.key])
                self.kept = self._choose(keys)
        except ConfigError:
            self.kept = failed(kept)

    def deactivate(self) -> None:
        """Give up the place of this computer, and remove the key and its lines. Raises PalError."""
        assert self.product.deactivate is not None
        # A renewal that reached the shop after the deactivation would take the place again.
        wait_until(lambda: not _is_under_way(self.read_key()), TURN_S)
        with changing_keys(self._file) as keys:
            if (kept := self._choose(keys)) is None:
                return
            keys[kept.key] = replace(kept, asked_at=wall_clock.read_clock())
        _call("deactivate", self.product.deactivate, kept.key)
        with changing_keys(self._file) as keys:
            brought = keys.pop(kept.key, kept).signatures
            remove_lines(self._file, lambda read: [e for e in read.features if e.sign in brought])
        self.read_key()

    def _choose(self, keys: dict[str, KeptKey]) -> KeptKey | None:
        """Return the latest key that has brought the feature, or else the product's latest key.

        The customer may have bought the feature since, as a module on the product's key.
        """
        fitting = [kept for kept in keys.values() if self._feature in kept.features]
        fitting = fitting or [kept for kept in keys.values() if kept.product == self.product.name]
        return fitting[-1] if fitting else None

    def _is_due(self, kept: KeptKey | None, *, has_trial: bool) -> bool:
        if kept is None:
            return False
        # A user who has just bought this version would otherwise have its trial for a day.
        if has_trial and version_key(self._version) > version_key(kept.version):
            return True
        # A call that a wrong clock has put into the future must not stop renewals until then.
        return not abs(wall_clock.read_clock() - kept.asked_at) < DAY_S

    def _count_call(self, keys: dict[str, KeptKey], kept: KeptKey) -> None:
        now = wall_clock.read_clock()
        if not kept.is_answered and not _is_under_way(kept) and kept.outcome is Outcome.ACCEPTED:
            detail = "activate had not returned when the program ended."
            kept = replace(kept, outcome=Outcome.UNREACHABLE, answered_at=now, detail=detail)
        version = max(kept.version, self._version, key=version_key)
        self.kept = keys[kept.key] = replace(kept, asked_at=now, is_answered=False, version=version)

    def _fetch(self, key: str) -> bytes:
        assert self.product.activate is not None
        text = _call("activate", self.product.activate, key)
        if not isinstance(text, str | bytes):
            raise ShopUnreachable(f"activate returned {type(text).__name__}, not a license.")
        return text.encode(errors="replace") if isinstance(text, str) else text

    def _keep(self, key: str, new: LicenseFile) -> None:
        features = {line.name for line in new.features}
        with changing_keys(self._file) as keys:
            # The same key in another spelling must not leave its lines behind at a deactivation.
            spellings = [text for text in keys if _list_letters(text) == _list_letters(key)]
            earlier = tuple(sign for text in spellings for sign in keys[text].signatures)
            for kept in tuple(keys.values()):
                if kept.key in spellings or features.issuperset(kept.features):
                    del keys[kept.key]
            kept = KeptKey(
                key=key,
                product=self.product.name,
                signatures=earlier,
                version=self._version,
                asked_at=wall_clock.read_clock(),
            )
            self.kept = keys[key] = self._take_lines(kept, new)

    def _install_renewal(self, key: str, answer: bytes) -> None:
        install = partial(install_for, answer, self._file, self._publisher_keys)
        has_tried = False
        try:
            with changing_keys(self._file) as keys:
                has_tried = True
                if key in keys:
                    keys[key] = self._take_lines(keys[key], install()[1])
                self.kept = self._choose(keys)
        except ConfigError:
            if has_tried:
                raise
            # A state folder that is full or read-only must not keep a paid license from the user.
            install()

    def _take_lines(self, kept: KeptKey, new: LicenseFile) -> KeptKey:
        """Note that a key has brought an installed license, and remove the lines that it covers."""
        added = list_signed(new)
        signatures = {*kept.signatures, *added}
        # If this fails, the lines are removed at the next renewal.
        with suppress(ConfigError):
            choose = partial(self._list_covered, signatures - added, added)
            signatures &= remove_lines(self._file, choose)
        # One renewal late, since a lease writes the record once more when it leaves its line.
        _forget_uses(set(kept.replaced) - signatures)
        return replace(
            kept,
            features=tuple(sorted({line.name for line in new.features})),
            signatures=tuple(sorted(signatures)),
            replaced=tuple(sorted(set(kept.signatures) - signatures)),
            is_answered=True,
            answered_at=wall_clock.read_clock(),
            outcome=Outcome.ACCEPTED,
            words="",
            detail="",
        )

    def _list_covered(
        self, earlier: Collection[str], added: Collection[str], present: LicenseFile
    ) -> list[FeatureLine]:
        """Return the earlier lines of a key for which another of its lines serves as well."""
        own = [line for line in present.features if line.sign in earlier or line.sign in added]
        usable = [line for line in own if self._is_usable(line)]
        covered: list[FeatureLine] = []
        for line in own:
            others = (each for each in usable if each is not line and each not in covered)
            if line.sign in earlier and any(_covers(each, line) for each in others):
                covered.append(line)
        return covered

    def _is_usable(self, line: FeatureLine) -> bool:
        signer = (read_sign(line.sign or "") or [b""])[0]
        is_own = signer in self._publisher_keys and computer.is_this_computer(line.hostid or "")
        return is_own and not explain_not_local(line) and not is_trial(line)


def hide_key(text: str, key: str) -> str:
    """Remove a key from a text, also with other capitals or separators, or as part of a URL."""
    if len(key) < _SECRET_CHARACTERS:
        return text
    text, letters = text.replace(key, "***"), _list_letters(key)
    if len(letters) < _SECRET_CHARACTERS:
        return text
    return re.sub(r"(?:%[0-9a-f]{2}|[\W_]){0,9}".join(letters), "***", text, flags=re.IGNORECASE)


def _list_letters(key: str) -> list[str]:
    return re.findall("[0-9A-Z]", key.upper()) or [key]


def _call(name: str, function: Callable[[str, str], object], key: str) -> object:
    try:
        return function(key, computer.computer_id())
    except ActivationRefused:
        raise
    except Exception as error:
        raise ShopUnreachable(f"{name} raised {type(error).__name__}: {error}") from error


def _forget_uses(signatures: Collection[str]) -> None:
    """Delete the records of the use of these lines. Each renewal would leave one more file."""
    with suppress(ConfigError, OSError):
        for path in FirstAndLastUse(*signatures).read():
            path.unlink(missing_ok=True)


def _is_under_way(kept: KeptKey | None) -> bool:
    if kept is None or kept.is_answered:
        return False
    return abs(wall_clock.read_clock() - kept.asked_at) < ANSWER_S


def _classify(error: PalError) -> Outcome:
    if isinstance(error, ActivationRefused):
        return Outcome.REFUSED
    # The login page of a hotel's Wi-Fi is no license.
    is_no_license = isinstance(error, LocalLicenseRefused) and error.cause in {
        "unreadable",
        "no-line",
    }
    is_unreachable = is_no_license or isinstance(error, ShopUnreachable)
    return Outcome.UNREACHABLE if is_unreachable else Outcome.UNUSABLE


def _drop_comments(given: LicenseFile, is_unwanted: Callable[[str], bool], answer: bytes) -> bytes:
    """Return the shop's answer without the unwanted comments; ``given`` is how it was read."""
    lines = split_lines(given.text)
    kept = [line for line in lines if not (line.lstrip().startswith("#") and is_unwanted(line))]
    return answer if kept == lines else "\n".join(kept).encode() + b"\n"


def _covers(line: FeatureLine, earlier: FeatureLine) -> bool:
    return (
        (line.vendor, line.name) == (earlier.vendor, earlier.name)
        and version_key(line.version) >= version_key(earlier.version)
        and (line.expiry or date.max) >= (earlier.expiry or date.max)
        # Otherwise the user would have no license until the new line starts.
        and find_start(line) <= max(read_today(), find_start(earlier))
    )
