"""``palserver run``."""

from __future__ import annotations

import argparse
import gc
import ipaddress
import os
import re
import signal
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from palclient.errors import ConfigError
from palclient.secrecy import MIN_SECRET_LENGTH
from palserver.cli import etcd_config, settings_file
from palserver.cli.arguments import (
    RaisingArgumentParser,
    add_license_argument,
    add_state_dir_argument,
    parse_path,
)
from palserver.config.settings import DEFAULT_TTL_S, DEFAULT_WARN_DAYS, Settings, SettingsOrigin
from palserver.install import systemd
from palserver.model.roles import ROLES
from palserver.state_dir.directory import default_state_dir
from palserver.triad.etcd.member_config import DEFAULT_PORT
from palserver.wire.codec import MAX_REQUESTED_TTL_S

SUMMARY = "run the license server until it is stopped"

SHORTEST_TTL_S = 0.1
WARN_LIMIT_DAYS = 3650

OBJECTS_PER_COLLECTION = 20_000
"""With Python's 700, each batch of requests is searched for garbage while it is still in use."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add a flag for each member of `Settings`."""
    add = parser.add_argument
    meaning = f"settings file with these flags as keys, such as the {settings_file.SETTINGS_FILE} from `init`"
    add("--config", metavar="FILE", type=parse_path, help=meaning)
    add_license_argument(parser, required=False)
    for flag, meaning in {
        "--options": "options file (default: from the VENDOR line, or "
        "VENDOR.opt next to the license)",
        "--server-key": "key for signing responses (default: server.pem next to the license)",
        "--access-keys": "require clients to send an access key from this file (one per line)",
        "--tls-cert": "enable TLS with this certificate chain (PEM)",
        "--tls-key": "the certificate's private key, if stored separately",
    }.items():
        add(
            flag,
            metavar="FILE",
            type=key_file if flag == "--access-keys" else parse_path,
            help=meaning,
        )
    add(
        "--allow-plain",
        action="store_true",
        help="with --tls-cert, also accept unencrypted connections on the same port",
    )
    add_state_dir_argument(parser)
    add(
        "--listen",
        metavar="ADDRESS",
        help="listen on HOST or HOST:PORT; use 0.0.0.0 or :: for all addresses (default: from the "
        "SERVER line)",
    )
    add(
        "--ttl",
        metavar="S",
        type=seconds,
        help="lease TTL: seconds until an unresponsive client's seat is released (default "
        f"{DEFAULT_TTL_S:g}, or longer with thousands of desktops on TLS)",
    )
    add(
        "--max-connections",
        metavar="N",
        type=connections,
        help="maximum number of keep-alive connections; additional clients reconnect for each "
        "request (default: as many as the open file limit allows)",
    )
    add(
        "--trusted-proxy",
        metavar="ADDRESS",
        type=address,
        action="append",
        default=[],
        help="trust X-Forwarded-For from this IP address or network; may be repeated",
    )
    add(
        "--alias",
        metavar="NAME",
        action="append",
        default=[],
        help="additional host name for this server, for curl and browsers; may be repeated",
    )
    add(
        "--warn-days",
        metavar="N",
        type=days,
        help="warn this many days before a license or certificate expires (default "
        f"{DEFAULT_WARN_DAYS})",
    )
    add(
        "--node",
        choices=ROLES,
        help="which SERVER line to use if several match this machine's host ID",
    )
    _add_etcd_arguments(parser)


def _add_etcd_arguments(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("triad (three SERVER lines)")
    add = group.add_mutually_exclusive_group().add_argument
    add(
        "--with-etcd",
        action="store_true",
        help="also run this machine's etcd member (the default without --etcd)",
    )
    add("--etcd", metavar="URL,...", help="endpoints of an external etcd cluster")
    add = group.add_argument
    add(
        "--etcd-port",
        metavar="PORT",
        type=etcd_config.port,
        help=f"port for --with-etcd; the next port is also used (default {DEFAULT_PORT})",
    )
    add(
        "--etcd-prefix",
        metavar="KEY",
        help="prefix for this triad's etcd keys (default /palserver/VENDOR)",
    )
    for flag, meaning in {
        "--etcd-program": (
            "executable for --with-etcd (default: etcd next to palserver, or on the PATH)"
        ),
        "--etcd-ca": (
            "CA certificate for etcd (default: etcd-ca.pem next to the license; "
            "otherwise the keys in the SERVER lines or, with --etcd, the system trust store)"
        ),
        "--etcd-cert": "client certificate for etcd (default: HOST-etcd.pem next to etcd-ca.pem)",
        "--etcd-key": "the certificate's private key, if stored separately",
        "--etcd-login": "file containing NAME:PASSWORD, if etcd requires authentication",
    }.items():
        add(flag, metavar="FILE", type=parse_path, help=meaning)


def key_file(text: str) -> Path:
    """Read the path of the access keys. What may be a key itself must get into no message."""
    has_ending = re.search(r"\.[A-Za-z]{1,4}$", text)
    is_path = has_ending or any(map(os.path.lexists, (text, os.path.dirname(text).rstrip("/"))))  # noqa: PTH120
    if len(text) >= MIN_SECRET_LENGTH and not is_path:
        wanted = "must name a file with one key on each line, not a key; there is no such file"
        raise argparse.ArgumentTypeError(wanted)
    return parse_path(text)


def seconds(text: str) -> float:
    """Read a ttl."""
    if not SHORTEST_TTL_S <= float(text) <= MAX_REQUESTED_TTL_S:
        raise argparse.ArgumentTypeError(
            f"must be {SHORTEST_TTL_S} to {MAX_REQUESTED_TTL_S:g}, got {text}"
        )
    return float(text)


def connections(text: str) -> int:
    """Read a number of connections."""
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"must be a whole number from 1, got {text!r}")
    return int(text)


def days(text: str) -> int:
    """Read a number of days."""
    if not text.isdecimal() or int(text) > WARN_LIMIT_DAYS:
        wanted = f"a whole number from 0 to {WARN_LIMIT_DAYS}"
        raise argparse.ArgumentTypeError(f"must be {wanted}, got {text!r}")
    return int(text)


def address(text: str) -> str:
    """Read an IP address or network."""
    try:
        return str(ipaddress.ip_network(text))
    except ValueError:
        wanted = "an IP address or network, such as 192.0.2.7 or 192.0.2.0/24"
        raise argparse.ArgumentTypeError(f"must be {wanted}, got {text!r}") from None


def build_parser() -> argparse.ArgumentParser:
    """Return a parser of these flags alone."""
    parser = RaisingArgumentParser(prog="palserver run", allow_abbrev=False)
    add_arguments(parser)
    return parser


def _given(arguments: argparse.Namespace) -> dict[str, Any]:
    """Return the values of the flags that were given."""
    defaults = vars(build_parser().parse_args([]))
    return {k: v for k, v in vars(arguments).items() if k in defaults and v != defaults[k]}


def _outrank(lower: Mapping[str, Any], higher: Mapping[str, Any]) -> dict[str, Any]:
    """Join two sets of values. One way to reach etcd also replaces the other way."""
    gone = {"with_etcd", "etcd_port", "etcd_program"} if "etcd" in higher else set()
    gone |= {"etcd"} if "with_etcd" in higher else set()
    return {name: value for name, value in lower.items() if name not in gone} | {**higher}


def _read_file(given: Mapping[str, Any]) -> dict[str, Any]:
    return settings_file.read(given["config"], build_parser()) if "config" in given else {}


def read_explicit_settings(arguments: argparse.Namespace) -> dict[str, Any]:
    """Return what the flags and their file set, without defaults. Raises ConfigError."""
    given = _given(arguments)
    return _outrank(_read_file(given), given)


def load_settings(arguments: argparse.Namespace) -> Settings:
    """Return the settings that the flags and their file give. Raises ConfigError."""
    return _load(_given(arguments), tuple(getattr(arguments, "overridden", ())))


def _load(
    given: Mapping[str, Any], overridden: tuple[tuple[str, Path], ...], more: Sequence[str] = ()
) -> Settings:
    """Return the settings of the ``given`` values, and of ``more`` flags that outrank them."""
    if more:
        further = _given(build_parser().parse_args(more))
        # Another file stands for itself, as it would in a service that is installed with it.
        if further.get("config") not in {None, given.get("config")}:
            given, overridden = {k: v for k, v in given.items() if k == "state_dir"}, ()
        given = _outrank(given, further)
    in_file = _read_file(given)
    values = _outrank(in_file, given)
    if "config" in given and "etcd_program" in given and values.get("etcd"):
        del values["etcd_program"]  # `service` has added the flag, and the file has changed since
    if values.get("etcd"):
        values.setdefault("with_etcd", False)
    if "license" not in values:
        if "config" in given:
            advice = "For the licenses in the folder of this file, add the line: license = ."
            raise ConfigError(f"{given['config']} names no license.", advice=advice)
        advice = (
            f"Add --config with the {settings_file.SETTINGS_FILE} of `init`, or --license PATH."
        )
        raise ConfigError("--license or --config is required.", advice=advice)
    replaced_keys = [k.replace("_", "-") for k, v in in_file.items() if v != values.get(k, False)]
    first, *others = values.pop("license")
    values = {k: tuple(v) if isinstance(v, list) else v for k, v in values.items()}
    return Settings(
        **values | {"state_dir": values.get("state_dir") or default_state_dir()},
        license=first,
        more_licenses=tuple(others),
        overridden=overridden,
        origin=SettingsOrigin(given.keys(), replaced_keys, partial(_load, given, overridden)),
    )


def settings_to_flags(settings: Settings) -> list[str]:
    """Return the flags that give these settings. What their file says stays in the file."""
    values = settings.as_dict()
    if settings.config and settings.origin:
        values = {name: value for name, value in values.items() if name in settings.origin.flags}
    overridden = [word for flag, value in settings.overridden for word in (flag, str(value))]
    return [*overridden, *_as_flags(values)]


def arguments_to_flags(arguments: argparse.Namespace) -> list[str]:
    """Return the flags that were given, with absolute paths."""
    return _as_flags(_given(arguments))


def _as_flags(values: Mapping[str, Any]) -> list[str]:
    flags = []
    for name, value in values.items():
        flag = f"--{name.replace('_', '-')}"
        for each in value if isinstance(value, tuple | list) else (value,):
            if each is True:
                flags.append(flag)
            elif each is not None and each is not False:
                flags += [flag, str(each)]
    return flags


def execute(arguments: argparse.Namespace) -> None:
    """Serve until a signal stops the server."""
    from palserver.process import LicenseServer

    gc.set_threshold(OBJECTS_PER_COLLECTION)
    server = LicenseServer(load_settings(arguments), on_ready=systemd.notify_ready)
    for each in signal.Signals:
        if each.name in {"SIGINT", "SIGTERM", "SIGBREAK"}:
            signal.signal(each, lambda *_: server.stop())
        elif each.name == "SIGHUP":
            signal.signal(each, lambda *_: server.reread())
    server.run()
