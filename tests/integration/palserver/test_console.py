"""The web console's pages and actions, without a browser. See also tests/system/browser."""

import asyncio
import csv
import re
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from palclient import cli
from palserver.console.page_request import render_inline_code
from palserver.web import app
from tests.support.processes.console import ConsoleClient, hidden_fields, page_text
from tests.support.processes.servers import DAY_S, new_checkout_id

pytestmark = pytest.mark.real


def test_overview_shows_server_state_holders_queue_and_licenses(server):
    expiry = datetime.now(UTC) + timedelta(days=9)
    server.write_license(F="permanent 3 BORROW=720", G=f"{expiry:%d-%b-%Y} 7")
    # Check out the seats two hours in the past.
    server.start("--ttl", "86400", clock_offset_s=-7300).checkout(user="bob")
    server.checkout(user="cy", host="laptop", count=2, for_s=DAY_S)
    server.exec_python("clock_offset_s = 0")
    # A request that was queued before the clock moved would expire.
    assert server.checkout(user="dee", queue=True).status == 202

    page = ConsoleClient(server).get_text()
    assert f"Single server master {server.servername}" in page
    assert "3 of 3 in use · 2 borrowed · 1 queued" in page

    # The columns are user, host, version, seats, age and state.
    assert re.search(r"bob pc7 1.0 1 2 h \d min held .* dee pc7 .* queued, position 1", page)
    assert re.search(r"cy laptop 1.0 2 2 h \d min borrowed until", page)
    # G is listed with its expiry date, which is near enough to cause a warning.
    assert f"G 1.0 7 {expiry:%Y-%m-%d}" in page
    assert "Install a new one, and run palserver reread." in page
    # Unlike a browser, an API client gets an error instead of the page.
    assert server.request("GET", "/").problem == "bad-request", "programs get no page"


def test_overview_omits_version_if_application_requested_none(server):
    # Version "0" means that none was requested.
    server.start().checkout(version="0", holder={"user": "bob", "host": "pc7", "app": "app.py"})
    page = ConsoleClient(server).get()
    # The columns are user, host, application and seats.
    assert "bob pc7 app.py 1 " in page_text(page)
    assert 'title="app.py"' in page.body


def test_render_inline_code_converts_backticks_and_escapes_html():
    assert render_inline_code("<b> `a <i>` it`s") == "&lt;b&gt; <code>a &lt;i&gt;</code> it`s"


def test_overview_of_single_unused_feature_has_no_more_features_hint(server):
    server.write_license(F="permanent 3")
    page = ConsoleClient(server.start()).get_text()
    assert "F 0 of 3 in use" in page
    assert "more features" not in page


def test_overview_and_status_list_overlapping_orders_separately(server, capsys):
    """An order is a purchased license. Here, a second one upgrades two of ten seats to 2.0.

    Both orders must be listed, but the total stays at ten seats instead of twelve.
    """
    server.write_license(F="permanent 10")
    upgrade = f"FEATURE F {server.vendor} 2.0 31-dec-2098 2 SIGN=0123ABCD\n"
    server.license_file.with_name("upgrade.lic").write_text(upgrade)
    server.start("--license", server.license_file.parent)

    page = ConsoleClient(server).get_text()
    assert "0 of 10 in use" in page
    assert "F 2.0 2 (of 10 shared between orders) 2098-12-31" in page
    # Anonymous visitors do not see file names.
    assert "upgrade.lic" not in ConsoleClient(server).get().body

    assert cli.main(["status", "--usage", "--timeout=30", "--servers", server.servername]) == 0

    orders = "out of 10 of version 1.0 and 2 of version 2.0 until 2098-12-31"
    assert f"F: 0 of 10 in use\n  {orders}\n" in capsys.readouterr().out


def test_status_says_named_but_shows_no_idle_name(server, capsys):
    server.write_license(F="permanent 2 USER_BASED", G="permanent 1")
    server.options_file.write_text("GROUP team ann idris olga\nINCLUDE F GROUP team\n")
    server.start().checkout(user="ann")
    command = ["status", "--usage", "--timeout=30", "--servers", server.servername]

    cli.main(command)
    text = "".join(capsys.readouterr())
    assert "F: 1 of 2 in use (named users)\n" in text
    assert "G: 0 of 1 in use\n" in text
    cli.main([*command, "--json"])
    document = capsys.readouterr().out
    assert document.count('"named": true') == 1
    assert not re.search("idris|olga", text + document + ConsoleClient(server).get().body)


def test_overview_shows_private_details_only_after_login(server, admin):
    server.write_license(F="permanent 3 DUP_GROUP=U")
    server.start("--trusted-proxy", "127.0.0.1")
    checkout_ids = new_checkout_id(), new_checkout_id()
    server.checkout(checkout_ids[0], headers={"X-Forwarded-For": "192.0.2.7"})
    server.checkout(checkout_ids[1], host="second")

    # A client's address, a host that shares another's seat, and a position in the license file.
    private_details = ("192.0.2.7", "second", "line 3")
    assert [text for text in private_details if text in admin.get().body] == []
    assert "ann" not in admin.get_text(q="192.0.2")

    admin.log_in()
    assert [text for text in private_details if text not in admin.get().body] == []
    assert "ann" in admin.get_text(q="192.0.2")

    # Checkout IDs stay hidden even from the administrator.
    pages = admin.get().body + admin.get("/console/events").body
    assert [text for text in checkout_ids if text in pages] == []


def test_overview_hides_usage_without_access_key_or_login(server, admin, tmp_path):
    key = "0123456789abcdef-key"
    (tmp_path / "keys").write_text(key)
    server.write_license(SKETCH="permanent 3")
    server.start("--access-keys", tmp_path / "keys")
    server.checkout(feature="SKETCH", user="zoe", headers={"Authorization": f"Bearer {key}"})
    assert server.checkout(feature="SKETCH", user="stranger").status == 401
    # An anonymous visitor sees no user or feature. The access key or a login reveals them.
    assert not re.search("zoe|SKETCH", admin.get().body)
    assert "zoe" in ConsoleClient(server, Authorization=f"Bearer {key}").get_text()

    admin.log_in()
    pages = [admin.get_text(path) for path in ("/", "/console/events", "/console/reread")]
    assert "zoe" in pages[0]
    assert re.search("denial SKETCH stranger pc7 127.0.0.1 .*access key", pages[1])
    assert key not in "".join(pages)


def test_holder_list_supports_search_and_pagination(server):
    server.write_license(CAM="permanent 500", CAD="permanent 5")
    server.start().checkout(feature="CAD", user="Zoë")
    for number in range(130):
        server.checkout(feature="CAM", user=f"user{number:03}", host=f"pc{number % 2}")
    visitor = ConsoleClient(server)

    def listed_users(**query):
        return re.findall(r"user\d+|Zoë", visitor.get_text(**query))

    # The two features split a page of 100 rows: 50 for CAM, and CAD's only holder.
    assert len(listed_users()) == 51
    # All terms must match, regardless of case. Users with odd numbers are on pc1.
    assert listed_users(q="USER12 @pc1") == [f"user12{n}" for n in range(1, 10, 2)]

    # A state such as "held" matches only as a whole word.
    assert listed_users(q="el") == []
    assert listed_users(q="held cad") == ["Zoë"]
    assert listed_users(q="ZOË") == listed_users(q="cad") == ["Zoë"]
    # A single feature gets 100 rows per page. ``skip`` is the offset, and may be malformed.
    assert listed_users(feature="CAM") + listed_users(feature="CAM", skip=100) == [
        f"user{n:03}" for n in range(130)
    ]
    assert "Nothing matches" in visitor.get_text(q="nobody", skip="-1e9")


def test_events_page_filters_denials_and_shows_who_held_seats(server, admin):
    server.start().checkout(user="bob", count=3)
    # The default user, ann, is denied because bob holds all three seats.
    server.checkout()
    admin.log_in()
    page = admin.get_text("/console/events", user="ANN", kind="denials", since="1h")
    assert re.search(r"denial F ann pc7 127.0.0.1 3 of 3 .* Held by bob@pc7 \(3 seats\)", page)
    assert "checkout F bob" not in page
    assert "No matching events" in admin.get_text("/console/events", until="2020-01-01")
    assert admin.get("/console/events", since="teatime").status == 400


def test_usage_chart_and_csv_match_report_command(server, admin):
    """The web console's usage page must show the same data as ``palserver report``."""
    server.start().checkin(server.checkout(user="=cmd").body["id"])
    admin.log_in()
    days, levels = re.findall("<svg.*?</svg>", admin.get("/console/usage").body, re.DOTALL)
    html = server.run_command("report", "--html", "-").stdout.replace("\n", "")
    assert days in html
    assert levels in html

    csv_lines = admin.get("/console/usage.csv").body.removeprefix("\ufeff").splitlines()
    assert csv_lines == server.run_command("report", "--csv", "-").stdout.splitlines()
    # The apostrophe keeps spreadsheets from running the name as a formula.
    assert "'=cmd" in {cell for row in csv.reader(csv_lines) for cell in row}

    # A date range may be empty, but not reversed.
    assert "No usage was recorded" in admin.get_text("/console/usage", until="2020-01-01")
    assert admin.get("/console/usage", since="2031-01-02", until="2031-01-01").status == 400


def test_admin_can_release_seat_in_console_and_event_is_recorded(server, admin):
    """The default user, ann, holds a seat on two hosts, and cy has borrowed the third."""
    server.start()
    checkout_ids = [server.checkout(host=host).body["id"] for host in ("pc7", "pc8")]
    server.checkout(user="cy", for_s=DAY_S)
    admin.log_in()

    # Only the lease on the given host is revoked.
    assert admin.submit("/console/free", feature="F", user="ann", host="pc7").status == 200
    assert [server.renews(checkout_id) for checkout_id in checkout_ids] == [False, True]

    # A borrowed seat requires force.
    assert admin.submit("/console/free", feature="F", user="cy", host="pc7").status == 409
    assert admin.submit("/console/free", feature="F", user="cy", host="pc7", force=1).status == 200
    assert server.pool()["in_use"] == 1
    assert "remove F ann pc7 127.0.0.1 Freed by console." in admin.get_text("/console/events")


def test_reread_form_applies_only_previewed_changes(server, admin):
    """Reloading the license in the console takes two steps: a preview, and its confirmation.

    The server starts with three seats of F, one of them in use.
    """
    server.start().checkout()
    admin.log_in()
    server.write_license(F="permanent 8 BORROW=720")
    preview = admin.get("/console/reread")
    assert "F: 8 seats" in page_text(preview)

    # The file changes between preview and confirmation.
    server.write_license(F="permanent 9 BORROW=720")
    assert admin.post("/console/reread", **hidden_fields(preview)).status == 409
    assert server.pool()["total"] == 3

    # ``submit`` fetches a new preview and confirms it.
    assert "files have been reloaded" in page_text(admin.submit("/console/reread"))
    assert server.pool()["total"] == 9

    # An invalid file gets no confirmation button.
    server.license_file.write_text("nonsense")
    assert "Reread now" not in admin.get_text("/console/reread")

    # Dropping feature F, which is in use, requires force.
    server.write_license(G="permanent 1")
    assert admin.submit("/console/reread").status == 409
    assert admin.submit("/console/reread", {"force": 1}).status == 200
    assert server.pool("G")["total"] == 1
    assert "reread console 127.0.0.1 The files were reread" in admin.get_text("/console/events")


def test_pages_escape_client_input_and_set_content_security_policy(server, admin):
    """Inject HTML and template syntax through checkouts and query strings, as in an XSS attack."""
    markup = "\"'><x-bad onfocus=1>{{7*7}}&amp;"
    server.start().checkout(user=markup, host=markup, count=3)
    server.checkout(user=markup, feature=markup)
    server.checkout()

    query = dict.fromkeys(("user", "host", "feature", "q", "next", "kind"), markup)
    responses = [admin.get("/console/login", **query)]
    admin.log_in()
    for path in ("/", "/console/events", "/console/usage", "/console/free"):
        responses += [admin.get(path), admin.get(path, **query)]

    # The unfiltered overview, events and usage pages, and the filled-in form, show it as text.
    assert all(markup in page_text(responses[index]) for index in (1, 3, 5, 8))
    responses += [admin.get("/console/events", since=markup), admin.get("/console/nothing")]
    responses.append(admin.submit("/console/free", feature="F", user=markup, host=markup))
    assert f"Released 3 seats of F held by {markup}@{markup}" in page_text(responses[-1])

    # No page contains the injected tag, an inline style or an external URL.
    for response in responses:
        assert not re.search(r"<x-bad|\sstyle=|<style|(src|href)=\"(?!/[^/]|/\")", response.body)
        policy = response.headers["content-security-policy"]
        assert policy.startswith("default-src 'none';")
        assert "frame-ancestors 'none'" in policy
        assert "unsafe" not in policy

    # The overview's static files are served locally, without allowing path traversal.
    for path in set(re.findall(r'"(/console/static/[^"]+)"', responses[1].body)):
        assert admin.get(path).status == 200
    assert admin.get("/console/static/../login.py").status == 404


def test_console_is_rejected_as_low_priority_under_overload(server):
    server.start(clock_offset_s=0)
    # Make the server's scheduler reject only requests with the priority of reports.
    server.exec_python("from palserver.web.scheduler import RequestScheduler; import asyncio")
    admitted = "asyncio.sleep(0, bucket.priority.name != 'REPORT')"
    server.exec_python(f"RequestScheduler.wait_for_admission = lambda _, bucket: {admitted}")
    response = ConsoleClient(server).get()
    assert response.problem == "overloaded"
    assert "retry-after" in response.headers
    assert server.request("GET", "/healthz").status == 200


def test_holders_are_sortable_but_by_address_only_after_login(server, admin):
    server.write_license(F="permanent 9")
    server.start("--trusted-proxy", "127.0.0.1")
    for user, host, count, address in (
        ("u2", "WS-10", 1, 30),
        ("u3", "ws-9", 3, 4),
        ("u1", "a", 2, 9),
    ):
        server.checkout(
            user=user, host=host, count=count, headers={"X-Forwarded-For": f"10.0.0.{address}"}
        )

    def user_order(sort):
        """Return the order of the listed users, such as "231" for u2, u3, u1."""
        return "".join(re.findall(r" u(\d) ", admin.get_text(sort=sort)))

    checkout_order = "231"
    assert user_order("") == checkout_order
    assert user_order("user") == "123"
    assert user_order("-user") == "321"
    assert user_order("host") == "132"
    assert user_order("-seats") == "312"
    assert user_order("age") == "132"
    # Before a login, sorting by address is ignored like an unknown column.
    assert user_order("address") == checkout_order
    assert user_order("nonsense") == checkout_order

    admin.log_in()
    assert user_order("address") == "312"


@pytest.mark.long
def test_overview_of_many_features_lists_fullest_first(server):
    server.write_license(**{f"F{number}": "permanent 2" for number in range(2_000)})
    server.start(discard_log=True).checkout(feature="F7")
    server.checkout(feature="F1999", count=2)
    page = ConsoleClient(server).get_text()
    assert re.search("2,000 features, 1 of them full.* F1999 2 of 2 F7 1 of 2 F0 0 of 2", page)

    # Only 200 features are shown by default.
    assert "F198 0 of 2" in page
    assert "F1998 0 of 2" not in page
    assert "F1998 0 of 2" in ConsoleClient(server).get_text(all=1)

    # With 102 features in use, two exceed the limit of 100 holder tables.
    for number in range(100, 200):
        server.checkout(feature=f"F{number}")
    assert " 2 more features are in use" in ConsoleClient(server).get_text()


def test_usage_page_and_csv_show_totals_by_group(server, admin):
    server.options_file.write_text("GROUP <b>design ann\nHOST_GROUP lab pc*\n")
    # The default holder, ann@pc7, belongs to both groups.
    server.start().checkout()
    admin.log_in()
    page = admin.get_text("/console/usage")

    # The columns are group, type, hours, share, checkouts, denials, no seat and found full.
    assert re.search(r"By group .* <b>design users 0.0 100 % 1 0 0 0 lab hosts 0.0 100 % 1", page)
    assert "usage is incomplete" not in page

    # The CSV export includes groups only on request.
    assert '"HOST_GROUP","lab"' in admin.get("/console/usage.csv", by="group").body
    assert "lab" not in admin.get("/console/usage.csv").body


def test_rate_limit_counts_processing_time_but_caps_time_spent_waiting(monkeypatch):
    """Each request's duration is charged to its client's token bucket.

    A page that spends 30 s in an ``await`` does not keep the server busy, so little of that may
    count.
    """
    now_s = [0.0]
    costs_s = []
    monkeypatch.setattr(app, "perf_counter", lambda: now_s[0])

    async def render_page(*_):
        """Work for 0.3 s in total, with a wait of 30 s in between."""
        now_s[0] += 0.2
        asyncio.get_running_loop().call_soon(lambda: now_s.append(now_s.pop() + 30))
        await asyncio.sleep(0)
        now_s[0] += 0.1

    # A stub scheduler that admits every request and records its cost.
    bucket = SimpleNamespace(record_cost=costs_s.append)
    fair_queue = SimpleNamespace(get_bucket=lambda *_: bucket)
    scheduler = SimpleNamespace(
        fair_queue=fair_queue, wait_for_admission=lambda _: asyncio.sleep(0, result=True)
    )

    # Call the wrapped page as an ASGI application.
    asyncio.run(
        app.with_fair_scheduling(render_page, None, None, scheduler)(
            {"client": ("::1", 1)}, None, None
        )
    )
    assert costs_s == [pytest.approx(0.3 + app.MAX_CHARGED_WAIT_S)]
