"""Repair of licenses and license requests that email clients or editors have mangled."""

import io
import quopri
import textwrap
import zipfile
from unicodedata import normalize
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from palclient import (
    ConfigError,
    LicenseFileError,
    LocalLicenseRefused,
    install_license,
    read_license_file,
)
from palclient.client.sources.local.license import open_license
from palclient.issuing import Feature, PublisherKey, Server, issue_license, sign_template
from palclient.licenses.file import line_restorer
from palclient.licenses.file.format_detection import FORMAT_MESSAGES
from palclient.licenses.file.repair import find_repair_limit_warning
from palclient.licenses.file.signing import SignatureStatus, check_signature
from palclient.text import diagnostics
from palclient.translation.user_messages import FILE_HINTS
from tests.support.mailed_licenses import (
    NEW_LICENSE,
    NEW_SIGNATURES,
    check_install,
    check_repair,
    installed_license,
    mailed_license,
)

KEY = PublisherKey.generate()
SERVER = Server(name="licenses.example.org", hostid="0A0027000001", port=27000, key="5e" * 32)
LICENSEE = "Northern Tool and Die Works, Feature Team, second floor of the old mill by the river"


def make_license(licensee=LICENSEE, *, floating=True):
    """Return a signed license for the features CAM and FEA, either floating or node-locked."""
    seats = 5 if floating else None
    target = {"servers": [SERVER]} if floating else {"hostid": "0A0027000001"}
    features = [Feature(name, seats=seats, vendor_string=licensee) for name in ("CAM", "FEA")]
    return issue_license(KEY, vendor="acme", features=features, **target)


def word_wrap(text, width):
    """Wrap long lines at spaces, as an email client does."""
    lines = (part for line in text.splitlines() for part in textwrap.wrap(line, width))
    return "\r\n".join(lines)


def hard_wrap(text, width):
    """Break each line every ``width`` characters, even inside a word."""
    lines = text.splitlines()
    return "\n".join(
        line[offset : offset + width] for line in lines for offset in range(0, len(line), width)
    )


EMAIL_INTRO = 'Hello,\n\nServer details follow.\nHere\u2019s the file for your 27" iMac:\n\n'
PROSE_PREFIX = "Here is your license: "
EMAIL_CORRUPTIONS = {
    "prefix": lambda text: (PROSE_PREFIX + text).encode(),
    "prefix with keywords": lambda text: f"Server and FEATURE data:{text}".encode(),
    "prefix on each line": lambda text: text.replace("FEATURE", f"{PROSE_PREFIX}FEATURE").encode(),
    "prefix in a wrapped email": lambda text: word_wrap(
        f"Copy it to your SERVER as before.\nThe FEATURE is new.\n{PROSE_PREFIX}{text}", 72
    ).encode(),
    "UTF-16": lambda text: text.encode("utf-16"),
    "UTF-16 without a BOM": lambda text: text.encode("utf-16-be"),
    "indent": lambda text: text.replace("    ", "\xa0\xa0\xa0 ").encode(),
    "indent in a code page": lambda text: text.replace("    ", "\xa0" * 4).encode("cp1252"),
    "all spaces no-break": lambda text: text.replace(" ", "\xa0").encode(),
    "double spacing": lambda text: text.replace("\n", "\r\n\r\n").encode(),
    "curly quotes": lambda text: text.replace('="', "=\u201c").replace('"', "\u201d").encode(),
    "email body": lambda text: f"{EMAIL_INTRO}{text}\nWe\u2019re glad to help.\n".encode(),
    "spaces for line ends": lambda text: text.replace("\n", " ").encode(),
    "no-break spaces for line ends": lambda text: text.replace("\n", "\xa0").encode(),
    "single spaces": lambda text: " ".join(f"# For Ann\n{text}".split()).encode(),
    "email on one line": lambda text: " ".join(
        f"{EMAIL_INTRO}Copy it to your SERVER as before.\n{text}\nThe shop".split()
    ).encode(),
    "all at once": lambda text: (EMAIL_INTRO + word_wrap(text, 72).replace("  ", "\xa0 ")).encode(
        "utf-16"
    ),
}


def assert_repaired(content, original):
    """Assert that mangled ``content`` parses like ``original``, with valid signatures."""
    license_file = read_license_file(content)
    expected = read_license_file(original.encode())
    assert license_file.errors == ()
    assert [line.attributes for line in license_file.features] == [
        line.attributes for line in expected.features
    ]
    assert {check_signature(license_file, line) for line in license_file.features} == {
        SignatureStatus.VALID
    }
    # The repaired text needs no further repair.
    reparsed = read_license_file(license_file.text.encode())
    assert reparsed.text == license_file.text
    assert reparsed.features == license_file.features


@pytest.mark.parametrize("floating", [True, False])
@pytest.mark.parametrize("corruption", EMAIL_CORRUPTIONS)
def test_license_mangled_by_email_is_repaired(corruption, floating):
    text = make_license(floating=floating)
    assert_repaired(EMAIL_CORRUPTIONS[corruption](text), text)


@pytest.mark.long
@pytest.mark.parametrize("wrap_lines", [word_wrap, hard_wrap])
def test_wrapped_lines_are_rejoined_at_any_width(wrap_lines):
    text = make_license()
    for width in range(56, 102):
        assert_repaired(wrap_lines(text, width).encode(), text)


@pytest.mark.parametrize(
    "licensee, encoding",
    [
        ("C\u0153ur \u2013 5 \u20ac", "cp1252"),
        ("\u0141\xf3d\u017a", "cp1250"),
        ("\u0417\u0430\u0432\u043e\u0434", "cp1251"),
        ("\u30bd\u30d5\u30c8\u8868", "cp932"),
        ("M\xfcller", "cp850"),
    ],
)
def test_legacy_code_page_is_detected_by_verifying_signature(licensee, encoding):
    text = make_license(licensee)
    assert_repaired(text.encode(encoding), text)
    assert_repaired(word_wrap(text, 64).encode(encoding), text)


@pytest.mark.parametrize("floating", [True, False])
@pytest.mark.parametrize("signed_form, received_form", [("NFC", "NFD"), ("NFD", "NFC")])
def test_unicode_normalization_is_undone_only_if_signature_verifies(
    signed_form, received_form, floating
):
    """A license may arrive in another Unicode normal form, which breaks its signature.

    The reader restores the signed form, but leaves a license with edited text unchanged.
    """
    text = make_license(
        normalize(signed_form, "Soci\xe9t\xe9 M\xfcller, \uc11c\uc6b8"), floating=floating
    )
    mailed = normalize(received_form, text)
    assert_repaired(mailed.encode(), text)
    assert_repaired(word_wrap(mailed, 64).encode("utf-16"), text)

    tampered = mailed.replace("Soci", "Suci")
    assert read_license_file(tampered.encode()).text == tampered


def test_joined_lines_are_not_split_if_signature_is_invalid():
    tampered = make_license().replace("1.0", "2.0").replace("\n", " ")
    assert read_license_file(tampered.encode()).text == tampered


def test_joined_lines_are_not_split_at_keyword_in_name_or_value():
    value = "FEATURE x acme 1.0 VENDOR y # z"
    features = [Feature(name, vendor_string=value) for name in ("SERVER", "VENDOR", "FEATURE")]
    text = issue_license(KEY, vendor="acme", features=features, hostid="0A0027000001")
    assert_repaired(text.replace("\n", " ").encode(), text)
    assert_repaired(text.replace("\n", "").encode(), text)


def test_commented_out_feature_stays_disabled_after_line_repair():
    """The license has the features CAM and FEA. CAM is commented out, then all lines are joined."""
    license_file = read_license_file(
        f"# {make_license(floating=False)}".replace("\n", " ").encode()
    )
    assert [line.name for line in license_file.features] == ["FEA"]


def test_line_repair_does_not_invalidate_intact_license():
    """Recovering the joined license's SERVER line would break the intact license's signatures."""
    license_file = read_license_file(
        (make_license(floating=False) + make_license().replace("\n", " ")).encode()
    )
    assert [check_signature(license_file, line) for line in license_file.features] == [
        SignatureStatus.VALID
    ] * 2


def test_exceeding_repair_limit_is_reported_on_install_and_open(monkeypatch, tmp_path):
    """A license with too many wrapped lines is repaired in part, and the user is told why."""
    # Lower the limits, so that nine lines exceed the repair budget and the list of diagnostics.
    monkeypatch.setattr(line_restorer, "MAX_GUESSED_CHARACTERS", 3000)
    monkeypatch.setattr(diagnostics, "MAX_DIAGNOSTICS", 2)
    lines = [
        f'FEATURE F{number} a 1 permanent 0 HOSTID=ANY NOTICE="{LICENSEE}"' for number in range(9)
    ]
    mailed = word_wrap(sign_template("\n".join(lines), KEY, name="")[0], 60)
    # The lines repaired before the limit was reached are installed.
    with pytest.warns(RuntimeWarning, match="damaged at line .* too many places to repair"):
        install_license(mailed, license_file=tmp_path / "a", publisher_keys=[KEY.public])
    assert read_license_file(tmp_path / "a").features[0].name == "F0"

    # The last feature is beyond the limit. The message quotes the unpatched default.
    (tmp_path / "b").write_text(mailed)
    with pytest.raises(LocalLicenseRefused, match="limit of 2,000,000") as raised:
        open_license(str(tmp_path / "b"), "F8", "1", (bytes.fromhex(KEY.public),))
    assert "too many places to repair" in raised.value.user_message


def test_repair_preserves_line_numbers():
    mailed = word_wrap(make_license(), 60)
    line_numbers = [
        number for number, line in enumerate(mailed.splitlines(), 1) if line.startswith("FEATURE")
    ]
    assert [line.line for line in read_license_file(mailed.encode()).features] == line_numbers


def test_wrapping_and_encoding_are_not_repaired_if_signature_is_invalid():
    tampered = word_wrap(make_license("C\u0153ur").replace(" 5 ", " 6 "), 60).encode("cp1252")
    assert read_license_file(tampered).text == tampered.decode("latin-1")


@pytest.mark.parametrize("floating", [True, False])
def test_prose_prefix_is_stripped_only_if_signature_verifies(floating):
    text = make_license(floating=floating)
    license_file = read_license_file(f"\n{PROSE_PREFIX}{text}".encode())
    assert license_file.text == f"\n{text}"
    assert [(problem.line, problem.message) for problem in license_file.problems] == [
        (2, "The text before the license is ignored.")
    ]

    tampered = PROSE_PREFIX + text.replace("1.0", "2.0")
    assert PROSE_PREFIX in read_license_file(tampered.encode()).text


def test_prose_prefix_is_not_stripped_from_file_without_errors():
    """The prefix disables the first feature, CAM. The file is valid, so it stays so."""
    license_file = read_license_file(f"Cancelled: {make_license(floating=False)}".encode())
    assert [line.name for line in license_file.features] == ["FEA"]
    assert license_file.errors == ()


@pytest.mark.parametrize("prefix", ["# ", " ; ", "// old ", "rem ", "> ", "VENDOR acme ", "SN=1 "])
def test_comment_marker_or_license_syntax_is_not_stripped_as_prose(prefix):
    """The broken second line triggers a repair, which must not enable the prefixed FEATURE line."""
    line = ANY_HOST_LICENSE.replace("\\\n", "")
    assert read_license_file(f"{prefix}{line}\nFEATURE broken".encode()).features == ()


def test_validly_signed_curly_quotes_and_mojibake_are_not_repaired():
    text = make_license("A\u201cB\u201d \xc3\xa9")
    license_file = read_license_file(text.encode())
    assert license_file.text == text
    assert license_file.problems == ()


@pytest.mark.parametrize("line", ["SERVR lic2 ANY", "Server lic2 0A00Z", "INCREMENT CAM acme"])
def test_invalid_line_in_unsigned_license_is_not_ignored_as_prose(line):
    text = f"{line}\n\nFEATURE CAM acme 1.0 permanent uncounted HOSTID=ANY\n"
    assert read_license_file(text.encode()).errors[0].line == 1


def test_mixed_encodings_are_reported_as_error():
    license_file = read_license_file(
        make_license().encode("utf-16") + make_license().replace("\n", "\r\n").encode()
    )
    assert any("mixes encodings" in error.message for error in license_file.errors)


FORMAT_CONVERTERS = {
    "RTF": lambda text: "{\\rtf1\\ansi\n" + text.replace("\\", "\\\\").replace("\n", "\\par\n"),
    "HTML": lambda text: "<html><body>\n" + text.replace("\n", "<br>\n"),
    "is a quoted": lambda text: textwrap.indent(text, "> "),
    "quoted-printable": lambda text: quopri.encodestring(text.encode()).decode(),
    "PDF": lambda _: "%PDF-1.7\n1 0 obj\n",
}


@pytest.mark.parametrize("floating", [True, False])
@pytest.mark.parametrize("format_name", FORMAT_CONVERTERS)
def test_error_names_unsupported_file_format(format_name, floating):
    (problem,) = read_license_file(
        FORMAT_CONVERTERS[format_name](make_license(floating=floating)).encode()
    ).problems
    assert problem.severity == "error"
    assert format_name in problem.message


def test_license_inside_html_pre_element_is_read():
    text = make_license()
    assert_repaired(f"<html><pre>\n{text}\n</pre></html>".encode(), text)


@pytest.mark.parametrize("member, format_name", [("word/document.xml", "Word"), ("a.lic", "ZIP")])
def test_error_identifies_word_document_or_zip_archive(member, format_name):
    with zipfile.ZipFile(content := io.BytesIO(), "w") as archive:
        archive.writestr(member, make_license())
    with pytest.raises(LicenseFileError, match=format_name):
        read_license_file(content.getvalue())


REQUEST = SERVER.as_request().decode()
CURLY_QUOTED_REQUEST = REQUEST.replace(' "', " \u201c").replace('"', "\u201d")


@pytest.mark.parametrize(
    "content",
    [
        f"Dear {{name}},\n\n{REQUEST}\nRegards".encode(),
        CURLY_QUOTED_REQUEST.encode(),
        CURLY_QUOTED_REQUEST.replace("  ", "\xa0 ").encode("cp1252"),
        hard_wrap(REQUEST, 50).encode("utf-16"),
        f"{REQUEST}\nYou wrote:\n{textwrap.indent(REQUEST, '> ')}".encode(),
    ],
    ids=["email body", "Word", "code page", "wrapped", "quoted again"],
)
def test_license_request_mangled_by_email_is_parsed(content):
    assert Server.from_request(content) == SERVER


def test_two_different_requests_in_one_file_are_rejected():
    with pytest.raises(ConfigError, match="several requests"):
        Server.from_request((REQUEST + REQUEST.replace("0A00", "0B00")).encode())


def test_truncated_request_is_reported_as_truncated():
    with pytest.raises(ConfigError, match="truncated"):
        Server.from_request(REQUEST[:70].encode())


def test_rtf_request_error_names_format():
    with pytest.raises(ConfigError, match="RTF"):
        Server.from_request(FORMAT_CONVERTERS["RTF"](REQUEST).encode())


ANY_HOST_LICENSE = sign_template(
    f'FEATURE CAM acme 1.0 permanent uncounted HOSTID=ANY VENDOR_STRING="{LICENSEE}"', KEY, name=""
)[0]


def open_cam_license(path):
    """Open the node-locked license for the feature CAM, trusting the test's publisher key."""
    return open_license(str(path), "CAM", "1.0", (bytes.fromhex(KEY.public),))


@pytest.mark.parametrize("corruption", EMAIL_CORRUPTIONS)
def test_mangled_license_works_whether_installed_or_copied(corruption, tmp_path):
    text = ANY_HOST_LICENSE
    install_license(
        EMAIL_CORRUPTIONS[corruption](text),
        license_file=tmp_path / "a",
        publisher_keys=[KEY.public],
    )
    (tmp_path / "b").write_bytes(EMAIL_CORRUPTIONS[corruption](text))
    assert [open_cam_license(tmp_path / name).licensee for name in "ab"] == [LICENSEE, LICENSEE]


@pytest.mark.parametrize("format_name", ["RTF", "HTML", "is a quoted", "PDF"])
def test_user_message_names_unsupported_file_format(format_name, tmp_path):
    (tmp_path / "a").write_text(FORMAT_CONVERTERS[format_name](ANY_HOST_LICENSE))
    with pytest.raises(LocalLicenseRefused, match=format_name) as raised:
        open_cam_license(tmp_path / "a")
    assert raised.value.cause == "unreadable"
    assert format_name in raised.value.user_message


def test_every_detected_file_format_has_user_hint():
    assert set(FORMAT_MESSAGES) <= set(FILE_HINTS), "Add the new format to FILE_HINTS."


def test_missing_file_error_mentions_copy_with_txt_extension(tmp_path):
    """Notepad appends .txt when saving, and Windows hides the extension."""
    (tmp_path / "a.lic.txt").write_text(ANY_HOST_LICENSE)
    with pytest.raises(LocalLicenseRefused, match=r"a\.lic\.txt is not read") as raised:
        open_cam_license(tmp_path / "a.lic")
    assert raised.value.cause == "missing"
    assert ".txt" in raised.value.user_message
    for read_file in (read_license_file, Server.from_request):
        with pytest.raises(ConfigError, match=r"Found .*a\.lic\.txt"):
            read_file(tmp_path / "a.lic")


FUZZ_INPUTS = st.binary(min_size=3, max_size=40)
fewer_examples = settings(max_examples=max(10, settings().max_examples // 8))
FEATURE_LINE = "FEATURE a acme 1.0 permanent uncounted HOSTID=ANY"
SIGN = f" SIGN=ed25519:{'a' * 64}:{'b' * 128}\n"


@fewer_examples
@given(FUZZ_INPUTS)
@pytest.mark.long
def test_repair_of_random_corruption_takes_bounded_work(fuzz_input):
    """The fuzz target corrupts a signed license, reads it, and limits the function calls."""
    mailed_license(fuzz_input)


@fewer_examples
@given(FUZZ_INPUTS)
@pytest.mark.long
def test_install_of_corrupted_license_preserves_existing_licenses(fuzz_input):
    """The fuzz target asserts this, and that the installation stays within a budget of calls."""
    installed_license(fuzz_input)


@fewer_examples
@given(st.integers(0, 150), st.integers(0, 280))
@pytest.mark.long
def test_truncated_license_is_either_fully_installed_or_reported(cut_from_start, cut_from_end):
    added_signatures, is_reported = check_install(
        NEW_LICENSE[cut_from_start : len(NEW_LICENSE) - cut_from_end].encode()
    )
    is_complete = added_signatures == NEW_SIGNATURES
    assert is_complete != is_reported


WORST_CASE_TEXTS = {
    "short words": "FEATURE a\n" + "\xe9 b\n" * 250 + SIGN,
    "short words in a valid line": f"{FEATURE_LINE}\n" + "\xe9 b\n" * 250 + SIGN,
    "dates": f"{FEATURE_LINE}\n" + "START=\xe9\n" * 100 + SIGN,
    "host IDs": f'{FEATURE_LINE} HOSTID="\n' + "\xe9 b\n" * 100 + f'"{SIGN}',
    "many lines": "".join(f"{FEATURE_LINE} N={n}\n" + "\xe9=b\n" * 9 + SIGN for n in range(5)),
    "each step of the repair": f"Server data\u2019\n\nHere: {FEATURE_LINE}\n"
    + "\xe9=b\n" * 9
    + SIGN * 2,
}


@pytest.mark.parametrize("name", WORST_CASE_TEXTS)
@pytest.mark.long
def test_worst_case_text_is_rejected_with_bounded_work(name):
    """Each text has very many candidate repairs. Both checks limit the function calls."""
    check_repair(WORST_CASE_TEXTS[name].encode())
    added_signatures, is_reported = check_install(WORST_CASE_TEXTS[name].encode())
    assert added_signatures == set()
    assert is_reported


@pytest.mark.long
def test_repair_of_heavily_wrapped_line_stops_at_default_limit():
    """Each guess at the original line costs a signature check, so the guesses must be limited."""
    with patch.object(
        line_restorer, "has_validly_signed_line", wraps=line_restorer.has_validly_signed_line
    ) as signature_check:
        license_file = read_license_file(WORST_CASE_TEXTS["short words"].encode())
    assert 0 < signature_check.call_count < 50
    assert find_repair_limit_warning(license_file).line == 1
