"""The bundle's build steps: file modes, the glibc check, etcd and license notices."""

import shutil
import ssl
import stat
import sys
import zipfile
from importlib import metadata
from pathlib import Path

import pytest
import trustme

from palserver.config.files import tls
from palserver.triad.configuration import load_client_tls
from tests.support.systems import needs_linux, needs_posix
from tools.bundle.__main__ import check_glibc, find_etcd, omit_foreign_c_runtime, write_zip
from tools.bundle.licenses import BundledPackage, find_packages, write_licenses
from tools.bundle.openssl import remove_build_path


@needs_posix("modes of files")
def test_zip_makes_owner_only_files_readable_by_all_users(tmp_path):
    """unzip restores the modes, and the service does not run as root."""
    (directory := tmp_path / "palserver").mkdir(0o700)
    (directory / "program").touch(0o700)
    (directory / "text").touch(0o600)
    with zipfile.ZipFile(write_zip(directory, tmp_path / "out")) as archive:
        modes = {
            entry.filename: stat.S_IMODE(entry.external_attr >> 16) for entry in archive.infolist()
        }
    assert modes == {"palserver/": 0o755, "palserver/program": 0o755, "palserver/text": 0o644}


@needs_linux("glibc")
@pytest.mark.skipif(not shutil.which("objdump"), reason="needs objdump, of binutils")
def test_check_glibc_rejects_binary_that_needs_newer_version(tmp_path, capsys):
    """The build must fail, and name the file, if a binary needs a newer glibc than allowed.

    Versions compare numerically: any current ``ls`` needs a glibc between 2.9 and 2.999.
    """
    (tmp_path / "deep").mkdir()
    shutil.copy(shutil.which("ls"), tmp_path / "deep" / "library")
    # A file that is not a binary must be ignored.
    (tmp_path / "text").write_text("GLIBC_9.99")
    check_glibc(tmp_path, "2.999")
    assert capsys.readouterr().err == ""
    with pytest.raises(SystemExit, match=r"deep/library needs glibc 2\.\d\d\n"):
        check_glibc(tmp_path, "2.9")


@needs_posix("a script in the place of etcd")
def test_find_etcd_rejects_missing_or_different_program(tmp_path):
    program = tmp_path / "etcd"
    with pytest.raises(SystemExit, match="ETCD must be the program"):
        find_etcd(tmp_path)

    program.write_text("#!/bin/sh\necho etcdctl version: 3.5.30\n")
    program.chmod(0o755)
    with pytest.raises(SystemExit, match="does not call itself so"):
        find_etcd(program)


@needs_posix("a script in the place of etcd")
def test_find_etcd_returns_path_version_and_license(tmp_path):
    program = tmp_path / "etcd"
    program.write_text("#!/bin/sh\necho etcd Version: 3.5.30\n")
    program.chmod(0o755)

    etcd_path, package = find_etcd(tmp_path)
    assert etcd_path == program
    assert package.version == "3.5.30"
    assert "Apache License" in package.texts[0].read_text()

    # A license file next to the executable takes precedence.
    (tmp_path / "LICENSE").touch()
    assert find_etcd(program)[1].texts == (tmp_path / "LICENSE",)


@needs_linux("the places of its authorities")
def test_frozen_server_trusts_system_cas_or_ssl_cert_file_for_etcd(tmp_path, monkeypatch):
    """OpenSSL's default certificate paths are those of the build machine, and must not be used."""

    def trusted_subjects():
        return [
            str(certificate["subject"])
            for certificate in load_client_tls(None, None, None).get_ca_certs()
        ]

    for name in "system", "named":
        trustme.CA(organization_name=name).cert_pem.write_to_path(tmp_path / name)
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    monkeypatch.setattr(tls, "SYSTEM_CA_BUNDLES", [tmp_path / "absent", tmp_path / "system"])
    monkeypatch.setattr(ssl.SSLContext, "load_default_certs", lambda *_: pytest.fail("builder's"))
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    # Exactly one CA is trusted: the system's, unless SSL_CERT_FILE names another.
    assert ["'system'" in subject for subject in trusted_subjects()] == [True]

    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "named"))
    assert ["'named'" in subject for subject in trusted_subjects()] == [True]


@needs_posix("uvloop")
def test_libuv_license_is_included_only_if_uvloop_is_bundled(tmp_path, monkeypatch):
    """uvloop's extension module contains libuv, which has a license of its own."""
    import uvloop.loop

    # The package cache of a conda Python may belong to another user.
    monkeypatch.setattr("tools.bundle.licenses._list_conda", lambda: iter(()))
    uvloop_distribution = metadata.distribution("uvloop")
    monkeypatch.setattr(metadata, "distributions", lambda: [uvloop_distribution])
    # idna stands in for PyInstaller, which is always looked up but may not be installed.
    monkeypatch.setattr(metadata, "distribution", lambda _: metadata.Distribution.from_name("idna"))

    assert "libuv" not in [package.name for package in find_packages([])]
    write_licenses(find_packages([Path(uvloop.loop.__file__)]), tmp_path)
    assert "\nlibuv 1." in (tmp_path / "INDEX.txt").read_text()
    assert "libuv project contributors" in (tmp_path / "libuv" / "LICENSE").read_text()


def test_only_bundled_wheels_get_metadata_for_scanners(tmp_path, monkeypatch):
    """syft and trivy read ``*.dist-info/METADATA``, most of which PyInstaller drops."""
    wheels = [metadata.distribution(name) for name in ("pytest-timeout", "h11", "httpx")]
    monkeypatch.setattr("tools.bundle.licenses._list_conda", lambda: iter(()))
    monkeypatch.setattr(metadata, "distributions", lambda: wheels)
    monkeypatch.setattr(metadata, "distribution", lambda _: wheels[0])  # Stands in for PyInstaller.

    write_licenses(find_packages([Path(wheels[1].locate_file("h11/__init__.py"))]), tmp_path)

    texts = {
        path.parent.name: path.read_text("utf-8") for path in tmp_path.glob("metadata/*/METADATA")
    }
    assert texts == {
        f"pytest_timeout-{wheels[0].version}.dist-info": wheels[0].read_text("METADATA"),
        f"h11-{wheels[1].version}.dist-info": wheels[1].read_text("METADATA"),
    }


def test_package_without_license_text_causes_warning(tmp_path, capsys):
    write_licenses([BundledPackage("libnew", "1.0", "MIT", ())], tmp_path)
    assert "libnew has no license text" in capsys.readouterr().err


@pytest.mark.parametrize(
    "prefix, replacement", [(b"/home/kit/c++ (2)/env", b"/proc/none"), (b"/conda", b"/proc/")]
)
def test_build_path_is_removed_from_libcrypto_without_moving_strings(tmp_path, prefix, replacement):
    strings = [b'OPENSSLDIR: "@/ssl"', b"cc -I@/include -L@/lib", b"/dev/urandom", b"@/ssl/certs"]
    original = b"\0".join(strings).replace(b"@", prefix) + b"\0end"
    (library := tmp_path / "libcrypto.so.3").write_bytes(original)

    remove_build_path(tmp_path)

    content = library.read_bytes()
    assert [string for string in content.split(b"\0") if string] == [
        string.replace(b"@", replacement) for string in (*strings, b"end")
    ]
    assert content.index(b"/dev/urandom") == original.index(b"/dev/urandom")
    assert len(content) == len(original)


def test_libcrypto_with_unknown_layout_stops_build(tmp_path):
    (tmp_path / "libcrypto.so.4").write_bytes(b"/home/kit/env/ssl\0")
    with pytest.raises(SystemExit, match="Cannot find the build path"):
        remove_build_path(tmp_path)


def test_c_runtime_is_omitted_unless_it_is_pythons_own(tmp_path):
    java = tmp_path / "jdk" / "bin"
    foreign = [java / "api-ms-win-crt-heap-l1-1-0.dll", java / "UCRTBASE.DLL"]
    others = [Path(sys.base_prefix, "api-ms-win-crt-math-l1-1-0.dll"), java / "zlib.dll"]
    (internal_dir := tmp_path / "palserver" / "_internal").mkdir(parents=True)
    for source in foreign + others:
        (internal_dir / source.name).touch()

    assert omit_foreign_c_runtime(foreign + others, tmp_path / "palserver") == others
    assert {path.name for path in internal_dir.iterdir()} == {path.name for path in others}
