"""Licenses and requests after their way through mail programs and editors."""

import io
import quopri
import textwrap
import zipfile
from unicodedata import normalize

import pytest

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
from palclient.licenses.file.signing import SignatureStatus, check_signature
from palclient.text import diagnostics
from palclient.translation.user_messages import FILE_HINTS

KEY = PublisherKey.generate()
SERVER = Server(name="licenses.example.org", hostid="0A0027000001", port=27000, key="5e" * 32)
OWNER = "Northern Tool and Die Works, Feature Team, second floor of the old mill by the river"


def issue(owner=OWNER, *, served=True):
    seats, where = (5, {"servers": [SERVER]}) if served else (None, {"hostid": "0A0027000001"})
    features = [Feature(name, seats=seats, vendor_string=owner) for name in ("CAM", "FEA")]
    return issue_license(KEY, vendor="acme", features=features, **where)


def wrap(text, width):
    lines = (part for line in text.splitlines() for part in textwrap.wrap(line, width))
    return "\r\n".join(lines)


def cut(text, width):
    lines = text.splitlines()
    return "\n".join(line[at : at + width] for line in lines for at in range(0, len(line), width))


LETTER = 'Hello,\n\nServer details follow.\nHere\u2019s the file for your 27" iMac:\n\n'
LEAD_IN = "Here is your license: "
MISHAPS = {
    "lead-in": lambda text: (LEAD_IN + text).encode(),
    "lead-in with keywords": lambda text: f"Server and FEATURE data:{text}".encode(),
    "lead-in on each line": lambda text: text.replace("FEATURE", f"{LEAD_IN}FEATURE").encode(),
    "lead-in in a wrapped letter": lambda text: wrap(
        f"Copy it to your SERVER as before.\nThe FEATURE is new.\n{LEAD_IN}{text}", 72
    ).encode(),
    "UTF-16": lambda text: text.encode("utf-16"),
    "UTF-16 without a BOM": lambda text: text.encode("utf-16-be"),
    "indent": lambda text: text.replace("    ", "\xa0\xa0\xa0 ").encode(),
    "indent in a code page": lambda text: text.replace("    ", "\xa0" * 4).encode("cp1252"),
    "all blanks": lambda text: text.replace(" ", "\xa0").encode(),
    "double spacing": lambda text: text.replace("\n", "\r\n\r\n").encode(),
    "curly quotes": lambda text: text.replace('="', "=\u201c").replace('"', "\u201d").encode(),
    "letter": lambda text: f"{LETTER}{text}\nWe\u2019re glad to help.\n".encode(),
    "blanks for line ends": lambda text: text.replace("\n", " ").encode(),
    "no-break spaces for line ends": lambda text: text.replace("\n", "\xa0").encode(),
    "single blanks": lambda text: " ".join(f"# For Ann\n{text}".split()).encode(),
    "a letter on one line": lambda text: " ".join(
        f"{LETTER}Copy it to your SERVER as before.\n{text}\nThe shop".split()
    ).encode(),
    "all at once": lambda text: (LETTER + wrap(text, 72).replace("  ", "\xa0 ")).encode("utf-16"),
}


def assert_restored(raw, original):
    read, meant = read_license_file(raw), read_license_file(original.encode())
    assert read.errors == ()
    assert [each.attributes for each in read.features] == [e.attributes for e in meant.features]
    assert {check_signature(read, line) for line in read.features} == {SignatureStatus.VALID}
    again = read_license_file(read.text.encode())
    assert again.text == read.text
    assert again.features == read.features


@pytest.mark.parametrize("served", [True, False])
@pytest.mark.parametrize("mishap", MISHAPS)
def test_a_mailed_license_is_restored(mishap, served):
    text = issue(served=served)
    assert_restored(MISHAPS[mishap](text), text)


@pytest.mark.parametrize("fold", [wrap, cut])
def test_lines_are_joined_at_each_width(fold):
    text = issue()
    for width in range(56, 102):
        assert_restored(fold(text, width).encode(), text)


@pytest.mark.parametrize(
    "owner, codec",
    [
        ("C\u0153ur \u2013 5 \u20ac", "cp1252"),
        ("\u0141\xf3d\u017a", "cp1250"),
        ("\u0417\u0430\u0432\u043e\u0434", "cp1251"),
        ("\u30bd\u30d5\u30c8\u8868", "cp932"),
        ("M\xfcller", "cp850"),
    ],
)
def test_a_code_page_is_found_by_the_signature(owner, codec):
    text = issue(owner)
    assert_restored(text.encode(codec), text)
    assert_restored(wrap(text, 64).encode(codec), text)


@pytest.mark.parametrize("served", [True, False])
@pytest.mark.parametrize("signed, arrived", [("NFC", "NFD"), ("NFD", "NFC")])
def test_accents_in_the_other_unicode_form_are_found_by_the_signature(signed, arrived, served):
    text = issue(normalize(signed, "Soci\xe9t\xe9 M\xfcller, \uc11c\uc6b8"), served=served)
    mailed = normalize(arrived, text)
    assert_restored(mailed.encode(), text)
    assert_restored(wrap(mailed, 64).encode("utf-16"), text)
    changed = mailed.replace("Soci", "Suci")
    assert read_license_file(changed.encode()).text == changed


def test_lines_that_ran_together_stay_so_unless_a_signature_fits():
    changed = issue().replace("1.0", "2.0").replace("\n", " ")
    assert read_license_file(changed.encode()).text == changed


def test_a_keyword_in_a_name_or_a_value_starts_no_line():
    value = "FEATURE x acme 1.0 VENDOR y # z"
    features = [Feature(name, vendor_string=value) for name in ("SERVER", "VENDOR", "FEATURE")]
    text = issue_license(KEY, vendor="acme", features=features, hostid="0A0027000001")
    assert_restored(text.replace("\n", " ").encode(), text)
    assert_restored(text.replace("\n", "").encode(), text)


def test_a_line_that_is_switched_off_stays_off_when_lines_are_separated():
    read = read_license_file(f"# {issue(served=False)}".replace("\n", " ").encode())
    assert [line.name for line in read.features] == ["FEA"]


def test_separating_lines_voids_no_whole_line():
    read = read_license_file((issue(served=False) + issue().replace("\n", " ")).encode())
    assert [check_signature(read, line) for line in read.features] == [SignatureStatus.VALID] * 2


def test_a_long_license_is_told_of_the_limit(monkeypatch, tmp_path):
    monkeypatch.setattr(line_restorer, "MAX_GUESSED_CHARACTERS", 3000)
    monkeypatch.setattr(diagnostics, "MAX_DIAGNOSTICS", 2)
    lines = [f'FEATURE F{n} a 1 permanent 0 HOSTID=ANY NOTICE="{OWNER}"' for n in range(9)]
    mailed = wrap(sign_template("\n".join(lines), KEY, name="")[0], 60)
    with pytest.warns(RuntimeWarning, match="damaged at line .* too many places to repair"):
        install_license(mailed, license_file=tmp_path / "a", publisher_keys=[KEY.public])
    assert read_license_file(tmp_path / "a").features[0].name == "F0"
    (tmp_path / "b").write_text(mailed)
    with pytest.raises(LocalLicenseRefused, match="limit of 2,000,000") as raised:
        open_license(str(tmp_path / "b"), "F8", "1", (bytes.fromhex(KEY.public),))
    assert "too many places to repair" in raised.value.user_message


def test_lines_keep_their_numbers():
    mailed = wrap(issue(), 60)
    starts = [n for n, line in enumerate(mailed.splitlines(), 1) if line.startswith("FEATURE")]
    assert [line.line for line in read_license_file(mailed.encode()).features] == starts


def test_nothing_is_guessed_unless_a_signature_fits():
    changed = wrap(issue("C\u0153ur").replace(" 5 ", " 6 "), 60).encode("cp1252")
    assert read_license_file(changed).text == changed.decode("latin-1")


@pytest.mark.parametrize("served", [True, False])
def test_a_lead_in_is_reported_and_stays_unless_a_signature_fits(served):
    text = issue(served=served)
    read = read_license_file(f"\n{LEAD_IN}{text}".encode())
    assert read.text == f"\n{text}"
    assert [(e.line, e.message) for e in read.problems] == [
        (2, "The text before the license is ignored.")
    ]
    assert LEAD_IN in read_license_file((LEAD_IN + text.replace("1.0", "2.0")).encode()).text


def test_a_lead_in_stays_in_a_file_without_errors():
    """Release 0.3.0 reads only the second line of this file."""
    read = read_license_file(f"Cancelled: {issue(served=False)}".encode())
    assert [line.name for line in read.features] == ["FEA"]
    assert read.errors == ()


@pytest.mark.parametrize("start", ["# ", " ; ", "// old ", "rem ", "> ", "VENDOR acme ", "SN=1 "])
def test_a_comment_or_another_line_is_no_lead_in(start):
    line = FOR_ALL.replace("\\\n", "")
    assert read_license_file(f"{start}{line}\nFEATURE broken".encode()).features == ()


def test_what_was_signed_with_odd_characters_stays():
    text = issue("A\u201cB\u201d \xc3\xa9")
    read = read_license_file(text.encode())
    assert read.text == text
    assert read.problems == ()


@pytest.mark.parametrize("line", ["SERVR lic2 ANY", "Server lic2 0A00Z", "INCREMENT CAM acme"])
def test_a_mistake_beside_an_unsigned_license_is_no_letter(line):
    text = f"{line}\n\nFEATURE CAM acme 1.0 permanent uncounted HOSTID=ANY\n"
    assert read_license_file(text.encode()).errors[0].line == 1


def test_a_part_in_another_encoding_is_an_error():
    read = read_license_file(issue().encode("utf-16") + issue().replace("\n", "\r\n").encode())
    assert any("mixes encodings" in error.message for error in read.errors)


FORMATS = {
    "RTF": lambda text: "{\\rtf1\\ansi\n" + text.replace("\\", "\\\\").replace("\n", "\\par\n"),
    "HTML": lambda text: "<html><body>\n" + text.replace("\n", "<br>\n"),
    "is a quoted": lambda text: textwrap.indent(text, "> "),
    "quoted-printable": lambda text: quopri.encodestring(text.encode()).decode(),
    "PDF": lambda _: "%PDF-1.7\n1 0 obj\n",
}


@pytest.mark.parametrize("served", [True, False])
@pytest.mark.parametrize("name", FORMATS)
def test_another_format_is_named(name, served):
    (problem,) = read_license_file(FORMATS[name](issue(served=served)).encode()).problems
    assert problem.severity == "error"
    assert name in problem.message


def test_a_web_page_whose_lines_are_intact_is_read():
    text = issue()
    assert_restored(f"<html><pre>\n{text}\n</pre></html>".encode(), text)


@pytest.mark.parametrize("member, name", [("word/document.xml", "Word"), ("a.lic", "ZIP")])
def test_an_archive_is_named(member, name):
    with zipfile.ZipFile(content := io.BytesIO(), "w") as archive:
        archive.writestr(member, issue())
    with pytest.raises(LicenseFileError, match=name):
        read_license_file(content.getvalue())


REQUEST = SERVER.as_request().decode()
CURLY = REQUEST.replace(' "', " \u201c").replace('"', "\u201d")


@pytest.mark.parametrize(
    "raw",
    [
        f"Dear {{name}},\n\n{REQUEST}\nRegards".encode(),
        CURLY.encode(),
        CURLY.replace("  ", "\xa0 ").encode("cp1252"),
        cut(REQUEST, 50).encode("utf-16"),
        f"{REQUEST}\nYou wrote:\n{textwrap.indent(REQUEST, '> ')}".encode(),
    ],
    ids=["letter", "Word", "code page", "wrapped", "quoted again"],
)
def test_a_mailed_request_is_read(raw):
    assert Server.from_request(raw) == SERVER


def test_of_two_requests_none_is_chosen():
    with pytest.raises(ConfigError, match="several requests"):
        Server.from_request((REQUEST + REQUEST.replace("0A00", "0B00")).encode())


def test_a_request_that_is_cut_off_is_called_so():
    with pytest.raises(ConfigError, match="truncated"):
        Server.from_request(REQUEST[:70].encode())


def test_the_format_of_a_request_is_named():
    with pytest.raises(ConfigError, match="RTF"):
        Server.from_request(FORMATS["RTF"](REQUEST).encode())


FOR_ALL = sign_template(
    f'FEATURE CAM acme 1.0 permanent uncounted HOSTID=ANY VENDOR_STRING="{OWNER}"', KEY, name=""
)[0]


def check_out(path):
    return open_license(str(path), "CAM", "1.0", (bytes.fromhex(KEY.public),))


@pytest.mark.parametrize("mishap", MISHAPS)
def test_a_mailed_license_is_installed_and_used(mishap, tmp_path):
    text = FOR_ALL
    install_license(MISHAPS[mishap](text), license_file=tmp_path / "a", publisher_keys=[KEY.public])
    (tmp_path / "b").write_bytes(MISHAPS[mishap](text))
    assert [check_out(tmp_path / name).licensee for name in "ab"] == [OWNER, OWNER]


@pytest.mark.parametrize("name", ["RTF", "HTML", "is a quoted", "PDF"])
def test_the_user_is_told_the_format(name, tmp_path):
    (tmp_path / "a").write_text(FORMATS[name](FOR_ALL))
    with pytest.raises(LocalLicenseRefused, match=name) as raised:
        check_out(tmp_path / "a")
    assert raised.value.cause == "unreadable"
    assert name in raised.value.user_message


def test_each_format_has_words_for_the_user():
    assert set(FORMAT_MESSAGES) <= set(FILE_HINTS)


def test_a_hidden_txt_is_named(tmp_path):
    (tmp_path / "a.lic.txt").write_text(FOR_ALL)
    with pytest.raises(LocalLicenseRefused, match=r"a\.lic\.txt is not read") as raised:
        check_out(tmp_path / "a.lic")
    assert raised.value.cause == "missing"
    assert ".txt" in raised.value.user_message
    for read in (read_license_file, Server.from_request):
        with pytest.raises(ConfigError, match=r"Found .*a\.lic\.txt"):
            read(tmp_path / "a.lic")
