"""What a server makes of several orders of one feature, over time, and what it says of them."""

from dataclasses import replace
from datetime import date

import pytest

from palclient import cli, read_license_file
from palclient.licenses.file.signing import new_key, write_key
from palclient.transport.signed import read_signed_license
from palserver.config.files.client_license import format_client_license
from tests.support.licenses import make_signed_license
from tests.support.simulated.server import DAY_S, SimulatedServer

PUBLISHER, OWN = new_key(), new_key()
PERMANENT_10, UPGRADE_2 = "FEATURE F 1.0 permanent 10", "FEATURE F 2.0 31-mar-2031 2"


class Customer(SimulatedServer):
    """Its licenses are a folder. It starts at noon of 2030-03-01."""

    def __init__(self, folder):
        super().__init__(folder, ttl_s=900 * DAY_S)
        self.license.unlink()
        write_key(str(key := folder / "own.pem"), OWN)
        self.settings = replace(self.settings, license=folder, server_key=key)

    def buy(self, name, *lines, key=PUBLISHER):
        """Write a signed file. The lines are given without their vendor."""
        head = f"SERVER 127.0.0.1 ANY 27000 KEY={OWN.public.hex()}\nVENDOR {self.vendor}"
        words = [line.split(" ", 2) for line in lines]
        whole = [f"{kind} {feature} {self.vendor} {rest}" for kind, feature, rest in words]
        self.license.with_name(f"{name}.lic").write_text(make_signed_license(key, head, *whole))
        return self

    def seats(self, version="1.0"):
        """Count the checkouts of F that are granted, and return them."""
        ids = [
            f"{self.true_time_s}-{self.node.master._table.seq}-{number}" for number in range(120)
        ]
        count = next(n for n, name in enumerate(ids) if self.checkout(name, version=version) != 201)
        if count:
            self.checkin(*ids[:count])
        return count

    def seen_by_clients(self):
        """Return what a client with the publisher's key reads in the text that it gets."""
        return read_signed_license(self.node.guard.signer.license_text, [PUBLISHER.public])

    def remarks(self):
        """Return what the log says of the files."""
        return " ".join(self.node.files.lint_messages)


@pytest.fixture
def site(tmp_path):
    with Customer(tmp_path) as site:
        yield site


@pytest.mark.parametrize("names", ["ab", "ba"])
@pytest.mark.parametrize(
    "first, second, now, later",
    [
        ("1.0 permanent 5", "2.0 28-feb-2031 5", (5, 5), (5, 0)),
        ("1.0 permanent 10", "2.0 28-feb-2031 2", (10, 2), (10, 0)),
        ("1.0 31-dec-2031 5", "1.0 31-dec-2031 8", (8, 0), (8, 0)),
        ("1.0 30-jun-2030 35", "1.0 30-jun-2031 20", (35, 0), (20, 0)),
        ("1.0 permanent 5", "2.0 31-dec-2031 7 START=1-jan-2031", (5, 0), (7, 7)),
    ],
    ids=["upgrade", "partial upgrade", "more seats", "fewer seats", "later start"],
)
def test_the_seats_of_both_versions_now_and_a_year_later(site, *, names, first, second, now, later):
    site.buy(names[0], f"FEATURE F {first}").buy(names[1], f"FEATURE F {second}").start()
    assert (site.seats("1.0"), site.seats("2.0")) == now
    site.advance(365 * DAY_S)
    assert (site.seats("1.0"), site.seats("2.0")) == later


def test_an_add_on_outlasts_the_renewal_of_its_order(site):
    site.buy("a", "FEATURE F 1.0 30-jun-2030 5").buy("b", "INCREMENT F 1.0 30-jun-2030 2 SN=1")
    assert site.buy("c", "FEATURE F 1.0 30-jun-2031 7").start().seats() == 9
    site.advance(130 * DAY_S)
    assert site.seats() == 7


def test_the_holders_of_an_upgrade_stay_for_a_day_after_its_end(site):
    site.buy("a", PERMANENT_10).buy("b", "FEATURE F 2.0 1-mar-2030 2").start()
    assert site.checkout("old") == 201
    assert site.checkout("new", version="2.0") == 201
    assert "expires on 2030-03-01" in site.warnings("license")[0]
    site.advance(DAY_S)
    assert site.renew("old", "new") == ["old", "new"]
    assert site.seats() == 8
    site.advance(DAY_S)
    assert site.renew("old", "new") == ["old"]
    assert site.seats() == 9
    assert site.warnings("license") == []


def test_an_ended_order_lends_its_package_to_no_renewal(site):
    site.buy("a", 'PACKAGE S 1.0 COMPONENTS="F:1.0:10 FEA"', "FEATURE S 1.0 1-jan-2030 1")
    site.buy("b", 'PACKAGE S 1.0 COMPONENTS="F"', "FEATURE S 1.0 1-jan-2031 10").start()
    assert site.seats() == 10
    assert set(site.node.files.features) == {"F", "S"}
    assert set(site.seen_by_clients().seats) == {"F", "S"}


def test_clients_accept_the_components_of_both_packages(site):
    site.buy("a", 'PACKAGE S 1.0 COMPONENTS="F OLD"', "FEATURE S 1.0 1-jun-2030 1")
    site.buy("b", 'PACKAGE S 1.0 COMPONENTS="F NEW"', "FEATURE S 1.0 1-jan-2031 10").start()
    seen = site.seen_by_clients()
    assert set(seen.seats) == {"F", "S", "OLD", "NEW"}
    assert seen.tampered == set()


@pytest.mark.parametrize("kind", ["FEATURE", "INCREMENT"])
@pytest.mark.parametrize("dated", ["", " ISSUED=1-feb-2030"], ids=["of 0.3.0", "dated"])
def test_an_ended_supersede_line_leaves_a_new_order_alone(site, kind, dated):
    site.buy("a", "INCREMENT F 1.0 permanent 9 ISSUED=1-jan-2028")
    site.buy("b", f"{kind} F 1.0 1-jan-2030 2 ISSUED=1-jan-2029 SUPERSEDE")
    site.buy("c", f"FEATURE F 1.0 1-jan-2031 5{dated}").start()
    assert site.seats() == 5
    assert site.seen_by_clients().explain_rejection("F", 5, date(2030, 3, 1)) == ""
    assert "c.lic" not in site.remarks().replace("of " + str(site.license.with_name("c.lic")), "")


def test_a_supersede_line_replaces_an_order_without_a_date_until_it_ends(site):
    site.buy("a", "FEATURE F 1.0 1-mar-2030 2 ISSUED=1-jan-2029 SUPERSEDE")
    assert site.buy("b", "FEATURE F 1.0 1-jan-2031 5").start().seats() == 2
    site.advance(DAY_S)
    assert site.seats() == 5


@pytest.mark.parametrize("kind", ["FEATURE", "INCREMENT"])
@pytest.mark.parametrize("dated", ["", " ISSUED=1-feb-2030"], ids=["of 0.3.0", "dated"])
def test_permanent_seats_that_were_traded_in_do_not_come_back_beside_a_renewal(site, kind, dated):
    site.buy("a", f"{kind} F 1.0 permanent 9")
    site.buy("b", "FEATURE F 1.0 1-jan-2030 2 ISSUED=1-jan-2029 SUPERSEDE")
    site.buy("c", f"FEATURE F 1.0 1-jan-2031 5{dated}").start()
    assert site.seats() == 5
    assert site.seen_by_clients().explain_rejection("F", 5, date(2030, 3, 1)) == ""


def test_a_permanent_order_without_a_date_is_served_when_the_other_orders_have_ended(site):
    site.buy("a", "INCREMENT F 1.0 permanent 9")
    site.buy("b", "INCREMENT F 1.0 1-jan-2030 2 ISSUED=1-jan-2029 SUPERSEDE")
    assert site.buy("c", "FEATURE F 1.0 1-mar-2030 5 ISSUED=1-feb-2030").start().seats() == 5
    site.advance(DAY_S)
    assert site.seats() == 9


def test_the_warning_of_an_end_names_a_renewal_whose_name_has_gained_txt(site):
    site.buy("a", "FEATURE F 1.0 10-mar-2030 5").buy("b", "FEATURE F 1.0 10-mar-2031 5")
    site.license.with_name("b.lic").rename(site.license.with_name("b.lic.txt"))
    (warning,) = site.start().warnings("license")
    assert "b.lic.txt is not read" in warning
    assert str(site.license.parent) not in warning


def test_within_one_file_nothing_is_combined_or_revived(site):
    ended = "INCREMENT G 1.0 1-jan-2030 2 ISSUED=1-jan-2029 SUPERSEDE"
    site.buy("a", PERMANENT_10, UPGRADE_2, "INCREMENT G 1.0 permanent 7", ended)
    site.buy("b", "FEATURE F 1.0 1-jan-2031 11", "FEATURE F 3.0 1-jan-2031 12").start()
    assert site.seats() == 11
    assert site.seats("2.0") == 0
    assert site.node.files.features["G"] == 2


def test_the_file_of_the_last_flag_is_served_alone(site):
    site.buy("a", PERMANENT_10).buy("b", UPGRADE_2)
    a, b = (site.license.with_name(f"{name}.lic") for name in "ab")
    site.settings = replace(site.settings, license=a, more_licenses=(b,))
    assert site.start().seats() == 2
    assert site.seats("2.0") == 2


def test_an_order_with_another_key_is_not_combined_and_not_sent(site):
    site.buy("a", PERMANENT_10).buy("b", UPGRADE_2, key=new_key()).start()
    assert site.seats() == 10
    assert site.seats("2.0") == 0
    assert site.seen_by_clients().tampered == set()
    assert "signed with another key" in site.remarks()


def test_a_rival_brings_no_second_key_to_a_feature_through_its_package(site):
    site.buy("a", 'PACKAGE S 1.0 COMPONENTS="G"', "FEATURE S 1.0 permanent 1", key=(k := new_key()))
    site.buy("b", 'PACKAGE S 1.0 COMPONENTS="F G"', "FEATURE S 1.0 1-jan-2031 1", key=k)
    site.buy("c", PERMANENT_10).start()
    assert site.seats() == 10
    assert site.seen_by_clients().tampered & {"F"} == set()


def test_a_line_with_a_restriction_is_no_rival(site):
    site.buy("a", PERMANENT_10).buy("b", f"{UPGRADE_2} USER_BASED").start()
    assert site.seats() == 10
    assert site.seats("2.0") == 0


def test_a_license_that_is_not_served_does_not_blame_the_clock(site):
    (warning,) = site.buy("a", f"{PERMANENT_10} USER_BASED=5").start().warnings("license")
    assert "Cannot grant seats" in warning
    assert "clock" not in warning


def test_two_orders_at_the_limit_are_no_error(site):
    site.buy("a", "FEATURE F 1.0 permanent 9000000").buy("b", "FEATURE F 2.0 1-jan-2031 9000000")
    assert site.start().checkout("a", version="2.0") == 201


def test_reread_and_lint_show_the_combined_seats(site, capsys):
    site.buy("a", PERMANENT_10).start().buy("b", UPGRADE_2)
    site.options.write_text("RESERVE 11 F USER ann\nEXCLUDE F:VERSION=2.0 USER bob\n")
    result = site.run(site.admin.reread())
    assert result["features"] == {"F": 10}
    assert result["summary"] == [
        "F: 10 seats at a time, out of 10 of version 1.0 and 2 of version 2.0 until 2031-03-31"
    ]
    assert "to 10 at a time, out of 10 seats (version 1.0, perm" in result["changes"][0]
    assert cli.main(["license", "lint", str(site.license.parent), "--on", "2030-03-01"]) == 0
    for said in (capsys.readouterr().out, " ".join(result["warnings"])):
        assert "limit is 10, of which up to 2 can come from this line (version 2.0" in said
        assert "11 seats of F are reserved, but only 10 exist" in said
        assert "VERSION= is not enforced" in said
        assert not any(words in said for words in ("--add", "INCREMENT", "is not served"))


@pytest.mark.parametrize(
    "other, is_warned",
    [("1.0 permanent 5", True), ("2.0 permanent 2", True), ("2.0 permanent 5", False)],
)
def test_the_end_of_an_order_is_warned_of_only_if_seats_go(site, capsys, other, is_warned):
    site.buy("a", "FEATURE F 2.0 10-mar-2030 5 BORROW").buy("b", f"FEATURE F {other}").start()
    cli.main(["license", "lint", str(site.license.parent), "--on", "2030-03-01"])
    assert bool(site.warnings("license")) == ("expires in" in capsys.readouterr().out) == is_warned


def test_a_plain_renewal_is_served_alone(site):
    """Otherwise the metric of the next end would name the end of the old order."""
    site.buy("a", "FEATURE F 1.0 10-mar-2030 5").buy("b", "FEATURE F 1.0 10-mar-2031 5").start()
    assert len(site.node.files.lines["F"]) == 1


def test_an_unsigned_line_spoils_the_components_of_a_later_package():
    head = "SERVER lic1 ANY 27000\nVENDOR acme"
    packages = [f'PACKAGE S acme 1.0 COMPONENTS="{name}"' for name in "AB"]
    text = make_signed_license(PUBLISHER, head, *packages, "FEATURE S acme 1.0 permanent 1")
    text += 'INCREMENT S acme 1.0 permanent 9\nPACKAGE S acme 1.0 COMPONENTS="C"\n'
    seen = read_signed_license(text, [PUBLISHER.public])
    assert set(seen.seats) == seen.tampered == {"S", "A", "B"}


def test_clients_get_only_what_they_check():
    head = f"# secret\nSERVER lic1 ANY 27000 KEY={OWN.public.hex()}\n"
    head += 'VENDOR acme "/secret/bin" OPTIONS=/secret/acme.opt'
    text = make_signed_license(
        PUBLISHER,
        head,
        'FEATURE F acme 1.0 permanent 5 VENDOR_STRING="a # b=c\\" user_info="secret room" BORROW',
        'FEATURE G acme 1.0 permanent 1 NOTICE="Grüße \u2013 \\\n  Köln" \\\n# secret\n SN=1',
        'PACKAGE G acme COMPONENTS="A:2.0:3 B"',
    )
    text = f"Dear secret,\n\n{text.rstrip()} # secret\n"
    sent = format_client_license(read_license_file(text.encode()), date(2030, 1, 1))
    assert "secret" not in sent
    assert read_license_file(sent.encode()).problems == ()
    seen = read_signed_license(sent, [PUBLISHER.public])
    assert seen == read_signed_license(text, [PUBLISHER.public])
    assert set(seen.seats) == set("FGAB")
    assert seen.tampered == set()


def test_clients_get_the_package_of_a_renewal_when_the_add_on_before_it_ends(site):
    site.buy("a", 'PACKAGE S 1.0 COMPONENTS="F OLD"', "INCREMENT S 1.0 1-mar-2030 1")
    site.buy("b", 'PACKAGE S 1.0 COMPONENTS="F NEW"', "INCREMENT S 1.0 1-jan-2031 10").start()
    for first in ("OLD", "NEW"):
        text = site.node.guard.signer.license_text
        assert read_license_file(text.encode()).packages[0].components[1].name == first
        site.advance(DAY_S)
