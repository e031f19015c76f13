"""``palserver reread``: reloading the license, options and certificate of a running server."""

import json
import signal
from datetime import UTC, datetime, timedelta

import pytest
import trustme

from palclient import Client
from palclient.licenses.file.signing import new_key
from palserver.state_dir.admin_channel import send_command
from tests.integration.palserver.helpers import (
    PUBLISHER_SIGNING_KEY,
    read_warnings,
    signed_license_text,
    write_server_key,
)
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import DAY_S, HOST

pytestmark = pytest.mark.real


def test_reread_with_fewer_seats_keeps_existing_leases(server):
    server.start()
    checkout_ids = [server.checkout().body["id"] for _ in range(3)]
    # An invalid options file makes the whole reread fail.
    server.write_license(F="permanent 2", G="permanent 1")
    server.options_file.write_text("EXCLUDE G\n")
    result = server.run_command("reread")
    assert result.returncode == 2
    assert "previous one remains active" in result.stderr
    assert server.pool()["total"] == 3

    server.options_file.write_text("EXCLUDE G USER bob\n")
    assert json.loads(server.run_command("reread", "--json").stdout)["features"] == {"F": 2, "G": 1}
    assert all(map(server.renews, checkout_ids))
    assert server.checkout(feature="G", user="bob").problem == "excluded"
    assert server.checkout(feature="G").status == 201

    # Nothing is granted until usage drops below the new limit of two.
    server.checkin(checkout_ids[0])
    assert server.checkout().problem == "seats-taken"

    server.checkin(checkout_ids[1])
    assert [server.checkout().status, server.checkout().status] == [201, 409]


@pytest.mark.long
@pytest.mark.parametrize("is_repeated", [False, True])
def test_replaced_feature_needs_its_rule_for_reread_and_renewal(server, is_repeated):
    last_day = datetime.now(UTC).date() + timedelta(days=40)
    terms = f"{last_day:%d-%b-%Y} 2"
    server.write_license(CAD=terms, F=terms)
    server.options_file.write_text("EXCLUDE CAD USER eve\n")
    server.start(clock_offset_s=0)
    server.write_license(DESIGNER="permanent 2", F="permanent 2")
    result = server.run_command("reread")
    assert result.returncode == 2
    assert "Repeat the same rule for the new feature DESIGNER, or remove it." in result.stderr
    assert f"Licenses will expire: CAD on {last_day}, F on {last_day}." in read_warnings(server)

    server.options_file.write_text("EXCLUDE CAD USER eve\nEXCLUDE DESIGNER USER eve\n")
    if is_repeated:
        # Install the rule on its own, and leave the license to the automatic renewal.
        renewal = server.license_file.read_text()
        server.write_license(CAD=terms, F=terms)
        assert server.run_command("reread").returncode == 0
        server.license_file.write_text(renewal)
    server.exec_python(f"clock_offset_s = {41 * DAY_S}")
    if is_repeated:
        server.wait_for_log("reread automatically")
    else:
        wait_until(lambda: "cannot renew F automatically" in read_warnings(server), "the warning")
        assert server.checkout().problem == "expired"
        assert server.run_command("reread").returncode == 0
    assert server.checkout().status == 201
    assert server.checkout(feature="DESIGNER").status == 201
    assert server.checkout(feature="DESIGNER", user="eve").problem == "excluded"


@pytest.mark.skipif(not hasattr(signal, "SIGHUP"), reason="POSIX only: SIGHUP")
def test_sighup_reloads_license_unless_file_is_empty(server):
    """An empty file imitates one that is still being copied."""
    server.start().license_file.write_text("")
    server.process.send_signal(signal.SIGHUP)
    server.wait_for_log("previous one remains active")
    server.write_license(F="permanent 9")
    server.process.send_signal(signal.SIGHUP)
    wait_until(lambda: server.pool()["total"] == 9, "the new license")


@pytest.mark.long(each_python=True)
def test_reread_that_would_revoke_held_seats_requires_force(server, run_command):
    """While a client holds F 1.0, install licenses that would each invalidate its lease.

    ``reread`` and ``check`` must reject each one, and the server warns while the file is on disk.
    """
    valid_license = signed_license_text(server, "FEATURE F 1.0 permanent 3")
    server.license_file.write_text(valid_license)
    flags = write_server_key(server)
    server.start(*flags)
    licenses_by_error = {
        "has expired": signed_license_text(server, "FEATURE F 1.0 1-jan-2020 3"),
        "not yet valid": signed_license_text(server, "FEATURE F 1.0 permanent 3 START=1-jan-2999"),
        "do not license it": signed_license_text(server, "INCREMENT G 1.0 permanent 1"),
        "no valid license for version 1.0": signed_license_text(
            server, "FEATURE F 0.9 permanent 3"
        ),
        "a different key": signed_license_text(server, "FEATURE F 1.0 permanent 3", key=new_key()),
        "no longer be signed": valid_license.partition("    SIGN")[0],
    }

    with Client(server.servername, publisher_keys=[PUBLISHER_SIGNING_KEY.public.hex()]) as client:
        lease = client.checkout("F", version="1.0", timeout=WAIT_TIMEOUT_S)
        holder = server.pool()["holders"][0]["holder"]["user"]

        for expected_error, text in licenses_by_error.items():
            server.license_file.write_text(text)
            for arguments in (["reread"], ["check", "--license", server.license_file, *flags]):
                exit_code, output = run_command(*arguments)
                assert exit_code == 2, expected_error
                assert all(
                    part in output for part in (expected_error, f"{holder}@", "lose F", "--force")
                )
            assert "could disrupt service" in read_warnings(server)
            # The previous license is still in effect.
            client.checkout("F", version="1.0", timeout=WAIT_TIMEOUT_S).checkin()

        # Restoring the file clears the warning.
        server.license_file.write_text(valid_license)
        wait_until(lambda: not read_warnings(server), "the warning clears")

        # With --force, the change is applied.
        server.license_file.write_text(licenses_by_error["a different key"])
        exit_code, output = run_command("reread", "--force")
        assert exit_code == 0
        assert "Changed: F: now signed by" in output
        assert read_warnings(server) == ""
        assert server.pool()["in_use"] == lease.grant.count


def test_reread_without_holders_rejects_only_unusable_license(server, run_command):
    """With no seats in use, a reload may drop a feature, but must leave a usable license."""
    server.license_file.write_text(
        valid_license := signed_license_text(server, "FEATURE F 1.0 permanent 3")
    )
    server.start(*write_server_key(server))

    # An expired or unsigned license would lock out all clients.
    for text in (
        signed_license_text(server, "FEATURE F 1.0 1-jan-2020 3"),
        valid_license.partition("    SIGN")[0],
    ):
        server.license_file.write_text(text)
        assert run_command("reread").exit_code == 2

    # Replacing the unused feature F is allowed. A preview does not apply the change.
    server.license_file.write_text(signed_license_text(server, "FEATURE G 2.0 permanent 1"))

    preview = send_command(server.state_dir, "reread", preview=True)
    assert len(preview["changes"]) == 2
    assert preview["problems"] == []
    assert server.pool()["total"] == 3

    exit_code, output = run_command("reread")
    assert exit_code == 0
    assert "Changed: F: from 3 seats (version 1.0, permanent) to no seats." in output
    assert "Changed: G: from no seats to 1 seat (version 2.0, permanent)." in output


@pytest.mark.long(each_python=True)
def test_reread_rejects_certificate_that_would_lock_out_clients(server, run_command, tmp_path):
    authority = trustme.CA()
    cert_file = tmp_path / "tls.pem"
    now = datetime.now(UTC)

    def install_certificate(*names, **dates):
        authority.issue_cert(*names, **dates).private_key_and_cert_chain_pem.write_to_path(
            cert_file
        )

    install_certificate("lic1.corp.example", HOST)
    server.start("--tls-cert", cert_file)
    for names, dates, expected_error in (
        ([HOST], {"not_after": now - timedelta(days=2)}, "expired on"),
        ([HOST], {"not_before": now + timedelta(days=2)}, "not valid before"),
        (["www.corp.example"], {}, "previous one covered lic1.corp.example"),
    ):
        install_certificate(*names, **dates)
        exit_code, output = run_command("reread")
        assert exit_code == 2
        assert expected_error in output

    # Covering one of the previous names is enough, even through a wildcard.
    install_certificate("*.corp.example")
    assert run_command("reread").exit_code == 0


@pytest.mark.long(each_python=True)
def test_licenses_from_file_and_directory_are_combined(server, run_command, run_lint, tmp_path):
    """The main license has three seats of F, and a file in a second --license path adds two.

    That path is a directory, which is scanned again on each reread.
    """
    directory = tmp_path / "orders"
    directory.mkdir()
    server.license_file.write_text(signed_license_text(server, "FEATURE F 1.0 permanent 3"))
    (directory / "one.LIC").write_text(
        signed_license_text(server, "INCREMENT F 1.0 permanent 2 SN=1")
    )

    # A duplicate, an expired license and unrelated files add no seats.
    (directory / "copy.dat").write_text((directory / "one.LIC").read_text())
    (directory / "old.dat").write_text(
        signed_license_text(server, "FEATURE F 1.0 1-jan-2020 9", key=new_key())
    )
    (directory / "._one.lic").write_bytes(b"\0\5")
    (directory / "options.dat").write_text("EXCLUDE F USER bob\n")
    server.start("--license", directory, *write_server_key(server))
    assert "have expired, or that a newer order supersedes when it starts: 1." in server.log
    assert server.pool()["total"] == 5
    assert read_warnings(server) == ""

    # A reread picks up a new file, and a client that verifies signatures gets all seats.
    (directory / "two.dat").write_text(signed_license_text(server, "INCREMENT G 1.0 permanent 1"))
    result = json.loads(run_command("reread", "--json").output)
    assert result["features"] == {"F": 5, "G": 1}
    # The main file, one.LIC, copy.dat, old.dat and two.dat.
    assert len(result["licenses"]) == 5

    with Client(server.servername, publisher_keys=[PUBLISHER_SIGNING_KEY.public.hex()]) as client:
        for feature, count in result["features"].items():
            with client.checkout(feature, count=count, timeout=WAIT_TIMEOUT_S) as lease:
                assert lease.valid

    # A license for other servers is an error.
    (directory / "x.dat").write_text("SERVER far 0200DEADBEEF 27000\nVENDOR v\n")
    wait_until(lambda: "x.dat, line 1" in read_warnings(server), "the warning")
    check = "check", "--license", server.license_file, "--license", directory
    for exit_code, output in (
        run_command("reread"),
        run_command(*check),
        run_lint(server.license_file, directory),
    ):
        assert exit_code > 0
        assert "for other servers" in output
        assert "ask the publisher" in output
