"""How the folder of the bundle is packed."""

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
from tools.bundle.__main__ import check_glibc, find_etcd, write_zip
from tools.bundle.licenses import find_packages, write_licenses


@needs_posix("modes of files")
def test_every_account_can_use_what_was_built_in_private(tmp_path):
    """unzip restores the modes, and the service does not run as root."""
    (folder := tmp_path / "palserver").mkdir(0o700)
    (folder / "program").touch(0o700)
    (folder / "text").touch(0o600)
    with zipfile.ZipFile(write_zip(folder, tmp_path / "out")) as made:
        modes = {each.filename: stat.S_IMODE(each.external_attr >> 16) for each in made.infolist()}
    assert modes == {"palserver/": 0o755, "palserver/program": 0o755, "palserver/text": 0o644}


@needs_linux("glibc")
@pytest.mark.skipif(not shutil.which("objdump"), reason="needs objdump, of binutils")
def test_a_binary_that_needs_a_newer_c_library_stops_the_build(tmp_path, capsys):
    """Versions compare as numbers: each system of today has more than 2.9."""
    (tmp_path / "deep").mkdir()
    shutil.copy(shutil.which("ls"), tmp_path / "deep" / "library")
    (tmp_path / "text").write_text("GLIBC_9.99")
    check_glibc(tmp_path, "2.999")
    assert capsys.readouterr().err == ""
    with pytest.raises(SystemExit, match=r"deep/library needs glibc 2\.\d\d\n"):
        check_glibc(tmp_path, "2.9")


@needs_posix("a script in the place of etcd")
def test_etcd_comes_with_its_license_and_another_program_is_refused(tmp_path):
    program = tmp_path / "etcd"
    with pytest.raises(SystemExit, match="ETCD must be the program"):
        find_etcd(tmp_path)
    program.write_text("#!/bin/sh\necho etcdctl version: 3.5.30\n")
    program.chmod(0o755)
    with pytest.raises(SystemExit, match="does not call itself so"):
        find_etcd(program)
    program.write_text("#!/bin/sh\necho etcd Version: 3.5.30\n")
    found, part = find_etcd(tmp_path)
    assert found == program
    assert part.version == "3.5.30"
    assert "Apache License" in part.texts[0].read_text()
    (tmp_path / "LICENSE").touch()
    assert find_etcd(program)[1].texts == (tmp_path / "LICENSE",)


@needs_linux("the places of its authorities")
def test_the_zip_trusts_the_authorities_of_the_system_for_etcd(tmp_path, monkeypatch):
    def trusted():
        return [str(each["subject"]) for each in load_client_tls(None, None, None).get_ca_certs()]

    for name in "system", "named":
        trustme.CA(organization_name=name).cert_pem.write_to_path(tmp_path / name)
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    monkeypatch.setattr(tls, "SYSTEM_CA_BUNDLES", [tmp_path / "absent", tmp_path / "system"])
    monkeypatch.setattr(ssl.SSLContext, "load_default_certs", lambda *_: pytest.fail("builder's"))
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    assert ["'system'" in each for each in trusted()] == [True]
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "named"))
    assert ["'named'" in each for each in trusted()] == [True]


@needs_posix("uvloop")
def test_libuv_gets_its_notices_where_uvloop_is_packed(tmp_path, monkeypatch):
    import uvloop.loop

    # The package cache of a conda Python may belong to another user.
    monkeypatch.setattr("tools.bundle.licenses._list_conda", lambda: iter(()))
    wheel = metadata.distribution("uvloop")
    monkeypatch.setattr(metadata, "distributions", lambda: [wheel])
    monkeypatch.setattr(metadata, "distribution", lambda _: metadata.Distribution.from_name("idna"))
    assert "libuv" not in [part.name for part in find_packages([])]
    write_licenses(find_packages([Path(uvloop.loop.__file__)]), tmp_path)
    assert "\nlibuv 1." in (tmp_path / "INDEX.txt").read_text()
    assert "libuv project contributors" in (tmp_path / "libuv" / "LICENSE").read_text()
