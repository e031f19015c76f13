"""Read and check all files of a server, at its start and for ``reread``.

An error in one file fails the whole call, so a server never runs with half of a change.
"""

from __future__ import annotations

import os
import ssl
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from palclient.errors import ConfigError, LicenseFileError, PalError
from palclient.flags import explain_overridden
from palclient.licenses.enforcement import find_unserved_lines
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.server_lines import ServerLine
from palclient.licenses.file.signing import read_key
from palclient.licenses.options.addresses import Family
from palclient.licenses.options.reader import LOST_LINE_ENDS, OptionsFile
from palclient.licenses.overlapping_orders import find_signers
from palclient.licenses.site_files import (
    explain_ignored_options,
    list_options_files,
)
from palclient.licenses.validation import (
    RESTORE_ADVICE,
    ValidationResult,
    locate_problems,
)
from palclient.text.diagnostics import Diagnostic
from palserver import clock
from palserver.config.etcd_mode import resolve_etcd_mode
from palserver.config.files.access_keys import read_access_keys
from palserver.config.files.client_license import format_client_license
from palserver.config.files.license_paths import find_last_good_licenses
from palserver.config.files.license_schedule import LicenseSchedule, build_license_schedule
from palserver.config.files.license_sources import (
    LicenseSources,
    ServerLineMismatchError,
    read_license_sources,
    utc_day,
)
from palserver.config.files.tls import (
    CertificateSummary,
    ReloadableSSLContext,
    load_certificate,
    summarize_chain,
)
from palserver.config.host.machine import (
    choose_wildcard_address,
    find_local_server_line,
    get_endpoint,
    get_local_hostids,
    get_server_host,
)
from palserver.config.message_context import reword_errors
from palserver.config.settings import SERVER_KEY_FILE, Settings, strip_directories
from palserver.config.settings_lint import lint_settings
from palserver.licensing.checks import license_check
from palserver.licensing.checks.address_families import find_single_family_rules
from palserver.licensing.checks.lockout import find_locked_out_features
from palserver.licensing.rules.pool_lines import build_pool_lines
from palserver.model.alerts import (
    Alert,
    abbreviate_names,
    certificate_alerts,
    has_valid_line,
    license_alerts,
)
from palserver.model.license_lines import PoolLine, all_spans, count_seats
from palserver.model.roles import Role
from palserver.model.timing import NEVER
from palserver.wire.guard import ResponseSigner

_REMEDIES = {
    license_check.WRONG_HOST: "Start the server on the licensed machine, or send the output of"
    " `palclient license hostid` to the publisher for a new license.",
    license_check.BAD_SIGNATURE: RESTORE_ADVICE,
}
_ASK_WITH_REQUEST = (
    "Start the server on the licensed machine. Or run `palserver init DIR` on this one, and send"
    " the request.json that it writes to the publisher for a new license."
)
_NOBODY = "The options file admits nobody. Correct it, and run `palserver reread`."
_NO_TLS = "--allow-plain is set, but TLS is off. Add --tls-cert."
_NO_RULES = (
    "Correct that, and run `palserver reread`. If no rules are wanted, write only a comment into"
    " the options file."
)


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadedFiles:
    """All that a server has read from its files, checked and ready to serve.

    Attributes:
        settings: The settings by which the files were read.
        license: All license files as one, with only the lines that count on the day of reading.
        license_of_0_3: The license lines that release 0.3.0 would serve. The servers of a triad
            compare hashes of these, so that old and new servers agree during an upgrade.
        sources: The license files and the options file, each as it was read.
        coming_lines: The coming days on which the served lines change, as when a renewal starts.
        closed: The features that the options file lets nobody use, each with the cause.
        one_family: For IPv4 and for IPv6, the line numbers of the options file's rules that name
            only addresses of that kind.
        server: This server's SERVER line. ``role`` says whether it is the first, second or third.
        lines: The served lines of each feature.
        key_path: The file with the private key with which the server signs its answers.
        certificates: A summary of the certificate for clients under ``TLS``, and of the certificate
            for etcd under ``etcd``.
        etcd_member: The hosts and the election timeout that this server's own etcd member takes
            from the license. When a reread finds them changed, the server needs a restart.
        etcd_keys: The public keys of the SERVER lines, if the certificates for etcd are derived
            from them; otherwise empty.
        access_keys: The digest of each access key; none if the server serves everybody.
        remarks: Messages about lines in the files that have no effect, or may be a mistake.
        alerts: Warnings that the status shows for as long as these files are in force.
        paths: Files that no setting names, but that were read or looked for, such as
            ``VENDOR.opt``.
        refusal: Normally None. When a file that was added to a license folder has an error, the
            server goes on with its earlier files, and this is that error.
    """

    settings: Settings
    license: LicenseFile
    legacy_license: LicenseFile
    sources: LicenseSources
    schedule: LicenseSchedule
    locked_out_features: Mapping[str, str]
    single_ip_version_rules: Mapping[Family, Sequence[int]]
    role: Role
    server: ServerLine
    lines: Mapping[str, tuple[PoolLine, ...]]
    features: Mapping[str, int]
    signer: ResponseSigner | None
    tls: ssl.SSLContext | None
    key_path: Path | None = None
    etcd_tls: ReloadableSSLContext | None = None
    etcd_member: Mapping[str, object] = field(default_factory=dict)
    etcd_keys: tuple[str, ...] = ()
    certificates: Mapping[str, CertificateSummary] = field(default_factory=dict)
    access_keys: frozenset[bytes] = field(default=frozenset(), repr=False)
    lint_messages: tuple[str, ...] = ()
    alerts: tuple[Alert, ...] = ()
    implicit_paths: tuple[str, ...] = ()
    load_error: ConfigError | None = None

    @property
    def options(self) -> OptionsFile | None:
        """The options file, if there is one."""
        return self.sources.options

    @property
    def license_paths(self) -> list[str]:
        """The paths of the license files, beginning with the file whose SERVER lines are used."""
        return [str(path) for _, path in self.license.parts] or [str(self.license.path)]

    @property
    def has_options(self) -> bool:
        """Whether there is an options file, and it is not empty."""
        return self.options is not None and bool(self.options.text.strip())

    @property
    def certificate_until_s(self) -> float:
        """When the TLS certificate expires, in seconds since 1970; infinite without TLS."""
        return self.certificates["TLS"].until_s if self.tls else NEVER

    @property
    def has_certificate_name_mismatch(self) -> bool:
        """Whether the TLS certificate is for none of this server's names."""
        return any(each.kind == "certificate" for each in self.alerts)

    def alerts_at(self, wall_s: float) -> Iterator[Alert]:
        """Yield all warnings about these files, including licenses and certificates that end."""
        notice_s = self.settings.warning_period_s
        yield from self.alerts
        for use, each in self.certificates.items():
            yield from certificate_alerts(each.until_s, wall_s, use, warn_before_s=notice_s)
        unread = [Path(str(each.path)).name for each in self.sources.ignored_files]
        yield from license_alerts(
            self.lines,
            wall_s,
            self.schedule.upcoming_pools,
            warn_before_s=notice_s,
            ignored_files=unread,
        )
        yield from (Alert(kind="key", text=text) for text in self.schedule.key_change_warnings)
        if self.locked_out_features:
            valid = [f for f, pool in self.lines.items() if has_valid_line({f: pool}, wall_s)]
            if valid and all(feature in self.locked_out_features for feature in valid):
                yield Alert(kind="options", text=_NOBODY)

    def has_same_license_lines(self, other: LoadedFiles) -> bool:
        """Whether these files and ``other`` give the same license lines to serve.

        This compares the served lines, the license text that is sent to clients, and the lines from
        which the servers of a triad compute their license hash.
        """
        return self is other or (
            self.license.text == other.license.text
            and self.legacy_license.features == other.legacy_license.features
            and getattr(self.signer, "license_text", "")
            == getattr(other.signer, "license_text", "")
        )

    def as_of(self, wall_s: float) -> LoadedFiles:
        """Return these files with the license lines that are served at the time ``wall_s``.

        For example, a renewal may have started since the files were read. No file is read again.
        """
        if self.schedule.from_s <= wall_s < self.schedule.until_s:
            return self
        judgment = self.sources.validate(wall_s)
        keys = _check_keys(judgment.license, self.server, self.key_path)
        client_text = format_client_license(judgment.license, utc_day(wall_s))
        others = (each for each in self.alerts if each.kind != "key")
        return replace(
            self,
            **_choose(self.sources, judgment, wall_s, self.settings.warning_period_s),
            signer=self.signer and replace(self.signer, license_text=client_text),
            alerts=(*(Alert(kind="key", text=text) for text in keys), *others),
        )


def _choose(
    sources: LicenseSources, judgment: ValidationResult, wall_s: float, notice_s: float
) -> dict[str, Any]:
    """Return the fields of `LoadedFiles` that depend on the date, such as the served license lines."""
    lines = build_pool_lines(judgment.license)
    return {
        "license": judgment.license,
        "legacy_license": sources.select_legacy_lines(wall_s),
        "schedule": build_license_schedule(sources, judgment.license, wall_s, notice_s),
        "lines": lines,
        "features": {name: count_seats(all_spans(each)) for name, each in lines.items()},
        "locked_out_features": find_locked_out_features(sources.options, lines),
        "single_ip_version_rules": find_single_family_rules(sources.options, lines),
        "lint_messages": tuple(_list_remarks(judgment)),
    }


def load_files(settings: Settings, running: ServerLine | None = None) -> LoadedFiles:
    """Read and check a server's license, options, key and certificate files. Blocks.

    For a reread, ``running`` is the SERVER line that the server uses now. The server then keeps the
    line with the same host and port.

    Raises ConfigError if a file cannot be used, with one exception. If the faulty file was newly
    added to a license folder, the files that were last served are returned, with the error in
    `LoadedFiles.refusal`.
    """
    try:
        with reword_errors(settings):
            return _read_files(settings, running)
    except ConfigError as error:
        with suppress(ConfigError):
            # A broken file that somebody adds to a license folder must not prevent a start.
            if served := find_last_good_licenses(settings):
                files = _read_files(settings, running, served)
                if isinstance(error, ServerLineMismatchError):
                    error.advice += f" Then {_name_next_step(files, error.remaining_servers)}."
                return replace(files, load_error=error)
        raise


def _name_next_step(files: LoadedFiles, servers: Sequence[ServerLine]) -> str:
    """Return advice on how to switch to a new license: by a reread, or by a restart.

    ``files`` are the files that the server runs with, and ``servers`` are the SERVER lines of the
    new license.
    """
    has_same_place = get_endpoint(files.server) in map(get_endpoint, servers)
    if has_same_place and len(servers) == len(files.license.servers):
        return "run `palserver reread`"
    return "see what `palserver check` says, and restart the server"


def load_error_alerts(files: LoadedFiles, settings: Settings) -> list[Alert]:
    """Return a warning if new files in the license folder have an error, and were left out."""
    if files.load_error is None:
        return []
    name = Path(getattr(files.load_error, "path", None) or "").name or "that file"
    advice = f"Correct or remove {name}, and run `palserver reread`."
    if isinstance(files.load_error, ServerLineMismatchError):
        advice = files.load_error.advice
    cause = format_public_error(files.load_error, settings)
    text = f"New files in the license folder are not served. {cause} {advice}"
    return [Alert(kind="files", text=text)]


def format_public_error(error: PalError, settings: Settings) -> str:
    """Return the first line of an error's message, with paths cut to file names for clients."""
    return strip_directories(
        error.message.partition("\n")[0], settings, getattr(error, "path", None)
    )


def _read_files(
    settings: Settings, running: ServerLine | None, only: Sequence[Path] = ()
) -> LoadedFiles:
    wall_s = clock.wall_s()
    # The access keys are read first. If one was pasted into another file too, the messages about
    # that file then hide it.
    access_keys, stray_lines = read_access_keys(settings.access_keys)
    sources, judgment = read_license_sources(settings, wall_s, only)
    licenses = sources.licenses
    options = sources.options
    read = judgment.license
    if not read.servers or not read.features:
        raise LicenseFileError(
            f"{read.path} has no {'FEATURE' if read.servers else 'SERVER'} line.",
            advice="Use the complete license file for the server, as the publisher sent it.",
        )
    hostids = get_local_hostids(read)
    if refused := license_check.check_license_file(read, hostids):
        raise LicenseFileError(str(refused), advice=_advise(refused, read))
    settings = resolve_etcd_mode(settings, read)
    role, server = find_local_server_line(read, hostids, settings.node, running)
    tls, certificates = _read_certificate(settings.tls_cert, settings.tls_key)
    named, usual = list_options_files(licenses)
    key_path = settings.server_key or _find_key(licenses, server)
    alerts = {
        "key": _check_keys(read, server, key_path),
        "options": _check_options(licenses, options),
        "flags": _check_flags(settings, sources),
        "certificate": _check_names(certificates.get("TLS"), server, settings),
        "plain": [_NO_TLS] if settings.allow_plain and not tls else [],
    }
    chosen = _choose(sources, judgment, wall_s, settings.warning_period_s)
    # These warnings point to weak keys. So they are no alerts, which clients without a key can
    # read.
    chosen["lint_messages"] += tuple(stray_lines)
    return LoadedFiles(
        **chosen,
        settings=settings,
        sources=sources,
        role=role,
        server=server,
        signer=_read_signer(key_path, read, server, wall_s),
        key_path=key_path,
        tls=tls,
        certificates=certificates,
        access_keys=access_keys,
        alerts=(
            *(Alert(kind=kind, text=text) for kind in alerts for text in alerts[kind]),
            *lint_settings(settings),
        ),
        implicit_paths=(*named, *usual, *map(os.path.dirname, (*usual, *sources.skipped_files))),
    )


def _advise(refused: license_check.LicenseRejection, read: LicenseFile) -> str:
    """Return the remedy for a license that this machine may not serve."""
    # With the host ID alone, the publisher could not write the KEY of the new SERVER line.
    if refused.code == license_check.WRONG_HOST and any(each.key for each in read.servers):
        return _ASK_WITH_REQUEST
    return _REMEDIES.get(refused.code, "")


def fill_derived_settings(settings: Settings, files: LoadedFiles) -> Settings:
    """Return the settings, with the values filled in that depend on the server's ``files``. Blocks.

    ``server_key`` becomes the path of the server's private key, which may have been found beside
    the license. ``with_etcd`` is copied from the settings in ``files``. An unset ``listen`` may
    become ``0.0.0.0``, if the server's host name resolves only to a loopback address that other
    computers cannot reach.
    """
    with_etcd = files.settings.with_etcd
    # Listen on all addresses only if server.pem was found beside the license, or if the server runs
    # its own etcd member. Any other server may have been set up with an older release, and must not
    # become reachable by an upgrade.
    is_widened = not settings.listen and (with_etcd or files.key_path != settings.server_key)
    listen = choose_wildcard_address(files.server) if is_widened else settings.listen
    # A key that was found beside the license becomes a setting, so that a reread keeps using it.
    return replace(settings, server_key=files.key_path, listen=listen, with_etcd=with_etcd)


def _find_key(licenses: Sequence[LicenseFile], server: ServerLine) -> Path | None:
    """Return the path of this server's private key, if it is beside one of the license files.

    That is a ``server.pem`` whose public key is the KEY of the SERVER line ``server``.
    """
    for path in dict.fromkeys(
        Path(each.path or "").with_name(SERVER_KEY_FILE) for each in licenses
    ):
        with suppress(ConfigError, OSError):
            if server.key and path.is_file() and read_key(str(path)).public.hex() == server.key:
                return path
    return None


def _list_remarks(judgment: ValidationResult) -> Iterator[str]:
    # Lost line ends are an alert, which the status and the console show too.
    yield from (str(each) for each in judgment.findings if each.problem.message != LOST_LINE_ENDS)
    unserved = [
        Diagnostic(line=line, column=1, severity="warning", message=reason, advice="")
        for line, reason in find_unserved_lines(judgment.license)
    ]
    for each in locate_problems(judgment.license, unserved):
        yield f"{each.path}, line {each.problem.line} is not served: {each.text}."


def _check_keys(read: LicenseFile, server: ServerLine, key_path: Path | None) -> Iterator[str]:
    """Yield a warning for each reason why programs that check signatures would get no seat.

    ``read`` is the license, and ``key_path`` is the file with the server's private key. Nothing is
    yielded if the SERVER line has no KEY, since such a license is not meant for these programs.
    """
    if not server.key:
        return
    effect = "so applications that check signatures get no seat."
    if key_path is None:
        yield (
            f"The SERVER line has a KEY, but answers are not signed, {effect} Add --server-key, or"
            f" put the {SERVER_KEY_FILE} of that key beside the license, where the server can read it."
        )
    signers = defaultdict[str, set[str]](set)
    for feature, key in find_signers(read):
        signers[feature].add(key)
    if unsigned := [feature for feature, keys in signers.items() if "" in keys]:
        yield f"The license of {abbreviate_names(unsigned)} is not signed, {effect} {RESTORE_ADVICE}"
    elif mixed := [feature for feature, keys in signers.items() if len(keys) > 1]:
        yield (
            f"The lines of {abbreviate_names(mixed)} are signed with different keys, so only applications"
            " that have all of them get a seat. Ask the publisher for lines with one key."
        )


def _check_names(
    tls: CertificateSummary | None, server: ServerLine, settings: Settings
) -> Iterator[str]:
    """Yield a warning if the TLS certificate is for none of this server's names.

    That happens when the certificate was copied from another server. Without the warning, the
    mistake on a standby could go unnoticed until a failover sends the clients there.
    """
    host = get_server_host(server)
    if tls and not any(map(tls.matches_host, (host, *settings.alias))):
        yield (
            f"The TLS certificate is for {abbreviate_names(tls.names) or 'no name'}, not for {host} or an"
            " alias, so clients that use this server's name cannot connect. Install its own"
            " certificate, and run `palserver reread`. If clients use a name of this certificate,"
            " add --alias NAME."
        )


def _check_options(licenses: Sequence[LicenseFile], options: OptionsFile | None) -> Iterator[str]:
    if options is None:
        yield from (f"{cause} {_NO_RULES}" for cause in explain_ignored_options(licenses, None))
        return
    for cause in explain_ignored_options(licenses, options.path):
        yield f"{cause} Move any rules into the options file, and run `palserver reread`."
    if not options.text.strip():
        name = Path(options.path or "").name
        yield f"No access rules are in effect: {name} is empty. {_NO_RULES}"
    elif joined := [str(each.line) for each in options.problems if each.message == LOST_LINE_ENDS]:
        yield (
            f"{Path(options.path or '').name} has lost line ends, so the options inside line"
            f" {abbreviate_names(joined)} are not in force. Put each option on a line of its own, and run"
            " `palserver reread`. A # directly before an option turns it off."
        )


def _check_flags(settings: Settings, sources: LicenseSources) -> Iterator[str]:
    for name, cause in sources.skipped_files.items():
        yield (
            f"{Path(name).name} is not served. {strip_directories(cause, settings)} Then run"
            " `palserver reread`; or leave out its --license."
        )
    for flag, path in settings.overridden:
        yield explain_overridden(flag, path.name)


def _read_signer(
    path: Path | None, read: LicenseFile, server: ServerLine, wall_s: float
) -> ResponseSigner | None:
    if path is None:
        return None
    key = read_key(str(path))
    if key.public.hex() != server.key:
        raise ConfigError(
            f"{path}: line {server.line} of {read.path} does not have KEY={key.public.hex()}.",
            advice="Use the key that the license is for, or send this public key to the publisher.",
        )
    return ResponseSigner(
        key=key.private, license_text=format_client_license(read, utc_day(wall_s))
    )


def _read_certificate(
    path: Path | None, key: Path | None
) -> tuple[ssl.SSLContext | None, dict[str, CertificateSummary]]:
    if path is None:
        if key is not None:
            raise ConfigError("--tls-key needs a certificate.", advice="Add --tls-cert FILE.")
        return None, {}
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    return context, {"TLS": summarize_chain(load_certificate(context, path, key))}
