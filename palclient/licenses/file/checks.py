"""Consistency checks across the lines of a license file, and against the date and SERVERNAME."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import date

from palclient.licenses.file.feature_lines import FeatureLine, PackageLine, is_served
from palclient.licenses.file.hostid import normalize_hostid
from palclient.licenses.file.lexer import LogicalLine
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.server_lines import INTERVAL_KEYS, ServerLine, VendorLine
from palclient.licenses.file.supersede import get_start_date
from palclient.licenses.versions import version_key
from palclient.models import DEFAULT_PORTS, Endpoint, ServerName
from palclient.text.diagnostics import Diagnostic, DiagnosticLog, Token, sorted_diagnostics
from palclient.text.excerpt import format_excerpt
from palclient.text.lexical import find_duplicate_server, normalize_host

_EXPIRES_SOON_DAYS = 30

_SEPARATE_FILE_ADVICE = "A renewal or an upgrade belongs in a separate file."
_UNSIGNED_ADVICE = (
    "palserver will serve this line, but applications that use publisher_keys will reject it. If"
    " its SIGN= field was lost, request the file again."
)


class ParsedLicenseLines:
    """The lines of a license file that have been parsed so far, by kind.

    Each entry pairs a line's tokens with its parsed value, which is None if the line is invalid.
    """

    def __init__(self) -> None:
        self.servers: list[tuple[LogicalLine, ServerLine | None]] = []
        self.vendors: list[tuple[LogicalLine, VendorLine | None]] = []
        self.features: list[tuple[LogicalLine, FeatureLine | None]] = []
        self.packages: list[tuple[LogicalLine, PackageLine | None]] = []
        self.use_server: Token | None = None

    def iter_served_lines(self) -> Iterator[tuple[LogicalLine, FeatureLine | PackageLine]]:
        """Yield the valid feature and package lines that need a server, each with its tokens.

        Uncounted (node-locked) lines need no server. The PACKAGE lines of their vendors are skipped
        too, since they may belong to a node-locked license.
        """
        uncounted_vendors = {
            line.vendor for _, line in self.features if line and line.count is None
        }
        for logical_line, feature in self.features:
            if feature is not None and feature.count is not None:
                yield logical_line, feature
        for logical_line, package in self.packages:
            if package is not None and package.vendor not in uncounted_vendors:
                yield logical_line, package


def check_servers(parsed: ParsedLicenseLines, log: DiagnosticLog) -> None:
    """Validate the number of SERVER lines, and their options, hosts and ports."""
    server_count = len(parsed.servers)
    if server_count not in {0, 1, 3}:
        # Point to the first surplus line: the second of two, or else the fourth.
        surplus_line, _ = parsed.servers[min(server_count - 1, 3)]
        advice = "Use one for a single server, or exactly three for a triad."
        # A whole license was probably pasted below another. A server then shows only the errors.
        if any(line.tokens[0].line < surplus_line.tokens[0].line for line, _ in parsed.features):
            advice += f" {_SEPARATE_FILE_ADVICE}"
        log.error(surplus_line.tokens[0], f"There are {server_count} SERVER lines.", advice)
    for index, (logical_line, _) in enumerate(parsed.servers):
        for option in logical_line.arguments[2:]:  # Skip the host and host ID.
            _check_triad_option(option, index, server_count, log)
    valid_servers = [(source, server) for source, server in parsed.servers if server is not None]
    _check_duplicate_servers(valid_servers[:4], log)  # Limited, since all pairs are compared.
    if len(valid_servers) == server_count == 3:
        _check_triad_ports(valid_servers, log)


def _check_triad_option(
    token: Token, server_index: int, server_count: int, log: DiagnosticLog
) -> None:
    """Report PRIMARY_IS_MASTER or a heartbeat interval that is on the wrong SERVER line.

    These options belong on the first of three SERVER lines. Any other token is ignored.
    """
    is_master_flag = token.upper == "PRIMARY_IS_MASTER"
    if not is_master_flag and token.key.upper() not in INTERVAL_KEYS:
        return
    name = format_excerpt(token.key or token.text)
    message = f"{name} on SERVER line {server_index + 1}."
    if server_count == 1:
        advice = "It only applies to a triad. Remove it."
        log.warning(token, f"{name} has no effect for a single server.", advice)
    elif server_index > 0 and is_master_flag:
        log.error(token, message, "Put it on the first SERVER line, which is the primary.")
    elif server_index > 0:
        log.warning(token, message, "It only takes effect on the first SERVER line.")


def _check_duplicate_servers(
    servers: list[tuple[LogicalLine, ServerLine]], log: DiagnosticLog
) -> None:
    """Report SERVER lines that repeat the host or host ID of an earlier line."""
    copy_advice = "The line was probably copied without being edited."
    for index, (logical_line, server) in enumerate(servers):
        token = logical_line.tokens[0]
        host = format_excerpt(server.host)
        hostid = normalize_hostid(server.hostid)
        for _, earlier in servers[:index]:
            if normalize_host(server.host) == normalize_host(earlier.host):
                addresses = [(earlier.host, earlier.port), (server.host, server.port)]
                if find_duplicate_server(addresses):
                    log.error(token, f"Server {host} is listed twice.", copy_advice)
                else:  # Same host, different ports.
                    advice = (
                        "If that host fails, all its servers go down. Use this only for testing."
                    )
                    log.warning(token, f"Two servers are on {host}.", advice)
                break
            if server.hostid and hostid != "any" and hostid == normalize_hostid(earlier.hostid):
                message = f"Two servers have the host ID {format_excerpt(server.hostid)}."
                log.warning(token, message, copy_advice)
                break


def _check_triad_ports(servers: list[tuple[LogicalLine, ServerLine]], log: DiagnosticLog) -> None:
    """Warn if one of three SERVER lines has no port, or if their ports differ.

    Both are allowed (rule T13), but firewalls and client settings must match the actual ports.
    """
    for logical_line, server in servers:
        # An invalid port also leaves ``server.port`` as None, but has already been reported.
        has_port_token = any(token.text.isdecimal() for token in logical_line.arguments[2:])
        if server.port is None and not has_port_token:
            message = f"Server {format_excerpt(server.host)} has no port."
            advice = (
                "It will use the first free port from 27000 to 27009. Set a fixed port if you use"
                " a firewall."
            )
            log.warning(logical_line.tokens[0], message, advice)
    ports = {server.port for _, server in servers}
    hosts = {normalize_host(server.host) for _, server in servers}
    if len(ports) > 1 and None not in ports and len(hosts) == 3:
        first_line, _ = servers[0]
        advice = "This is allowed, but check that SERVERNAME and your firewalls use these ports."
        log.warning(first_line.tokens[0], "The three servers have different ports.", advice)


def check_vendors(parsed: ParsedLicenseLines, log: DiagnosticLog) -> None:
    """Check that each vendor whose licenses need a server has exactly one VENDOR line."""
    vendor_names: set[str] = set()
    for logical_line, vendor in parsed.vendors:
        if vendor is None:
            continue
        if vendor.name in vendor_names:
            message = f"Vendor {format_excerpt(vendor.name)} is listed twice."
            log.warning(logical_line.tokens[0], message, "Only the first line is used.")
        vendor_names.add(vendor.name)
    served_lines = list(parsed.iter_served_lines())
    # A client's file has only uncounted licenses, or only SERVER lines and USE_SERVER.
    is_client_file = not served_lines and bool(parsed.features or parsed.use_server)
    if not parsed.servers or is_client_file:
        return
    if not parsed.vendors:
        last_server_line, _ = parsed.servers[-1]
        advice = "Add VENDOR NAME after the SERVER lines. Nothing is licensed without it."
        log.error(last_server_line.tokens[0], "The file has no VENDOR line.", advice)
        return
    for logical_line, line in served_lines:
        if not is_served(line, vendor_names):
            vendor_names.add(line.vendor)  # Report each vendor only once.
            name = format_excerpt(line.vendor)
            message = f"Vendor {name} of {format_excerpt(line.name)} has no VENDOR line."
            log.error(logical_line.tokens[2], message, f"Add: VENDOR {name}")


def reject_duplicate_lines(parsed: ParsedLicenseLines, log: DiagnosticLog) -> None:
    """Invalidate and report each feature line that repeats an earlier line's signature.

    Otherwise a customer could add seats by pasting a signed line twice. Only Ed25519 signatures,
    which is the format that palclient issues, are compared.
    """
    line_number_by_signature: dict[str, int] = {}
    for index, (logical_line, feature) in enumerate(parsed.features):
        if feature is None or not feature.sign or not feature.sign.startswith("ed25519:"):
            continue
        first_number = line_number_by_signature.setdefault(feature.sign, feature.line)
        if first_number != feature.line:
            name = format_excerpt(feature.name)
            message = f"{name} has the same signature as line {first_number}."
            log.error(logical_line.tokens[1], message, "A duplicate line adds no seats. Delete it.")
            parsed.features[index] = logical_line, None


def check_features(parsed: ParsedLicenseLines, log: DiagnosticLog) -> None:
    """Report feature lines that are unsigned or missing a SERVER line."""
    for logical_line, feature in parsed.features:
        if feature is None or feature.superseded_by:
            continue
        name_token = logical_line.tokens[1]
        name = format_excerpt(feature.name)
        if not any(feature.attribute(keyword) for keyword in ("SIGN", "SIGN2", "AUTH", "KEY")):
            log.warning(name_token, f"{name} has no signature.", _UNSIGNED_ADVICE)
        if feature.count is not None and not parsed.servers:
            message = f"{name} is counted, but there is no SERVER line."
            advice = "Counted licenses need a server. Add the SERVER lines."
            log.error(logical_line.tokens[0], message, advice)
    if not (parsed.servers or parsed.features or parsed.packages):
        advice = "Check that this is the right file and that it is complete."
        log.error(Token(), "The file has no servers and no licenses.", advice)


def check_packages(parsed: ParsedLicenseLines, log: DiagnosticLog) -> None:
    """Warn about PACKAGE lines that have no FEATURE line, or only an uncounted one.

    An uncounted line is a node-locked license, which does not cover a package's components.
    """
    counted_names = {line.name for _, line in parsed.features if line and line.count}
    licensed_names = {line.name for _, line in parsed.features if line is not None}
    for logical_line, package in parsed.packages:
        if package is None:
            continue
        name = format_excerpt(package.name)
        if package.name not in licensed_names:
            advice = "A PACKAGE line does not grant any seats on its own."
            log.warning(logical_line.tokens[1], f"Package {name} has no FEATURE line.", advice)
        elif package.has_own_signature and package.name not in counted_names:
            message = f"The components of {name} require a license server."
            advice = "A node-locked license needs a FEATURE line for each component."
            log.warning(logical_line.tokens[1], message, advice)


def check_server_keys(license_file: LicenseFile) -> tuple[Diagnostic, ...]:
    """Warn about each server that has no key with which to prove that it is licensed."""
    log = DiagnosticLog()
    for server in license_file.servers:
        if not server.key:
            message = (
                f"Server {format_excerpt(server.host)} has no KEY=, so applications that use"
                " publisher_keys will reject it."
            )
            advice = (
                "Create a key on the server with `palclient license keygen server.pem`, and ask the"
                " publisher for a license with its public key."
            )
            log.warning(Token(line=server.line), message, advice)
    return sorted_diagnostics(log)


def check_expiry(license_file: LicenseFile, today: date) -> tuple[Diagnostic, ...]:
    """Warn about lines that have expired or will expire within 30 days, unless they are renewed."""
    log = DiagnosticLog()
    features = [feature for feature in license_file.features if not feature.superseded_by]
    increments_by_name: dict[str, list[FeatureLine]] = {}
    uncounted_by_name: dict[str, list[FeatureLine]] = {}
    for feature in features:
        if feature.count is None:
            uncounted_by_name.setdefault(feature.name, []).append(feature)
        if feature.kind == "INCREMENT":
            increments_by_name.setdefault(feature.name, []).append(feature)
    is_renewed: dict[object, bool] = {}
    for feature in features:
        if feature.expiry is None:
            continue
        days_left = (feature.expiry - today).days
        if days_left > _EXPIRES_SOON_DAYS:
            continue
        if _has_node_locked_renewal(feature, uncounted_by_name.get(feature.name, []), today):
            continue
        # INCREMENT lines with the same terms are assessed together, so do that only once.
        terms = (feature.name, feature.version, feature.expiry)
        group = terms if feature.kind == "INCREMENT" else feature.line
        if group not in is_renewed:
            increments = increments_by_name.get(feature.name, [])
            is_renewed[group] = _is_renewed_by_increments(feature, increments)
        if is_renewed[group]:
            continue
        status = "expired" if days_left < 0 else f"expires in {days_left} days,"
        message = f"{format_excerpt(feature.name)} {status} on {feature.expiry}."
        log.warning(Token(line=feature.line), message, "Ask the publisher for a new license file.")
    return sorted_diagnostics(log)


def _has_node_locked_renewal(line: FeatureLine, candidates: list[FeatureLine], today: date) -> bool:
    """Return whether ``line`` is a node-locked license that one of the ``candidates`` renews.

    A renewal is for the same computer and at least the same version, expires later, and is not a
    trial. It must start by the day after ``line`` expires, or by ``today`` if that is later.
    """
    if line.count is not None:
        return False
    expiry = line.expiry or date.max
    latest_start = max(expiry.toordinal() + 1, today.toordinal())
    return any(
        candidate.hostid == line.hostid
        and version_key(candidate.version) >= version_key(line.version)
        and candidate.attribute("TRIAL_DAYS") is None
        and (candidate.expiry or date.max) > expiry
        and get_start_date(candidate).toordinal() <= latest_start
        for candidate in candidates
    )


def _is_renewed_by_increments(line: FeatureLine, increments: list[FeatureLine]) -> bool:
    """Return whether new INCREMENT lines replace all seats that expire on the same day as ``line``.

    ``increments`` are the INCREMENT lines of the same feature. A replacement must start on the next
    day, and have at least the same version.
    """
    expiry = line.expiry or date.max
    expiring_lines = [other for other in {line, *increments} if other.expiry == line.expiry]
    renewals = [
        increment
        for increment in increments
        if (get_start_date(increment) - expiry).days == 1
        and version_key(increment.version) >= version_key(line.version)
    ]
    renewed_seats = sum(renewal.count or 0 for renewal in renewals)
    # An uncounted line counts as one seat, so that it is not considered renewed by zero seats.
    expiring_seats = sum(expiring.count or 1 for expiring in expiring_lines)
    return renewed_seats >= expiring_seats


def check_servername(license_file: LicenseFile, servername: ServerName) -> tuple[Diagnostic, ...]:
    """Report differences in hosts, order or ports between SERVERNAME and the SERVER lines."""
    log = DiagnosticLog()
    servers = license_file.servers
    license_hosts = [normalize_host(server.host) for server in servers]
    client_hosts = [normalize_host(endpoint.host) for endpoint in servername.endpoints]
    position = Token(line=servers[0].line if servers else 1)
    source = f" ({servername.source})" if servername.source else ""
    context = f"SERVERNAME is {servername}{source}."
    if len(license_hosts) != len(client_hosts):
        message = (
            f"The file has {len(license_hosts)} SERVER lines,"
            f" but SERVERNAME lists {len(client_hosts)}."
        )
        log.error(position, message, context)
    elif license_hosts != client_hosts and sorted(license_hosts) == sorted(client_hosts):
        corrected = ",".join(f"{server.port or ''}@{server.host}" for server in servers)
        message = "SERVERNAME lists the servers in a different order."
        log.error(position, message, f"{context} Write: SERVERNAME={corrected}")
    else:
        for server, endpoint in zip(servers, servername.endpoints, strict=True):
            _check_endpoint(server, endpoint, context, log)
    return sorted_diagnostics(log)


def _check_endpoint(
    server: ServerLine, endpoint: Endpoint, context: str, log: DiagnosticLog
) -> None:
    """Report a host or port mismatch between a SERVER line and its entry in SERVERNAME.

    ``context`` is a sentence that quotes SERVERNAME, and is included in the advice.
    """
    position = Token(line=server.line)
    host = format_excerpt(server.host)
    license_host = normalize_host(server.host)
    client_host = normalize_host(endpoint.host)
    if license_host != client_host:
        message = f"{host} is {endpoint.host} in SERVERNAME."
        only_domain_differs = license_host.startswith(f"{client_host}.") or client_host.startswith(
            f"{license_host}."
        )
        if not only_domain_differs:
            log.error(position, message, context)
            return
        log.warning(position, message, f"{context} Use the same name in both.")
    if server.port is not None and endpoint.port is not None and server.port != endpoint.port:
        message = f"{host} has port {server.port}, but {endpoint.port} in SERVERNAME."
        log.error(position, message, context)
    elif server.port is not None and endpoint.port is None and server.port not in DEFAULT_PORTS:
        message = f"{host} has port {server.port}, but none in SERVERNAME."
        log.error(position, message, f"{context} Without a port, clients try 27000 to 27009.")
    elif server.port is None and endpoint.port is not None:
        message = f"{host} has no port, but {endpoint.port} in SERVERNAME."
        advice = f"{context} The server uses the first free port from 27000 to 27009."
        log.warning(position, message, advice)
