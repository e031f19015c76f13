"""Properties of license and options files: any input gives a value or the documented error."""

from __future__ import annotations

import re
from datetime import date

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from palclient.errors import LicenseFileError
from palclient.licenses.file.checks import check_expiry, check_servername
from palclient.licenses.file.feature_lines import FeatureLine, PackageLine
from palclient.licenses.file.hostid import is_hostid_of
from palclient.licenses.file.lexer import split_lines
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.file.server_lines import ServerLine
from palclient.licenses.file.signing import build_signed_payload, parse_sign_value
from palclient.licenses.options.checks import check_options
from palclient.licenses.options.reader import OptionsFile, read_options_file
from palclient.models import Endpoint, ServerName
from palclient.text.diagnostics import Diagnostic

pytestmark = pytest.mark.long

TOKENS = (
    "SERVER server VENDOR DAEMON USE_SERVER FEATURE INCREMENT UPGRADE PACKAGE FEATURESET"
    " PRIMARY_IS_MASTER HEARTBEAT_INTERVAL=20 SERVER_TIMEOUT=999 HEARTBEAT_INTERVAL=x lic1 lic2"
    " 27000 0 65536 99999999999 0A0027000001 ANY DEMO #123 INTERNET=1.2.*.4 HOSTID=ANY HOSTID="
    ' SIGN=1 SIGN= permanent 1-jan-0 31-dec-2030 31-feb-2030 uncounted 5 1.0 COMPONENTS="a:1:2 b"'
    ' OPTIONS=SUITE "a b" " = "" NOTICE="x \\ ed25519: SIGN=ed25519:00 INCLUDE EXCLUDEALL GROUP'
    " HOST_GROUP RESERVE MAX LINGER NOLOG USER HOST f:VERSION=1 people # #x \u201c \u0665 \u00e4"
    " \x1b \x1a"
).split(" ")
SEPARATORS = st.sampled_from(
    [" ", " ", " ", "\t", "\n", "\r\n", "\r", " \\\n", "\\ \n", "\n  ", ""]
)
TEXTS = st.lists(st.tuples(st.sampled_from(TOKENS), SEPARATORS), max_size=40).map(
    lambda pairs: "".join(word + gap for word, gap in pairs)
)
CONTENTS = st.one_of(
    TEXTS.map(str.encode),
    TEXTS.map(lambda text: text.encode("latin-1", "replace")),
    TEXTS.map(lambda text: text.encode("utf-16")),
    st.binary(max_size=80),
)


def assert_well_formed_diagnostics(problems: tuple[Diagnostic, ...], text: str) -> None:
    """Check that each problem has a valid position and printable text."""
    lines = split_lines(text)
    assert list(problems) == sorted(problems, key=lambda problem: (problem.line, problem.column))
    for problem in problems:
        assert 1 <= problem.line <= len(lines)
        assert 1 <= problem.column <= len(lines[problem.line - 1]) + 1
        assert problem.severity in {"error", "warning"}
        assert problem.message
        assert problem.message[-1] == "."
        assert problem.advice
        assert f"{problem.message}{problem.advice}".isprintable()


@given(CONTENTS)
@example(b"SERVER h ANY HEARTBEAT_INTERVAL=" + b"9" * 5000)
@example(b"FEATURE a b 1 permanent 5 HOSTID=#" + b"9" * 5000)
def test_license_parser_handles_arbitrary_bytes(content: bytes) -> None:
    """Only NUL bytes may raise. Anything else yields a result that later checks can process."""
    try:
        license_file = read_license_file(content)
    except LicenseFileError:
        assert b"\0" in content
        return

    assert_well_formed_diagnostics(license_file.problems, license_file.text)
    assert all(
        license_file.explain(problem).replace("\n", "").isprintable()
        for problem in license_file.problems
    )
    assert set(license_file.server_errors) <= set(license_file.errors) <= set(license_file.problems)

    lines: list[FeatureLine | PackageLine] = [*license_file.features, *license_file.packages]
    for line in lines:
        assert line.name
        build_signed_payload(license_file, line)
        parse_sign_value(line.sign or "")
    for server in license_file.servers:
        assert server.port is None or 0 < server.port < 65536
        is_hostid_of(server.hostid, ["0A0027000001"])
    for feature in license_file.features:
        assert feature.count is None or feature.count > 0
    check_expiry(license_file, date(2030, 12, 31))
    check_servername(license_file, ServerName(endpoints=(Endpoint(host="lic1", port=27000),)))


@given(CONTENTS)
def test_options_parser_handles_arbitrary_bytes(
    content: bytes,
) -> None:
    """Only NUL bytes may raise. Anything else yields a result that later checks can process."""
    try:
        options = read_options_file(content)
    except LicenseFileError:
        assert b"\0" in content
        return
    assert_well_formed_diagnostics(options.problems, options.text)
    check_options(options, LicenseFile())
    for rule in options.rules:
        # LINGER is the only generated rule that names no user, host or group.
        assert (rule.type is None) == (rule.name is None) == (rule.keyword == "LINGER")
        options.is_meant(rule, user="ann", host="lic1", address="10.0.0.7")


@given(TEXTS)
def test_crlf_and_lf_parse_identically(text: str) -> None:
    lf_text = re.sub(r"\r\n|\r", "\n", text)
    assert read_license_file(lf_text.replace("\n", "\r\n").encode()) == read_license_file(
        lf_text.encode()
    )


NAMES = st.from_regex(r"[A-Za-z][A-Za-z0-9_]{0,8}", fullmatch=True)
HOSTIDS = st.from_regex(r"[0-9A-F]{12}", fullmatch=True)
SERVERS = st.builds(ServerLine, host=NAMES, hostid=HOSTIDS, port=st.none() | st.integers(1, 65535))
FEATURES = st.builds(
    FeatureLine,
    kind=st.sampled_from(["FEATURE", "INCREMENT"]),
    name=NAMES,
    vendor=st.just("palisade"),
    version=st.sampled_from(["1.0", "8", "2024.06"]),
    expiry=st.none() | st.dates(date(1000, 1, 1), date(9999, 12, 30)),
    count=st.integers(1, 10**9),
    attributes=st.lists(
        st.tuples(
            st.sampled_from(["NOTICE", "SN", "VENDOR_STRING"]),
            st.text("ab =\\#,;\u00e4", min_size=1, max_size=8),
        ),
        max_size=3,
    ).map(tuple),
)


def format_license(servers: list[ServerLine], features: list[FeatureLine]) -> str:
    """Return a license file with these lines, and a line break before each attribute."""
    lines = [
        " ".join(
            ["SERVER", server.host, server.hostid, *([str(server.port)] if server.port else [])]
        )
        for server in servers
    ]
    lines.append("VENDOR palisade")
    for feature in features:
        expiry = feature.expiry.strftime("%d-%b-%Y") if feature.expiry else "permanent"
        fields = [
            feature.kind,
            feature.name,
            feature.vendor,
            feature.version,
            expiry,
            str(feature.count),
        ]
        lines.append(
            " \\\n   ".join(
                [" ".join(fields), *(f'{key}="{value}"' for key, value in feature.attributes)]
            )
        )
    return "\n".join(lines)


@given(st.lists(SERVERS, min_size=1, max_size=3), st.lists(FEATURES, max_size=3))
def test_formatted_license_round_trips_through_parser(
    servers: list[ServerLine], features: list[FeatureLine]
) -> None:
    parsed = read_license_file(format_license(servers, features).encode())
    assert [(line.host, line.hostid, line.port) for line in parsed.servers] == [
        (line.host, line.hostid, line.port) for line in servers
    ]
    assert [
        (line.kind, line.name, line.expiry, line.count, line.attributes) for line in parsed.features
    ] == [(line.kind, line.name, line.expiry, line.count, line.attributes) for line in features]
    assert list_signed_payloads(parsed) == list_signed_payloads(
        LicenseFile(servers=tuple(servers), features=tuple(features))
    )


def list_signed_payloads(license_file: LicenseFile) -> list[bytes]:
    """Return the bytes that the signatures of all lines cover."""
    return [build_signed_payload(license_file, line) for line in license_file.features]


@given(CONTENTS)
def test_both_parsers_accept_any_content_without_nul_bytes(content: bytes) -> None:
    if b"\0" not in content:
        assert isinstance(read_license_file(content), LicenseFile)
        assert isinstance(read_options_file(content), OptionsFile)
