"""Which versions of etcd can run together, and to which version a site should upgrade next.

etcd is upgraded by one minor version at a time
(https://etcd.io/docs/v3.6/upgrades/upgrading-etcd/). etcd does not check that itself: beside a
member of version 3.6, members of 3.4 crash at each start.
"""

from __future__ import annotations

import asyncio
import re
import ssl
import subprocess
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from palclient.errors import PalError
from palserver.triad.etcd.member_config import EtcdMember
from palserver.triad.etcd.tls_probe import query_peer_port

CORRUPTING_VERSIONS = ("3.5.0", "3.5.1", "3.5.2")
MIN_RECOMMENDED_VERSION = (3, 5, 18)

MIN_ED25519_VERSION = (3, 4, 19)
"""The first version of etcd whose official builds can read Ed25519 certificates.

Earlier versions were built with Go 1.12, which does not know Ed25519.
"""

COMMAND_TIMEOUT_S = 30.0

_find_version = re.compile(r"\d{1,4}\.\d{1,4}\.\d{1,4}").search
_find_go_minor = re.compile(r"Go Version: go1\.(\d{1,4})").search


class ReportedVersions(NamedTuple):
    """The two version numbers that a running etcd member reports.

    ``member`` is the version of its etcd program. ``cluster`` is the version at which the whole
    etcd cluster works, which is normally the lowest minor version among its members. Either is
    empty if it is unknown.
    """

    member: str
    cluster: str


def extract_version(text: object) -> str:
    """Return the first version number, such as ``3.5.18``, in ``text``; empty if it has none."""
    found = _find_version(str(text))
    return found[0] if found else ""


def warnings(versions: Mapping[str, str]) -> Iterator[str]:
    """Warn of etcd versions that can corrupt data, and of members with different minor versions.

    ``versions`` has the version of each member, by its URL.
    """
    for version in sorted({*versions.values()}.intersection(CORRUPTING_VERSIONS)):
        yield f"etcd {version} can corrupt its data when it crashes. {_upgrade_advice(version)}"
    if len(minors := sorted(set(map(_minor_version, versions.values())))) > 1:
        following = _next_minor(minors[0])
        what = "run different versions" if minors[-1] == following else "cannot run together"
        yield (
            f"The etcd members {what}: {_format_member_versions(versions)}. Bring all to the latest release of"
            f" {_format_version(following)} before any goes further: etcd cannot skip a minor version."
        )


def advice(versions: Collection[str]) -> Iterator[str]:
    """Yield a sentence for each of these etcd versions that works, but should be replaced."""
    for version in sorted({*versions}.difference(CORRUPTING_VERSIONS)):
        if _parse_version(version) < MIN_RECOMMENDED_VERSION:
            why = (
                "can lose events"
                if _minor_version(version) == MIN_RECOMMENDED_VERSION[:2]
                else "gets no more corrections"
            )
            yield f"etcd {version} works, but {why}. {_upgrade_advice(version)}"


def check_compatible(own: str, others: Mapping[str, ReportedVersions]) -> None:
    """Raise PalError if an etcd member of version ``own`` could not run beside the ``others``."""
    if not own or not others:
        return
    minors = [_minor_version(own), *(_minor_version(each.member) for each in others.values())]
    agreed = max(_minor_version(each.cluster) for each in others.values())
    if _minor_version(own) < agreed:
        why = f"their cluster takes no member older than {_format_version(agreed)}"
        wanted = agreed
    elif any(max(minors[0], each) > _next_minor(min(minors[0], each)) for each in minors):
        why = "etcd cannot skip a minor version"
        wanted = _next_minor(min(minors))
    else:
        return
    running = _format_member_versions({host: each.member for host, each in others.items()})
    raise PalError(
        f"its program is etcd {own}, they run {running}, and {why}.",
        advice=f"Install the latest release of etcd {_format_version(wanted)} on this machine.",
    )


def explain_ed25519(description: str) -> str:
    """Return a warning if an etcd program cannot read Ed25519 certificates, or else "".

    ``description`` is the output of ``etcd --version``. An old etcd gets no warning if it was built
    with Go 1.13 or later, as by some Linux distributions, since Go provides the support.
    """
    version = extract_version(description.partition("\n")[0])
    go = _find_go_minor(description)
    if not version or _parse_version(version) >= MIN_ED25519_VERSION or (go and int(go[1]) >= 13):
        return ""
    return (
        f"etcd {version} cannot read Ed25519 certificates, which the servers derive from their"
        f" keys. Install etcd {_format_version(MIN_ED25519_VERSION)} or later, best the latest release of 3.5."
    )


def program_version(program: Path) -> str:
    """Run ``etcd --version``, and return the version number; empty if that fails. Blocks."""
    return extract_version(read_version_output(program).partition("\n")[0])


def read_version_output(program: Path) -> str:
    """Return what ``etcd --version`` prints; empty if the program cannot be run. Blocks."""
    with suppress(OSError, subprocess.SubprocessError):
        command = [str(program), "--version"]
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
        return done.stdout.decode(errors="replace")
    return ""


async def query_peers(
    members: Iterable[EtcdMember], tls: ssl.SSLContext
) -> dict[str, ReportedVersions]:
    """Ask these etcd ``members`` for their versions, and return the answers by member name.

    A member that does not answer is left out. The request goes to the port that etcd members use
    among themselves, because the port for clients is silent until etcd has first had a quorum.
    """
    found: dict[str, ReportedVersions] = {}

    async def ask(member: EtcdMember) -> None:
        answer = await query_peer_port(member, "version", tls)
        with suppress(LookupError, TypeError):
            if version := extract_version(answer["etcdserver"]):
                found[member.name] = ReportedVersions(
                    version, extract_version(answer["etcdcluster"])
                )

    await asyncio.gather(*map(ask, members))
    return found


def _upgrade_advice(version: str) -> str:
    wanted = min(MIN_RECOMMENDED_VERSION[:2], _next_minor(_minor_version(version)))
    return f"Upgrade it, one member at a time, to the latest release of {_format_version(wanted)}."


def _format_member_versions(versions: Mapping[str, str]) -> str:
    return ", ".join(f"{version} at {member}" for member, version in sorted(versions.items()))


def _parse_version(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split("."))) if version else ()


def _minor_version(version: str) -> tuple[int, ...]:
    return _parse_version(version)[:2]


def _next_minor(minor: tuple[int, ...]) -> tuple[int, ...]:
    return minor[0], minor[1] + 1


def _format_version(minor: tuple[int, ...]) -> str:
    return ".".join(map(str, minor))
