"""Mistakes in setting up a triad get an error that says what to do. No etcd is needed."""

import uuid

import pytest

from palserver.cli import main
from tests.servers import palserver
from tests.triad.members import free_port


def license_of(folder, *hosts):
    """Write a license; return its flag."""
    vendor = f"v{uuid.uuid4().hex[:9]}"
    lines = [f"SERVER {host} ANY {free_port()}" for host in hosts]
    lines += [f"VENDOR {vendor}", f"FEATURE F {vendor} 1.0 permanent 5 SIGN=0123ABCD", ""]
    (folder / "license.dat").write_text("\n".join(lines))
    return f"--license={folder / 'license.dat'}"


@pytest.mark.slow
@pytest.mark.real
@pytest.mark.parametrize(
    "servers, flags, said",
    [
        (3, "", "--etcd URL,URL,URL"),
        (1, "--etcd http://HERE", "Leave out --etcd"),
        (3, "--etcd HERE", "Write it as https://"),
        (3, "--etcd http://HERE --etcd-ca missing.pem", "Write https://"),
        (3, "--etcd https://HERE --etcd-cert missing.pem", "cannot use"),
        (3, "--etcd http://HERE --etcd-login missing", "NAME:PASSWORD"),
    ],
)
def test_run_refuses(tmp_path, servers, flags, said):
    """Before it asks etcd."""
    flags = flags.replace("HERE", f"127.0.0.1:{free_port()}").split()
    given = license_of(tmp_path, *["127.0.0.1"] * servers)
    done = palserver("run", given, "--node=primary", "--state-dir", tmp_path / "state", *flags)
    assert done.returncode == 2
    assert said in done.stderr


@pytest.mark.parametrize(
    "hosts, said", [("a", "needs no etcd"), ("a b this_host", "this_host"), ("a b ../c", "../c")]
)
def test_the_license_must_name_three_hosts(tmp_path, capsys, hosts, said):
    """Their names become URLs and file names."""
    assert main(["etcd-config", license_of(tmp_path, *hosts.split()), "--node=primary"]) == 2
    assert said in capsys.readouterr().err


def test_a_new_machine_gets_a_certificate_and_the_others_keep_theirs(tmp_path):
    """So does the authority."""
    folder = tmp_path / "certificates"
    assert main(["etcd-certificates", license_of(tmp_path, *"abc"), str(folder)]) == 0
    before = {path.name: path.read_bytes() for path in folder.iterdir()}
    assert main(["etcd-certificates", license_of(tmp_path, *"abd"), str(folder)]) == 0
    after = {path.name: path.read_bytes() for path in folder.iterdir()}
    assert after == before | {"d-etcd.pem": after["d-etcd.pem"]}
