"""parse_servername: what is accepted, what is rejected, and the attributes of the error.

tests/unit/palclient/scenarios has the messages.
"""

from __future__ import annotations

import pickle

import pytest

from palclient.errors import ConfigError, PalError, ServerNameError
from palclient.formats.servername import parse_servername
from palclient.messages.secrecy import hide_secrets
from palclient.models import Endpoint

TRIMMED_CHARS = " \t'\v\f\x1a\r\n"
TRIAD = "27000@lic1,27000@lic2,27000@lic3"


def parse_error(text: str) -> ServerNameError:
    """Assert that ``text`` is an invalid SERVERNAME, and return the error."""
    with pytest.raises(ServerNameError) as exc_info:
        parse_servername(text)
    return exc_info.value


def test_three_entries_are_primary_secondary_and_tertiary() -> None:
    servername = parse_servername("27000@a,27001@b,27002@c")
    assert servername.is_triad
    assert [servername.primary, servername.secondary, servername.tertiary] == list(
        servername.endpoints
    )
    assert servername.endpoints == (
        Endpoint(host="a", port=27000),
        Endpoint(host="b", port=27001),
        Endpoint(host="c", port=27002),
    )


def test_one_entry_is_single_server() -> None:
    servername = parse_servername("27000@lic1")
    assert not servername.is_triad
    assert servername.primary == Endpoint(host="lic1", port=27000)
    assert servername.secondary is None
    assert servername.tertiary is None


@pytest.mark.parametrize("count", [2, 4, 5, 30])
def test_entry_count_other_than_one_or_three_is_rejected(count: int) -> None:
    error = parse_error(",".join(f"27000@lic{number}" for number in range(count)))
    assert f"{count} servers are listed" in str(error)


@pytest.mark.parametrize(
    "text, host, port",
    [
        ("27000@lic1", "lic1", 27000),
        ("@lic1", "lic1", None),
        ("lic1", "lic1", None),
        ("1@lic1", "lic1", 1),
        ("65535@lic1", "lic1", 65535),
        ("027000@lic1", "lic1", 27000),
        ("27000@LIC_1-a.Corp.Example", "LIC_1-a.Corp.Example", 27000),
        ("27000@lic1.", "lic1.", 27000),
        ("27000@10.0.0.7", "10.0.0.7", 27000),
        ("27000@7lic", "7lic", 27000),
        ("27000@3.14.lic", "3.14.lic", 27000),
        ("27000@license.lic", "license.lic", 27000),
        ("27000@[::1]", "::1", 27000),
        ("[2001:db8::7]", "2001:db8::7", None),
        ("27000@[::ffff:10.0.0.7]", "::ffff:10.0.0.7", 27000),
        ("[1:2:3:4:5:6:7:8]", "1:2:3:4:5:6:7:8", None),
        ("[1:2:3::5:6:7:8]", "1:2:3::5:6:7:8", None),
        ("[1:2:3:4:5:6:7::]", "1:2:3:4:5:6:7::", None),
        ("64999@[::]", "::", 64999),
        ("65000@[0:0::0]", "0:0::0", 65000),
        ("65529@[2001:0DB8::0007]", "2001:0DB8::0007", 65529),
        ("027000@7lic.", "7lic.", 27000),
        (" \t'\v27000@lic1\f' \x1a\r\n", "lic1", 27000),
        ("27000@" + "a" * 63, "a" * 63, 27000),
        (
            "27000@" + ".".join(["a" * 50] * 4 + ["a" * 49]),
            ".".join(["a" * 50] * 4 + ["a" * 49]),
            27000,
        ),
    ],
)
def test_valid_entry_is_accepted_alone_and_in_triad(text: str, host: str, port: int | None) -> None:
    assert parse_servername(text).endpoints == (Endpoint(host=host, port=port),)
    assert parse_servername(f"{text.strip(TRIMMED_CHARS)},1@other1,1@other2").primary == Endpoint(
        host=host, port=port
    )


@pytest.mark.parametrize(
    "text, position",
    [
        ("0@lic1", 0),
        ("00@lic1", 0),
        ("65536@lic1", 0),
        ("27000@a,27000@b,99999@c", 16),
        ("1" * 500 + "@lic1", 0),
        ("27000@" + "a" * 64, 69),
        ("27000@" + ".".join(["a" * 50] * 5), 259),
        ("27000@lic1..corp", 11),
        ("27000@256.0.0.1", 6),
        ("27000@10.0.0", 6),
        ("27000@10.0.0.07", 6),
        ("27000", 0),
        ("27000@lic/1", 9),
        ("27000@lic1,27000@li c2,27000@lic3", 19),
        ("27000@[::1", 6),
        ("27000@[::1%1]", 10),
        ("27000@[:::1]", 7),
        ("[1:2:3:4::5:6:7:8]", 1),
        ("[1:2:3:4:5:6:7]", 1),
        ("[1:2:3:4:5:6:7:8:9]", 1),
        ("[1::2::3]", 1),
        ("[:1]", 1),
        ("[:]", 1),
        ("27000@[::1],27000@[::2],27000@[1:2:3:4::5:6:7:8]", 31),
        ("lic1.DAT", 0),
        ("٣@lic1", 0),
        ("x" * 5000, 253),
        ("27000@lic1," * 500, 5499),
    ],
)
def test_invalid_port_or_host_is_rejected_with_position(text: str, position: int) -> None:
    error = parse_error(text)
    # An overlong value is rejected at the length limit.
    assert error.position == min(position, 1000)
    assert error.value == text


@pytest.mark.parametrize(
    "text, suggestion",
    [
        ("27000@a;27000@b;27000@c", "27000@a,27000@b,27000@c"),
        ("27000@a,27000@b;27000@c", "27000@a,27000@b,27000@c"),
        ("27000@a;", "27000@a"),
        ("27000@a;27000@b", None),
        ("27000@a ; 27000@b", None),
        ("27000@a ; old server", "27000@a"),
        ("27000@a ;old", "27000@a"),
        ("27000@a,27000@b,27000@c; old server", "27000@a,27000@b,27000@c"),
        ("27000@a,27000@b,27000@c;old", "27000@a,27000@b,27000@c"),
        ("27000@a,27000@b,27000@c;27000@d", None),
        ("a,b,c;d", None),
        ("27000@a;27000@b;27000@c;27000@d", None),
        (";", None),
        ("license.lic;27000@b", None),
        ("lic1:27000;lic2:27000;lic3:27000", "27000@lic1,27000@lic2,27000@lic3"),
    ],
)
def test_semicolon_is_rejected_with_reason_and_suggestion(
    text: str, suggestion: str | None
) -> None:
    """A semicolon is never converted silently. A correction is suggested only if it is obvious."""
    error = parse_error(text)
    assert error.position == text.index(";")
    assert "independent servers" in str(error)
    assert error.suggestion == suggestion
    assert suggestion is None or suggestion in str(error)


@pytest.mark.parametrize(
    "text, expected_message, position, suggestion",
    [
        ("27000 @lic1, 27000 @lic2, 27000 @lic3", "space next to '@'", 5, TRIAD),
        ("@lic1 @lic2 @lic3", "a space does not separate servers", 5, "@lic1,@lic2,@lic3"),
        ("lic1:lic2:lic3", "':' does not separate servers", 4, "@lic1,@lic2,@lic3"),
        ("a:b:c", "':' does not separate servers", 1, "@a,@b,@c"),
        ("dead:beef:cafe", "':' does not separate servers", 4, "@dead,@beef,@cafe"),
        (
            "10.0.0.1:10.0.0.2:10.0.0.3",
            "':' does not separate servers",
            8,
            "@10.0.0.1,@10.0.0.2,@10.0.0.3",
        ),
        ("lic1:lic2:lic1", "':' does not separate servers", 4, None),
        ("27000@lic1:27000", "':' between host and port", 10, "27000@lic1"),
        ("27000@lic1:27001", "':' between host and port", 10, None),
        ("27000@li\x1ac1", r"'\x1a' is not allowed in a host name", 8, None),
        ("a:b:c:d", "IPv6 address without brackets", 0, None),
        ("a::c", "IPv6 address without brackets", 0, "@[a::c]"),
        ("host:27000:x", "':' between host and port", 4, None),
        ("[2001:db8::7]:27000", "':' between host and port", 13, "27000@[2001:db8::7]"),
        ("@[2001:db8::7]:27000", "':' between host and port", 14, "27000@[2001:db8::7]"),
        ("27000@lic1+27000@lic2+27000@lic3", "'+' does not separate servers", 10, TRIAD),
        ("27000@lic1 / 27000@lic2 / 27000@lic3", "'/' does not separate servers", 11, TRIAD),
        ("27000 lic1,27000 lic2,27000\tlic3", "space between port and host", 5, TRIAD),
        ("lic1 27000", "space between host and port", 4, "27000@lic1"),
        ("=27000@lic1", "'=' is not part of the value", 0, "27000@lic1"),
        (
            "LM_LICENSE_FILE=27000@lic1",
            "'LM_LICENSE_FILE=' is not part of the value",
            0,
            "27000@lic1",
        ),
        ("SERVER lic1 ANY 27000", "this is a SERVER line from a license file", 0, "27000@lic1"),
        ("27000@{{ host }}", "{{ host }} is a placeholder", 6, None),
    ],
)
def test_wrong_separator_or_notation_gets_specific_error(
    text: str, expected_message: str, position: int, suggestion: str | None
) -> None:
    error = parse_error(text)
    assert expected_message in str(error)
    assert error.position == position
    assert error.suggestion == suggestion


def test_mixed_commas_and_semicolons_get_specific_error() -> None:
    assert "mixed" in str(parse_error("27000@a,27000@b;27000@c"))
    assert "mixed" not in str(parse_error("27000@a;27000@b;27000@c"))


def test_leading_or_doubled_semicolon_is_not_counted_as_separator() -> None:
    """The error must not advise keeping just one of the servers in these cases."""
    assert "before the first server" in str(parse_error("; 27000@a"))
    assert "keep one" not in str(parse_error("27000@a;;27000@b;27000@c"))


def test_semicolon_before_comment_gets_inline_comment_error() -> None:
    assert "inline comments" in str(parse_error("27000@a ; old server"))
    assert "inline comments" in str(parse_error("27000@a,27000@b,27000@c; old server"))
    assert "comment" not in str(parse_error("27000@a;27000@b"))


@pytest.mark.parametrize(
    "text",
    [
        f" \t{TRIAD}\x1a",
        f'"{TRIAD}"',
        f"'{TRIAD}'",
        f' " {TRIAD} " ',
        TRIAD.replace(",", " ,\t"),
        f"{TRIAD}\r\n",
    ],
)
def test_whitespace_and_surrounding_quotes_are_trimmed(text: str) -> None:
    assert str(parse_servername(text)) == TRIAD


@pytest.mark.parametrize(
    "text, position",
    [
        ("27000@a,27000@A,27000@c", 8),
        ("27000@a,27000@b,@a", 16),
        ("a,b,27000@a", 4),
        ("a,a,a", 2),
        ("27000@[::1],27000@b,27000@[0::1]", 20),
        ("27000@a,27000@a.,27000@c", 8),
        ("27000@a,27001@b,27000@A.", 16),
        ("27000@[::1],27001@[::1],27001@[0::0001]", 24),
        ("27000@a,027000@a,27000@c", 8),
    ],
)
def test_duplicate_server_is_rejected_at_second_occurrence(text: str, position: int) -> None:
    """Entries on one host are duplicates if their ports are equal, or if either has no port."""
    error = parse_error(text)
    assert "twice" in str(error)
    assert error.position == position


def test_license_file_name_is_rejected_as_host() -> None:
    # 0x1A is Ctrl-Z, the DOS end-of-file marker.
    for text in ("license.lic", "license.lic\x1a", "license.lic , lic2, lic3"):
        assert "is a license file" in str(parse_error(text))


def test_same_host_with_different_ports_is_accepted() -> None:
    for text in ("27000@127.0.0.1,27001@127.0.0.1,27002@127.0.0.1", "27000@a,27000@b,27001@a"):
        assert str(parse_servername(text)) == text


def test_error_has_path_line_and_column_of_invalid_character() -> None:
    with pytest.raises(ServerNameError) as exc_info:
        parse_servername("27000@lic1;27000@lic2", path="palclient.ini", line=3, column=12)
    error = exc_info.value
    assert error.path == "palclient.ini"
    assert error.line == 3
    assert error.column == 22
    assert error.position == 10
    assert str(error).startswith("palclient.ini, line 3, column 22: ")


@pytest.mark.parametrize(
    "prefix, caret_indent", [("lic", "   "), ("l\tic", " \t  "), ("甲乙", "    "), ("e\u0301", " ")]
)
def test_caret_aligns_after_tabs_wide_characters_and_accents(
    prefix: str, caret_indent: str
) -> None:
    lines = parse_error(f"{prefix};27000@b").message.split("\n")
    assert lines[1] == f"    {prefix};27000@b"
    assert lines[2] == f"    {caret_indent}^"


def test_error_message_escapes_control_characters() -> None:
    """The value may come from a file that anyone can write."""
    for text in ("27000@a\x1b[2J", "\x1b]0;x\x07", "27000@a\x9b31m;", "27000@a\u202eb"):
        assert all(char.isprintable() or char in "\n\t" for char in str(parse_error(text)))


@pytest.mark.long
def test_huge_value_is_truncated_in_error_message() -> None:
    for text in (
        "27000@" + "a" * 1_000_000,
        ";" * 1_000_000,
        " @" * 500_000,
        "[" * 1_000_000,
        "a." * 500_000 + "\x00",
    ):
        assert max(map(len, parse_error(text).message.split("\n"))) < 130


def test_result_records_its_source() -> None:
    assert parse_servername("a", source="PALCLIENT_SERVERNAME").source == "PALCLIENT_SERVERNAME"
    assert parse_servername("a", path="x.ini", line=3, column=12).source == "x.ini, line 3"
    assert parse_servername("a", path="x.ini").source == "x.ini"
    assert parse_servername("a").source is None


def test_error_survives_pickling() -> None:
    error = parse_error("27000@a;27000@b;27000@c")
    assert isinstance(error, ValueError)
    assert isinstance(error, PalError)
    assert isinstance(error, ConfigError)

    copy = pickle.loads(pickle.dumps(error))  # noqa: S301 - our own bytes
    assert str(copy) == str(error)
    assert copy.position == error.position
    assert copy.suggestion == error.suggestion


@pytest.mark.parametrize(
    "pasted, suggestion",
    [
        ("27000@srv.test<mailto:27000@srv.test>", "27000@srv.test"),
        ("1@a <mailto:1@a>, 1@b [mailto:1@b], 1@c<mailto:1@c>", "1@a,1@b,1@c"),
        ("MAILTO:27000@srv.test", "27000@srv.test"),
        ("<mailto:27000@srv.test>", "27000@srv.test"),
        ("http://srv:27000/console/login?next=/a", "27000@srv"),
        ("\u202a27000@srv\u202c", "27000@srv"),
        ("\u200e\u206627000@srv\u2069\u200b", "27000@srv"),
    ],
)
def test_value_pasted_from_email_or_browser_gets_suggestion(pasted, suggestion):
    with pytest.raises(ServerNameError) as exc_info:
        parse_servername(pasted)
    assert exc_info.value.suggestion == suggestion


@pytest.mark.parametrize("text", ["'", "'lic1\"", "\"lic1'", "'lic1"])
def test_unmatched_quote_is_rejected(text: str) -> None:
    assert "quote" in parse_error(text).message


def test_empty_quotes_are_reported_as_empty_value() -> None:
    assert "empty" in parse_error('""').message


def test_error_position_counts_leading_whitespace_and_quote() -> None:
    text = "  'lic|1'"
    assert parse_error(text).position == text.index("|")


def test_longest_possible_triad_is_accepted() -> None:
    # Each host name has 253 characters, the most that DNS allows.
    domain = ".".join(["x" * 62] * 4)
    text = f"27000@a.{domain},27000@b.{domain},27000@c.{domain}"
    assert str(parse_servername(text)) == text


def test_overlong_value_is_rejected_without_suggestion() -> None:
    assert parse_error("lic1,lic2," + " " * 2000 + "lic3").suggestion is None


@pytest.mark.parametrize(
    "port_prefix, host, is_redacted",
    [("27000@", "lic7srv2eu9west4rack8bay3", False), ("", "q8zr3kx7vb2nm9tc4wd6hy1js", True)],
)
def test_key_like_host_is_redacted_unless_parsed_with_port(
    port_prefix: str, host: str, *, is_redacted: bool
) -> None:
    """A random word without a port may be an access key that was pasted into SERVERNAME."""
    parse_servername(port_prefix + host)
    assert hide_secrets(host) == ("***" if is_redacted else host)
