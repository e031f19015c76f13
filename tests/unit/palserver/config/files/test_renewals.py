"""A renewal in a second file takes over on its day, without a reread."""

from dataclasses import replace

import pytest

from palclient import cli
from palclient.errors import ConfigError
from palclient.licenses.file.signing import new_key, write_key
from tests.support.licenses import make_signed_license
from tests.support.simulated.server import DAY_S, HOUR_S, SimulatedServer

PUBLISHER, OWN = new_key(), new_key()
OLD = "FEATURE F 1.0 1-mar-2030 2"
NEW = "FEATURE F 1.0 1-mar-2031 2 START=2-mar-2030"


@pytest.fixture
def site(tmp_path):
    """Its licenses are a folder. It starts at noon of 2030-03-01."""
    with SimulatedServer(tmp_path, ttl_s=100 * DAY_S) as site:
        site.license.unlink()
        write_key(str(key := tmp_path / "own.pem"), OWN)
        site.settings = replace(site.settings, license=tmp_path, server_key=key)
        yield site


def put(site, name, line, key=PUBLISHER):
    """Write a signed file. The line is given without its vendor."""
    head = f"SERVER 127.0.0.1 ANY 27000 KEY={OWN.public.hex()}\nVENDOR {site.vendor}"
    text = make_signed_license(key, head, line.replace(" F ", f" F {site.vendor} "))
    site.license.with_name(f"{name}.dat").write_text(text)


def warnings(site):
    site.run(site.admin.file_monitor.poll())
    return " ".join(text for kind in ("license", "key", "files") for text in site.warnings(kind))


@pytest.mark.parametrize(
    "renewal", [NEW, f"{NEW} SUPERSEDE", f"{NEW} SUPERSEDE".replace("FEATURE", "INCREMENT")]
)
def test_the_renewal_takes_over_at_midnight(site, renewal):
    put(site, "old", OLD)
    assert "expires on 2030-03-01" in warnings(site.start())
    put(site, "new", renewal)
    assert "starts on 2030-03-02" in str(site.run(site.admin.reread())["warnings"])
    assert warnings(site) == ""
    assert site.checkout("a") == 201

    site.true_time_s += 12 * HOUR_S  # without a tick: not even the first request is refused
    assert site.checkout("b") == 201
    assert site.last_response["license_expires"] == "2031-03-01"
    assert "1-mar-2031" in site.node.guard.signer.license_text
    site.advance(3 * DAY_S)
    assert site.renew("a", "b") == ["a", "b"]
    assert site.checkout("c") == "seats-taken"
    assert warnings(site) == ""
    assert site.health() == "master"
    assert site.run(site.admin.reread())["changes"] == []


@pytest.mark.parametrize("has_other_file", [False, True])
def test_a_line_supersedes_those_of_its_own_file_from_its_start_on(site, has_other_file):
    head = f"SERVER 127.0.0.1 ANY 27000 KEY={OWN.public.hex()}\nVENDOR {site.vendor}"
    old = f"FEATURE F {site.vendor} 1.0 1-mar-2030 2"
    new = f"FEATURE F {site.vendor} 1.0 1-mar-2031 3 START=2-mar-2030 SUPERSEDE"
    site.license.with_name("both.dat").write_text(make_signed_license(PUBLISHER, head, old, new))
    if has_other_file:
        put(site, "other", f"FEATURE G {site.vendor} 1.0 permanent 1")
    assert warnings(site.start()) == ""
    assert site.checkout("a", count=2) == 201
    assert site.checkout("b") == "seats-taken"
    site.true_time_s += 12 * HOUR_S
    assert site.checkout("b") == 201
    assert site.last_response["license_expires"] == "2031-03-01"
    assert site.renew("a") == ["a"]
    assert site.checkout("c") == "seats-taken"


def test_the_files_in_force_decide_and_not_those_on_disk(site):
    put(site, "old", OLD)
    put(site, "new", NEW)
    site.start().license.with_name("new.dat").unlink()
    put(site, "unread", "INCREMENT F 1.0 1-mar-2030 7")
    warnings(site)
    site.advance(DAY_S)
    assert site.health() == "master"
    assert site.checkout("a", count=2) == 201
    assert site.checkout("b") == "seats-taken"
    assert "could disrupt service" in warnings(site)


def test_a_jump_of_the_clock_goes_there_and_back(site):
    put(site, "old", OLD)
    put(site, "new", NEW)
    assert site.start().checkout("a") == 201
    site.set_clock_offset(40 * DAY_S)
    site.set_clock_offset(0)
    assert site.renew("a") == ["a"]
    assert site.checkout("b") == 201
    assert site.checkout("c") == "seats-taken"


def test_no_warning_comes_when_the_end_draws_near(site):
    put(site, "old", "FEATURE F 1.0 1-may-2030 2")
    put(site, "new", "FEATURE F 2.0 permanent 3 START=2-may-2030")
    site.start()
    for _ in range(7):
        site.advance(10 * DAY_S)
        assert warnings(site) == ""
        assert site.health() == "master"
    assert site.checkout("a", version="2.0", count=3) == 201


@pytest.mark.parametrize(
    "old, new, key, words",
    [
        (OLD, NEW.replace(" 2 ", " 1 "), PUBLISHER, "expires on 2030-03-01"),
        (OLD, NEW.replace("1.0", "0.9"), PUBLISHER, "expires on 2030-03-01"),
        (OLD, NEW.replace("2-mar", "3-mar"), PUBLISHER, "expires on 2030-03-01"),
        (OLD, f"{NEW} USER_BASED", PUBLISHER, "expires on 2030-03-01"),
        (OLD, NEW, new_key(), "2030-03-02, F will be signed with a different key"),
    ],
    ids=["fewer", "older", "gap", "not served", "key"],
)
def test_a_renewal_that_takes_something_away_is_warned_of(site, old, new, key, words):
    put(site, "old", old)
    put(site, "new", new, key)
    assert words in warnings(site.start())


def test_a_line_that_is_not_served_displaces_none_that_is(site):
    put(site, "old", OLD)
    put(site, "new", "FEATURE F 1.0 permanent 2 USER_BASED")
    assert site.start().checkout("a") == 201


def test_a_renewal_above_the_limit_is_refused_beforehand(site):
    put(site, "old", OLD)
    put(site, "new", NEW.replace(" 2 ", " 99999999 "))
    with pytest.raises(ConfigError, match="at most 10,000,000"):
        site.start()


@pytest.mark.parametrize("seats, is_warned", [(2, False), (1, True)])
def test_lint_agrees(site, capsys, seats, is_warned):
    put(site, "old", OLD)
    put(site, "new", NEW.replace(" 2 ", f" {seats} "))
    assert cli.main(["license", "lint", str(site.license.parent), "--on", "2030-02-20"]) == 0
    assert ("expires in" in capsys.readouterr().out) is is_warned
