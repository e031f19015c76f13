"""Which files ``palclient license new --like`` reads, and where it may write."""

from __future__ import annotations

import shlex
import shutil
from pathlib import Path

import pytest

from palclient import cli, read_license_file
from tests.support.license_cli import FIRST_ORDER, NEXT_TERM, RENEWAL, OrderDesk
from tests.support.systems import needs_posix

ADD = "--add --feature CAD=1"


def write_order(path, like, flags=ADD):
    """Run ``license new`` for any path, and return its exit code."""
    arguments = [path, "--like", like, "--key", "publisher.pem", *flags.split()]
    return cli.main(["license", "new", *arguments])


@pytest.fixture
def site(desk):
    """The customer's directory, beside an outbox and with an empty subdirectory."""
    Path("site", "2090").mkdir(parents=True)
    Path("outbox").mkdir()
    desk.orders[0].rename("site/1.lic")
    return Path("site")


def test_directory_may_have_other_files_and_copies(desk):
    added = desk.issue("--add --feature CAD=2 --version 2")
    text = added.read_text("utf-8")
    Path("2 - Copy.lic").write_text(text, "utf-16", newline="\r\n")
    Path("2.lic.txt").write_text(text, "utf-8")
    Path("._2.lic").write_bytes(b"\0\5\x16\7")
    Path("invoice.pdf").write_bytes(b"%PDF\0")
    Path("old.lic").mkdir()
    added.rename("ORDER 2.LIC")
    desk.issue("--replace --feature CAD=99 --version 2").rename("3.lic.bak")
    desk.issue("")
    assert desk.describe() == {"CAD": "7 of 1.5, 2 of 2"}


@pytest.mark.parametrize("name", ["2.lic.txt", "2.txt", "2", "2090/2.lic"])
def test_order_that_is_not_read_is_named(desk, capsys, name):
    Path("2090").mkdir()
    desk.issue("--add --feature CAD=2").rename(name)
    error = desk.refuse(capsys, "--hostids 0d01,0e01,0f01")
    assert f"{Path(name)} is an order for these servers" in error


@needs_posix("symbolic links")
@pytest.mark.parametrize("name, like", [("2.lic", "site/1.lic"), ("2090/2.LIC", "site")])
def test_unreadable_order_is_named(site, capsys, name, like):
    """Root may read any file, so broken links stand in for files without permission."""
    (site / "invoice.pdf").symlink_to("offline")
    assert write_order("outbox/1.lic", like) == 0
    (site / name).symlink_to("offline")
    assert write_order("outbox/2.lic", like) == 2
    assert f"{site / name} may be an order" in capsys.readouterr().err


def test_order_for_other_servers_is_rejected(desk, capsys):
    desk.sign("FEATURE CAD acme 1 permanent 1")
    assert "This file is for other servers" in desk.refuse(capsys, ADD)


def test_empty_directory_is_rejected(desk, capsys):
    Path("empty").mkdir()
    assert "empty has no license file" in desk.refuse(capsys, "--feature CAD=1", like="empty")


@pytest.mark.usefixtures("site")
def test_existing_file_is_not_overwritten(capsys):
    shutil.copy("site/1.lic", "site/draft.lic")
    assert write_order("site/draft.lic", "site") == 2
    assert "counts as sold" in capsys.readouterr().err


@pytest.mark.parametrize(
    "path, like",
    [
        ("site/2.txt", "site"),
        ("site/.2.lic", "site"),
        ("site/2090/2.lic", "site"),
        ("outbox/../site/2090/2.lic", "site"),
        ("site/2.txt", "site/1.lic"),
    ],
)
@pytest.mark.usefixtures("site")
def test_order_is_not_written_where_it_would_be_overlooked(capsys, path, like):
    assert write_order(path, like) == 2
    assert "ends in .lic" in capsys.readouterr().err
    assert not Path(path).exists()


@needs_posix("symbolic links")
@pytest.mark.parametrize("link, target", [("site/link", "outbox"), ("link", "site/2090")])
def test_link_does_not_hide_subdirectory(site, capsys, link, target):
    Path(link).symlink_to(Path(target).absolute())
    assert write_order(f"{link}/2.lic", str(site)) == 2
    assert "would not be read" in capsys.readouterr().err


@pytest.mark.parametrize(
    "path, like",
    [
        ("quote.txt", "site"),
        ("outbox/2.lic", "site"),
        ("site/../outbox/2.lic", "site"),
        ("outbox/2.lic", "site/1.lic"),
        ("site/2090/2.lic", "site/1.lic"),
    ],
)
def test_order_may_be_written_outside_directory(site, capsys, path, like):
    assert write_order(path, like) == 0
    assert f"Once you send it, it belongs in {site.absolute()}," in capsys.readouterr().out
    assert write_order("site/3.lic", like) == 0
    output = capsys.readouterr().out
    assert ": 6 seats" in output
    assert "belongs in" not in output


@pytest.mark.usefixtures("site")
def test_move_does_not_overlook_orders_of_new_servers(capsys):
    assert write_order("outbox/1.lic", "site", "--hostids 0d01,0e01,0f01") == 0
    assert write_order("outbox/2.lic", "site", "--hostids 0d01,0e01,0f01") == 2
    assert "1.lic is already an order for the new servers" in capsys.readouterr().err


def test_quote_beside_file_supplies_no_term(desk, capsys):
    quote = "--feature CAD=50 --version 9 --expires permanent --borrow 99 --servers 1@x,1@y,1@z"
    desk.issue(quote).rename("quote.lic")
    first = read_license_file(desk.orders[0])
    order = read_license_file(desk.issue(ADD, like=desk.orders[0]))
    [line] = order.features
    assert (line.version, str(line.expiry), line.attribute("BORROW")) == ("1.5", "2090-12-31", "72")
    assert order.servers == first.servers
    assert "count as sold: 1.lic, quote.lic." in capsys.readouterr().out
    error = desk.refuse(capsys, "--replace --feature CAD=7", like=desk.orders[0])
    assert "would lose terms" in error
    assert "count as sold: 1.lic, 3.lic, quote.lic." in error


@pytest.mark.parametrize("renewal", ["--expires 2091-12-31", RENEWAL])
def test_file_of_added_seats_does_not_lower_terms(desk, capsys, renewal):
    added = desk.issue("--add --feature CAD=2 --version 1 --borrow 1")
    error = desk.refuse(capsys, f"--replace --feature CAD=7 {renewal}", like=added)
    assert "specify --version, --borrow" in error


@pytest.mark.parametrize("latest", [ADD, "--feature PRO=1"])
def test_file_without_main_order_supplies_no_expiry(desk, capsys, latest):
    error = desk.refuse(capsys, "--replace --feature CAD=7", like=desk.issue(latest))
    assert "--expires" in error
    assert "pass the directory" in error


def test_older_file_does_not_cancel_renewal_beside_it(desk, capsys):
    desk.issue(f"--replace --feature CAD=9 {RENEWAL}")
    flags = "--replace --feature CAD=3"
    assert "pass the directory" in desk.refuse(capsys, flags, like=desk.orders[0])
    desk.issue(f"{flags} --expires 2090-12-31", like=desk.orders[0])
    assert desk.count_seats() == {"CAD": 3}
    assert desk.count_seats(NEXT_TERM) == {"CAD": 9}


def test_renewal_beside_file_for_any_host_is_not_repeated(working_directory, capsys):
    """Without a host ID or a server key, the renewal could be another customer's."""
    desk = OrderDesk(working_directory)
    terms = "--feature CAD=5 --expires 2090-12-31"
    first = desk.issue(f"--servers 1@a --hostids ANY {terms}", like=None)
    desk.issue(ADD, like=first)
    flags = "--replace --expires 2090-12-31 --feature CAD="
    desk.issue(f"{flags}4", like=first)
    desk.issue(f"--replace --feature CAD=9 {RENEWAL}", like=first)
    error = desk.refuse(capsys, f"{flags}3", like=first)
    assert f"start on {NEXT_TERM} may be another customer's" in error
    desk.issue(f"{flags}3")
    assert desk.count_seats(NEXT_TERM) == {"CAD": 9}


def test_file_ignores_unrelated_neighbors(desk):
    added = desk.issue("--add --feature CAD=2")
    desk.sign("FEATURE CAD acme 9 permanent 1", "other-customer.lic")
    higher = shlex.split(FIRST_ORDER.replace("--version 1.5", "--version 9"))
    assert cli.main(["license", "new", "other-key.lic", *higher]) == 0
    Path("empty.dat").touch()
    renewal = desk.issue("--replace --feature CAD=7 --expires 2091-12-31", like=added)
    assert read_license_file(renewal).features[0].version == "1.5"


def test_each_order_can_follow_file_before_it(desk, capsys):
    for flags, seats in [
        ("--add --feature CAD=2 --feature PDF=1", {"CAD": 7, "PDF": 1}),
        ("--replace --feature CAD=7 --feature PDF=1 --expires 2091-12-31", {"CAD": 7, "PDF": 1}),
        ("--replace --feature CAD=7 --version 2", {"CAD": 7, "PDF": 1}),
        ("--replace --feature CAD=4 --drop PDF", {"CAD": 4}),
    ]:
        desk.issue(flags, like=desk.orders[-1])
        assert desk.count_seats() == seats
    assert desk.describe(NEXT_TERM) == {"CAD": "4 of 2"}
    assert "Warning" not in capsys.readouterr().err
