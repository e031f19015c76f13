"""What the installer's entry point accepts and rejects."""

import ssl

import pytest

from palclient.installer import main
from tests.support.installation import (
    KEY,
    NEW,
    OLD,
    PROXY_URL,
    Installation,
    certificate,
    copy_name,
    make_authority,
)
from tests.support.privileges import as_nobody, make_named_pipe, unprivileged_directory
from tests.support.systems import needs_posix

SERVERS = f"SERVERNAME={NEW}"


def assert_rejected(site, reason, *properties, source=None):
    """The run fails, writes only the log, and discloses no secret."""
    site.write_target("SERVERNAME=")
    original = site.target.read_bytes()
    assert site.run(*properties, source=source) == 1
    assert reason in site.log
    assert KEY not in site.log
    assert "secret" not in site.log
    assert site.target.read_bytes() == original
    assert site.list_files() == ["Sketch-setup.log", "Sketch.ini"]


def test_source_supplies_every_setting_but_no_other_line(site):
    site.install(
        source=f"; note\nSERVERNAME= {OLD}\nTLS=on\nCAFILE=old.pem\nPROXY={PROXY_URL}\n"
        f"LICENSE_ACCESS_KEY={KEY}\nAccessKey=own\nTimeout=10\n[Mail]\nSSL=1"
    )
    config = site.config
    assert str(config.servername) == OLD
    assert config.tls.ca_file == str(site.target.with_name(copy_name()))
    assert config.proxy.choice.host == "proxy.example"
    assert config.access_key.header[1] == f"Bearer {KEY}"
    assert config.warnings == ()
    keys = [line.partition("=")[0] for line in site.target.read_text().splitlines()]
    assert keys == [
        *("[License]", "SERVERNAME", "TLS", "CAFILE", "PROXY"),
        *("LICENSE_ACCESS_KEY", "LICENSE_INSTALLER_HASHES"),
    ]


@pytest.mark.parametrize("encoding", ["cp1252", "utf-8", "utf-8-sig", "utf-16"])
def test_source_is_read_in_any_encoding_with_non_ascii_ca_file_name(site, encoding):
    site.source.with_name("Zürich.pem").write_bytes(certificate())
    site.install(source=f"[Büro]\r\n{SERVERS}\r\nCAFILE=Zürich.pem".encode(encoding))
    assert site.get("CAFILE") == copy_name()


def test_property_overrides_source_ignoring_case_and_spaces(site):
    site.install(f" servername = {NEW} \n", "Tls=OFF", source=f"SERVERNAME={OLD}\nCAFILE=gone.pem")
    assert (site.get("SERVERNAME"), site.get("TLS"), site.get("CAFILE")) == (NEW, "no", None)


def test_ca_file_property_overrides_tls_no_in_source(site):
    site.install("CAFILE=old.pem", source=f"{SERVERS}\nTLS=no")
    assert site.config.tls.wanted is True


def test_blank_arguments_and_values_are_not_given(site):
    source = f"{SERVERS}\nTLS=\nCAFILE=\nPROXY=\nLICENSE_ACCESS_KEY=\nLastOpenedDocument=\n; end"
    site.install("", "SERVERNAME=", "TLS= ", source=source)
    assert (site.get("SERVERNAME"), site.get("TLS"), site.get("PROXY")) == (NEW, None, None)


@pytest.mark.parametrize(
    "line",
    ["Theme: dark", "------", "RecentProjectFile1=", "Win32Path=", "\nPortable", "//lab", "#lab"],
)
def test_other_line_below_key_is_not_taken_for_its_end(site, line):
    site.install(source=f"{SERVERS}\nLICENSE_ACCESS_KEY={KEY}\n{line}")
    assert site.get("LICENSE_ACCESS_KEY") == KEY


@pytest.mark.parametrize(
    "line", ["-----", "REM", "Recent\\File1=", "3DView=", "\n*** Display ***", "\nTheme: dark"]
)
def test_other_line_below_blank_setting_is_not_taken_for_its_value(site, line):
    site.install(source=f"{SERVERS}\nLICENSE_ACCESS_KEY=\n{line}")
    assert (site.get("SERVERNAME"), site.get("LICENSE_ACCESS_KEY")) == (NEW, None)


def test_property_supplies_servername_that_source_omits(site):
    site.install(SERVERS, source=f"[Window]\nSize=3\n[Büro]\nLICENSE_ACCESS_KEY={KEY}".encode())
    assert site.config.access_key.header[1] == f"Bearer {KEY}"


def test_key_that_starts_with_quote_is_written_unchanged(site):
    site.install(source=f"{SERVERS}\nLICENSE_ACCESS_KEY=\"'{KEY}'\"")
    assert site.config.access_key.header[1] == f"Bearer '{KEY}'"


def test_environment_is_ignored(site, monkeypatch):
    monkeypatch.setenv("PALCLIENT_SERVERNAME", OLD)
    monkeypatch.setenv("PALCLIENT_TLS", "maybe")
    site.install(source=SERVERS)
    assert (site.get("SERVERNAME"), site.get("TLS")) == (NEW, None)


@pytest.mark.parametrize(
    "arguments, reason",
    [
        (["SERVERNAME=27000@a;27000@b;27000@c"], "27000@a,27000@b,27000@c"),
        (["SERVERNAME=27000@a", "27000@b"], "Argument 4 is neither"),
        (["SERVERNAME=27000@bücher"], "property SERVERNAME"),
        (["SERVERNAME=27000@a\nTLS=no"], "line break"),
        ([f"SERVERNAME=27000@a PROXY={PROXY_URL}"], "must be given separately"),
        ([SERVERS, "servername=27000@a"], "given twice"),
        (["SERVER=27000@a"], "no property SERVER."),
        ([f"LICENSE_ACCESS_KEY={KEY}"], "cannot be an argument"),
        ([f"{KEY}="], "Argument 3 is neither"),
        (["/quiet"], "Argument 3 is neither"),
        (["/second/Sketch.ini"], "Argument 3 is neither"),
        (["TLS=maybe"], "TLS must be yes or no"),
        (["TLS=no", "CAFILE=old.pem"], "contradicts"),
        (["PROXY=ann:secret@proxy:3128"], "does not begin with http"),
        (["PROXY=http://änn:secret@proxy"], "not ASCII"),
        ([f"SERVERNAME={PROXY_URL}"], "URL with a password"),
        ([f"CAFILE={PROXY_URL}"], "URL with a password"),
        (["CAFILE=missing.pem"], "No such file"),
        (["CAFILE=."], "not a file"),
    ],
)
def test_invalid_argument_is_rejected(site, arguments, reason):
    assert_rejected(site, reason, *arguments)


@pytest.mark.parametrize(
    "source, reason",
    [
        ("SERVERNAME=27000@a;27000@b;27000@c", "line 2, column 19"),
        ("TLS=yes", "no section has a SERVERNAME"),
        (b"", "no section has a SERVERNAME"),
        (b"\0" * 64, "damaged"),
        (f"{SERVERS}\n[License]\n".encode(), "above the first section"),
        (f"{SERVERS}\n{SERVERS}", "line 2 already sets"),
        (f"{SERVERS}\n[Other]\nSERVERNAME={OLD}", "different values"),
        ("SERVERNAME=27000@a\n27000@b", "ends with line 2"),
        ("SERVERNAME=\nlic1", "next line"),
        ("SERVERNAME=\nSERVER_NAME=27000@a", "must begin with SERVERNAME="),
        (f"{SERVERS}\nUseTLS=yes", "use TLS instead"),
        (f"{SERVERS}\nTLS=no\nCAFILE=old.pem", "turns TLS off"),
        (f"{SERVERS}\nTLS=\nTLS=yes", "line 3 already sets"),
        (f"{SERVERS}\nCAFILE=\nold.pem", "next line"),
        (f"{SERVERS}\nPROXY=ann:secret@proxy", "does not begin with http"),
        (f"{SERVERS}\nCAFILE=Sketch.ini", "no certificate"),
        (f"{SERVERS}LICENSE_ACCESS_KEY={KEY}", "line of its own"),
        (f"{SERVERS}\nLICENSE_ACCESS_KEY={KEY} ; office", "single word"),
        (f"{SERVERS}\nLICENSE_ACCESS_KEY=\n{KEY}==", "next line"),
        (f"{SERVERS}\nLICENSE_ACCESS_KEY={KEY[:20]}\n{KEY[20:]}", "next line"),
        (f"{SERVERS}\nLICENSE_ACCESS_KEY=\n{KEY}=", "next line"),
        (f"{SERVERS}\nLICENSE_ACCESS_KEY={KEY}\nm4Tz8RwQ1bY=", "next line"),
        (f"{SERVERS}\nLICENSE_ACCESS_KEY={KEY}\nr5!Wd.u%", "next line"),
        (f"{SERVERS}\nLICENSE_ACCESS_KEY=\n\n{KEY}", "next line"),
        (f"{SERVERS}\nTLS=\n \nyes", "next line"),
        (f"{SERVERS}\nLICENSE_ACCESS_KEY {KEY}", "must begin with LICENSE_ACCESS_KEY="),
        (f"{SERVERS}\nLICENCE_ACCESS_KEY={KEY}", "must begin with LICENSE_ACCESS_KEY="),
        (f"{SERVERS}\n[Keys]\nLICENSE_ACCESS_KEY={KEY}", "not in the same section"),
        (f"[License]\n{SERVERS}\n".encode("utf-16") + b"LICENSE_ACCESS_KEY=ab\n", "8-bit"),
    ],
)
def test_invalid_source_is_rejected(site, source, reason):
    assert_rejected(site, reason, source=source)


@pytest.mark.parametrize(
    "source, reason",
    [
        ("; office\nUseTLS=yes", "line 3: This TLS"),
        (f"[Window]\n[Client]\nTLS=yes\nACCESS_KEY={KEY}".encode(), "line 4: This LICENSE_ACCESS"),
        (b"SSL=yes", "line 1: This TLS"),
    ],
)
def test_source_without_servername_is_checked_too(site, source, reason):
    assert_rejected(site, reason, SERVERS, source=source)


@pytest.mark.parametrize("encoding", ["ascii", "utf-16"])
def test_ca_file_with_private_key_is_rejected(site, encoding):
    content = certificate() + make_authority("old").private_key_pem.bytes()
    site.source.with_name("both.pem").write_bytes(content.decode().encode(encoding))
    assert_rejected(site, "private key", SERVERS, "CAFILE=both.pem")


@needs_posix("named pipes")
def test_ca_file_that_would_block_is_rejected(site):
    make_named_pipe(site.source.with_name("pipe"))
    assert_rejected(site, "not a file", SERVERS, "CAFILE=pipe")


def test_der_certificate_is_copied_unchanged_from_working_directory(site, monkeypatch, tmp_path):
    content = ssl.PEM_cert_to_DER_cert(certificate().decode())
    (tmp_path / "ca.cer").write_bytes(content)
    monkeypatch.chdir(tmp_path)
    assert main([str(site.target), SERVERS, "CAFILE=ca.cer"]) == 0
    assert site.target.with_name(site.get("CAFILE")).read_bytes() == content


@pytest.mark.parametrize("name", ["Sketch.ini.txt", "Sketch.ini.ini"])
def test_source_with_hidden_extension_is_rejected(site, name):
    site.source.with_name(name).write_text("")
    assert_rejected(site, "hiding the extension", SERVERS)


def test_unreachable_source_directory_is_rejected(site):
    site.source = site.source.parent / "share" / "Sketch.ini"
    assert_rejected(site, "local disk", SERVERS)


@needs_posix("file modes")
@pytest.mark.parametrize("mode", [0o000, 0o400])
def test_source_in_inaccessible_directory_is_not_taken_for_absent(mode):
    with unprivileged_directory() as directory, as_nobody():
        site = Installation(directory)
        site.source.write_text(f"[License]\n{SERVERS}\n")
        site.source.parent.chmod(mode)
        exit_code = main([str(site.target), str(site.source)])
        site.source.parent.chmod(0o700)
        assert exit_code == 1
        assert "Permission denied" in site.log


def test_unresolved_source_directory_is_rejected(site):
    assert main([str(site.target), "[SourceDir]Sketch.ini"]) == 1
    assert "absolute path" in site.log


@pytest.mark.parametrize("target", ["", "Sketch.ini", "{}/Sketch.exe", SERVERS, None])
def test_unusable_target_fails_without_log(target, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    arguments = [] if target is None else [target.format(tmp_path), f"{tmp_path}/b.ini", SERVERS]
    assert main(arguments) == 1
    assert "The target must be" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []
