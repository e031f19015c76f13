"""Work out from the settings and the license what a server needs in a triad.

That is its timeouts, the ids of the three servers, and a client and certificates for etcd.
"""

from __future__ import annotations

import logging
import math
import os
import re
import ssl
from dataclasses import replace
from pathlib import Path
from urllib.parse import urlsplit

from palclient.errors import ConfigError
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.server_lines import DEFAULT_HEARTBEAT_TIMEOUT_S, ServerLine
from palclient.text.decoding import decode_chunks, split_text
from palclient.text.pem import SIZE_LIMIT_BYTES, load_ca_file
from palclient.text.source import read_chunks
from palserver.config.files.loader import LoadedFiles, load_files
from palserver.config.files.tls import (
    ReloadableSSLContext,
    create_system_trust_context,
    load_certificate,
    load_chain_from_memory,
    read_chain,
    summarize_chain,
)
from palserver.config.host.machine import get_server_host
from palserver.config.settings import DEFAULT_TTL_S, SERVER_KEY_FILE, Settings
from palserver.config.split_brain.server_history import list_server_ids
from palserver.install.program import find_etcd
from palserver.model import timing
from palserver.model.addresses import is_loopback
from palserver.triad.election.roster import PublishedServerInfo
from palserver.triad.etcd.client import EtcdClient
from palserver.triad.etcd.key_certificates import MemberCredentials, derive_member_credentials
from palserver.triad.etcd.member_config import (
    CA_FILE,
    DEFAULT_PORT,
    EtcdMember,
    build_members,
    election_timeout_ms,
    leader_change_delay_s,
)

DEFAULT_LEASE_S = DEFAULT_HEARTBEAT_TIMEOUT_S
MAX_ETCD_TIMEOUT_S = 10

_match_url = re.compile(
    r"https?://(?:\[[0-9a-f:.]+\]|[\w-]+(?:\.[\w-]+)*\.?):(\d{1,5})", re.ASCII | re.IGNORECASE
).fullmatch

log = logging.getLogger("palserver")


def etcd_lease_ttl_s(license_file: LicenseFile) -> int:
    """Return the length of a server's etcd lease, in seconds.

    A server that stops answering still counts as running for that long. If the license sets
    HEARTBEAT_INTERVAL to n seconds, the length is 3n + (n - 1) seconds, as FLEXnet documents. For
    example, an interval of 3 s gives 11 s.
    """
    if license_file.servers[0].heartbeat_interval_s is None:
        return DEFAULT_LEASE_S
    interval_s = max(1, license_file.heartbeat_interval_s)
    return round(timing.failover_s(interval_s, interval_s))


def min_safe_ttl_s(license_file: LicenseFile) -> float:
    """Return the shortest ttl with which programs keep their seats through any failover."""
    lease = etcd_lease_ttl_s(license_file)
    return float(math.ceil(timing.min_ttl_for_failover_s(lease + leader_change_delay_s(lease))))


def with_default_ttl(settings: Settings, license_file: LicenseFile) -> Settings:
    """Return ``settings`` with a default ttl filled in, if the administrator has set none.

    The default is long enough that programs keep their seats through a failover.
    """
    return replace(settings, ttl=settings.ttl or max(DEFAULT_TTL_S, min_safe_ttl_s(license_file)))


def ttl_for_digest_s(settings: Settings, license_file: LicenseFile) -> float:
    """Return the ttl that this server reports when the three servers compare their settings.

    If the administrator has set a ttl, that is the result. Otherwise it is the default ttl of
    release 0.2, even if this server uses another default. During an upgrade, old and new servers
    would otherwise warn that their settings differ.
    """
    default_s = math.ceil(timing.min_ttl_for_failover_s(etcd_lease_ttl_s(license_file) + 3.5))
    return settings.ttl or max(DEFAULT_TTL_S, float(default_s))


def build_server_info(files: LoadedFiles, name: str = "", digests: str = "") -> PublishedServerInfo:
    """Return the description of this server that it publishes in etcd for the other two.

    ``name`` is this server's ``port@host``. ``digests`` are hashes of its settings, license and
    options file, by which the servers notice that their files differ.
    """
    lines = files.license.servers
    servers = list_server_ids(lines)
    by_host = sorted(zip([(e.host.lower(), e.port or 0) for e in lines], servers, strict=True))
    return PublishedServerInfo(
        server=servers[lines.index(files.server)],
        name=name,
        servers=servers,
        alphabetical=[server for _, server in by_host],
        primary_is_master=files.license.primary_is_master,
        digests=digests,
    )


def read_triad_files(settings: Settings, active_line: ServerLine | None = None) -> LoadedFiles:
    """Read the server's license and other files, and for a triad also its certificates for etcd.

    At a reread, ``running`` is the SERVER line with which this server is running; at the start it
    is None. Blocks. Raises ConfigError.
    """
    files = load_files(settings, active_line)
    return with_etcd_files(files) if files.license.is_triad else files


def with_etcd_files(files: LoadedFiles) -> LoadedFiles:
    """Read the TLS certificates for etcd, and return a copy of ``files`` that includes them.

    ``files`` has the settings and the license that a triad's server has loaded. If the settings
    call for an etcd program or a file with etcd's password, those are checked too. Blocks. Raises
    ConfigError.
    """
    settings = files.settings
    if settings.etcd_login:
        _read_login(settings.etcd_login)
    if settings.with_etcd:
        find_etcd(settings.etcd_program)
        files = replace(files, etcd_keys=_find_server_keys(settings, files))
        own, members = find_etcd_members(settings, files)
        # A machine is known by its key. Without keys, each change of a host needs a restart.
        hosts = {
            e.public_key: {m.url() for m in members if m.public_key == e.public_key}
            for e in members
        }
        files = replace(
            files,
            etcd_member={
                **hosts,
                "election_ms": election_timeout_ms(etcd_lease_ttl_s(files.license)),
            },
        )
        if credentials := derive_credentials(files, own):
            return replace(
                files,
                etcd_tls=_make_reloadable(_build_tls_context(credentials)),
                implicit_paths=(
                    *files.implicit_paths,
                    *map(str, _default_certificate_paths(settings, files)),
                ),
            )
    if all(map(_is_plain_http, _list_etcd_urls(settings, files))):
        return files
    ca, cert, key = _find_client_tls_files(settings, files)
    context = _make_reloadable(load_client_tls(ca, cert, key))
    chains = {"etcd": summarize_chain(read_chain(cert))} if cert else {}
    paths = (*files.implicit_paths, *(str(each) for each in (ca, cert) if each))
    return replace(
        files, etcd_tls=context, certificates={**files.certificates, **chains}, implicit_paths=paths
    )


def _make_reloadable(current: ssl.SSLContext) -> ReloadableSSLContext:
    context = ReloadableSSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.current = current
    return context


def _find_server_keys(settings: Settings, files: LoadedFiles) -> tuple[str, ...]:
    """Return the public keys of the SERVER lines, from which etcd's TLS certificates are derived.

    The result is empty when no certificates are derived: a SERVER line has no ``KEY``, or the
    administrator has provided certificate files. Raises ConfigError if certificates are to be
    derived, but this server lacks the private key for its SERVER line.
    """
    is_named = settings.etcd_ca or settings.etcd_cert or settings.etcd_key
    keys = tuple(each.key or "" for each in files.license.servers)
    if (
        is_named
        or any(map(os.path.lexists, _default_certificate_paths(settings, files)))
        or not all(keys)
    ):
        return ()
    if files.signer is None:
        raise ConfigError(
            f"etcd needs this server's key, but no {SERVER_KEY_FILE} beside the license has the KEY of the"
            f" SERVER line for {get_server_host(files.server)}, or it cannot be read.",
            advice="If the license is new, check that line: its KEY must be the key in this"
            f" machine's request. Otherwise put {SERVER_KEY_FILE} there, or name it with --server-key"
            f" FILE. If the other servers have {CA_FILE}, this one needs its files of"
            " `palserver etcd-certificates` instead.",
        )
    return keys


def derive_credentials(files: LoadedFiles, local_member: EtcdMember) -> MemberCredentials | None:
    """Return the TLS certificates and private key for this machine's etcd member ``own``.

    They are derived from the server's signing key and the public keys on the SERVER lines. Returns
    None if the triad uses certificate files instead.
    """
    if files.signer and files.etcd_keys:
        return derive_member_credentials(files.signer.key, local_member.host, files.etcd_keys)
    return None


def _build_tls_context(credentials: MemberCredentials) -> ssl.SSLContext:
    context = ssl.create_default_context(cadata=credentials.trust_anchors.decode("ascii"))
    load_chain_from_memory(context, credentials.chain, credentials.key, "the certificate for etcd")
    return context


def _is_plain_http(url: str) -> bool:
    return url.lower().startswith("http:")


def find_etcd_members(
    settings: Settings, files: LoadedFiles
) -> tuple[EtcdMember, list[EtcdMember]]:
    """Return this machine's etcd member, and the list of all three. Raises ConfigError."""
    lines = files.license.servers
    members = build_members([each.host for each in lines], settings.etcd_port or DEFAULT_PORT)
    if files.etcd_keys:
        members = [
            replace(e, public_key=key) for e, key in zip(members, files.etcd_keys, strict=True)
        ]
    return members[lines.index(files.server)], members


def _default_certificate_paths(settings: Settings, files: LoadedFiles) -> tuple[Path, Path]:
    """Return the default paths of two TLS files for etcd, which lie beside the license.

    The first is the certificate of the certificate authority. The second has the certificate of
    this machine's etcd member.
    """
    folder = find_certificate_dir(files.license)
    return folder / CA_FILE, folder / find_etcd_members(settings, files)[0].certificate_file


def find_member_tls_files(settings: Settings, files: LoadedFiles) -> tuple[Path, Path, Path]:
    """Return the paths of the TLS files for the etcd member that this server starts.

    They are the certificate authority's file, the member's certificate, and its private key. Raises
    ConfigError if one of the first two is missing.
    """
    usual_ca, usual_cert = _default_certificate_paths(settings, files)
    ca = settings.etcd_ca or usual_ca
    cert = settings.etcd_cert or usual_cert
    for path in (ca, cert):
        if not os.path.exists(path):  # noqa: PTH110 - Path raises in a closed folder
            raise ConfigError(
                f"This server's member of etcd needs {path}, which is missing.",
                path=str(path),
                advice="Run `palserver etcd-certificates` once for all three machines, and put its"
                " *.pem files beside the license on each. Only a license with a KEY on each SERVER"
                " line needs none of them.",
            )
    return ca, cert, settings.etcd_key or cert


def _list_etcd_urls(settings: Settings, files: LoadedFiles) -> list[str]:
    """Return the URLs of etcd's members. Raises ConfigError."""
    if settings.with_etcd:
        return [each.url() for each in find_etcd_members(settings, files)[1]]
    urls = list(
        dict.fromkeys(each.strip().rstrip("/") for each in (settings.etcd or "").split(","))
    )
    for url in urls:
        found = _match_url(url)
        if not (found and 0 < int(found[1]) < 2**16):
            raise ConfigError(
                f"--etcd: {url.rpartition('@')[2]!r} is not the URL of an etcd member.",
                advice="Write it as https://lic1:2379,https://lic2:2379,https://lic3:2379",
            )
    plain = list(filter(_is_plain_http, urls))
    if plain and (settings.etcd_ca or settings.etcd_cert or settings.etcd_key):
        raise ConfigError(f"--etcd: {plain[0]} uses no certificate.", advice="Write https://.")
    return urls


def create_etcd_client(settings: Settings, files: LoadedFiles) -> EtcdClient:
    """Return a client for the triad's etcd, which prefers the member on this machine.

    Nothing is sent yet. Raises ConfigError.
    """
    urls = _list_etcd_urls(settings, files)
    plain = filter(_is_plain_http, urls)
    if not all(is_loopback(urlsplit(url).hostname or "") for url in plain):
        log.warning("etcd is used without TLS. Whoever reaches it can read and free the seats.")
    return EtcdClient(
        sorted(
            urls, key=lambda url: urlsplit(url).hostname != get_server_host(files.server).lower()
        ),
        settings.etcd_prefix.rstrip("/") + "/" if settings.etcd_prefix else None,
        timeout_s=min(MAX_ETCD_TIMEOUT_S, etcd_lease_ttl_s(files.license)),
        tls=files.etcd_tls,
        user=_read_login(settings.etcd_login) if settings.etcd_login else None,
    )


def list_vendors(files: LoadedFiles) -> list[str]:
    """Return the vendor names that occur in this server's license files.

    A new triad makes its key prefix in etcd from the first name in the result, such as
    ``/palserver/acme/``. The other names follow in alphabetical order.
    """
    first = min(line.vendor for line in (files.sources.main or files.legacy_license).features)
    others = {line.vendor for each in files.sources.licenses for line in each.features}
    return [first, *sorted(others - {first})]


def find_certificate_dir(license_file: LicenseFile) -> Path:
    """Return the folder in which to look for the certificate files for etcd.

    It is the folder of a license file that has ``etcd-ca.pem`` beside it, or else the folder of the
    first license file.
    """
    paths = [path for _, path in license_file.parts] or [license_file.path]
    folders = [Path(path or "").parent for path in paths]
    return next((each for each in folders if (each / CA_FILE).exists()), folders[0])


def _find_client_tls_files(
    settings: Settings, files: LoadedFiles
) -> tuple[Path | None, Path | None, Path | None]:
    """Return the paths of the TLS files with which the server connects to etcd.

    They are the certificate authority's file, the server's certificate, and its private key. They
    come from the settings, or else are the files that ``palserver etcd-certificates`` has made, if
    those are beside the license.
    """
    if settings.with_etcd:
        return find_member_tls_files(settings, files)
    folder = find_certificate_dir(files.license)
    if settings.etcd_ca or not (folder / CA_FILE).exists():
        return settings.etcd_ca, settings.etcd_cert, settings.etcd_key
    own, _ = find_etcd_members(settings, files)
    return folder / CA_FILE, settings.etcd_cert or folder / own.certificate_file, settings.etcd_key


def load_client_tls(ca: Path | None, cert: Path | None, key: Path | None) -> ssl.SSLContext:
    """Return the TLS context for a client of etcd. Raises ConfigError.

    Without a ``ca`` file, it trusts the system's authorities.
    """
    context = (
        load_ca_file(str(ca), ssl.create_default_context) if ca else create_system_trust_context()
    )
    if cert is not None:
        try:
            load_certificate(context, cert, key)
        except ConfigError as error:
            what = f"--etcd-cert: cannot use it. {error.message}"
            raise ConfigError(what, advice=error.advice) from error
    elif key is not None:
        raise ConfigError("--etcd-key needs a certificate.", advice="Add --etcd-cert FILE.")
    return context


def _read_login(path: Path) -> tuple[str, str]:
    advice = "It must have one line, NAME:PASSWORD."
    try:
        chunks = read_chunks(str(path), "login", SIZE_LIMIT_BYTES)
        text = "".join(decode_chunks(chunks, str(path), narrow=("UTF-8", "strict")))
    except ConfigError as error:
        raise ConfigError(f"--etcd-login: {error.message}", advice=advice) from error
    lines = list(filter(str.strip, split_text(text)))
    if len(lines) > 1:
        raise ConfigError(f"--etcd-login: {path} has {len(lines)} lines.", advice=advice)
    # `echo NAME:PASSWORD > FILE` of cmd ends the line with a blank.
    name, _, password = "".join(lines).strip().partition(":")
    if not (name and password):
        raise ConfigError(f"--etcd-login: {path} has no name or no password.", advice=advice)
    return name, password
