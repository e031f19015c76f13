"""What the console shows and does, without a browser. See also tests/system/browser."""

import asyncio
import csv
import re
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from palclient import cli
from palserver.console.page_request import render_inline_code
from palserver.web import app
from tests.support.processes.console import ConsoleClient, hidden_fields, page_text, set_password
from tests.support.processes.servers import DAY_S, new_checkout_id

pytestmark = pytest.mark.real


@pytest.fixture
def admin(server):
    """Has a password, and can log in once the server runs."""
    assert set_password(server, fast_hash=True).returncode == 0
    return ConsoleClient(server)


def test_the_overview_has_what_status_and_usage_have(server):
    end = datetime.now(UTC) + timedelta(days=9)
    server.write_license(F="permanent 3 BORROW=720", G=f"{end:%d-%b-%Y} 7")
    server.start("--ttl", "86400", clock_offset_s=-7300).checkout(user="bob")
    server.checkout(user="cy", host="laptop", count=2, for_s=DAY_S)
    assert server.checkout(user="dee", queue=True).status == 202
    server.exec_python("clock_offset_s = 0")
    page = ConsoleClient(server).get_text()
    assert f"Single server master {server.servername}" in page
    assert "3 of 3 in use · 2 borrowed · 1 queued" in page
    assert re.search(r"bob pc7 1.0 1 2 h \d min held .* dee pc7 .* queued, position 1", page)
    assert re.search(r"cy laptop 1.0 2 2 h \d min borrowed until", page)
    assert f"G 1.0 7 {end:%Y-%m-%d}" in page
    assert "Install a new one, and run palserver reread." in page
    assert server.request("GET", "/").problem == "bad-request", "programs get no page"


def test_an_application_without_a_version_is_shown_by_its_name_alone(server):
    server.start().checkout(version="0", holder={"user": "bob", "host": "pc7", "app": "app.py"})
    page = ConsoleClient(server).get()
    assert "bob pc7 app.py 1 " in page_text(page)
    assert 'title="app.py"' in page.body


def test_commands_in_messages_become_code_and_all_text_is_escaped():
    assert render_inline_code("<b> `a <i>` it`s") == "&lt;b&gt; <code>a &lt;i&gt;</code> it`s"


def test_a_single_feature_without_holders_is_shown_with_no_hint_of_more(server):
    server.write_license(F="permanent 3")
    page = ConsoleClient(server.start()).get_text()
    assert "F 0 of 3 in use" in page
    assert "more features" not in page


def test_the_overview_and_status_show_rival_orders_line_by_line(server, capsys):
    server.write_license(F="permanent 10")
    upgrade = f"FEATURE F {server.vendor} 2.0 31-dec-2098 2 SIGN=0123ABCD\n"
    server.license_file.with_name("upgrade.lic").write_text(upgrade)
    server.start("--license", server.license_file.parent)
    page = ConsoleClient(server).get_text()
    assert "0 of 10 in use" in page
    assert "F 2.0 2 (of 10 shared between orders) 2098-12-31" in page
    assert "upgrade.lic" not in ConsoleClient(server).get().body
    assert cli.main(["status", "--usage", "--timeout=30", "--servers", server.servername]) == 0
    orders = "out of 10 of version 1.0 and 2 of version 2.0 until 2098-12-31"
    assert f"F: 0 of 10 in use\n  {orders}\n" in capsys.readouterr().out


def test_only_the_administrator_sees_more_than_the_usage_report(server, admin):
    server.write_license(F="permanent 3 DUP_GROUP=U")
    server.start("--trusted-proxy", "127.0.0.1")
    ids = new_checkout_id(), new_checkout_id()
    server.checkout(ids[0], headers={"X-Forwarded-For": "192.0.2.7"})
    server.checkout(ids[1], host="second")
    secrets = ("192.0.2.7", "second", "line 3")
    assert [each for each in secrets if each in admin.get().body] == []
    assert "ann" not in admin.get_text(q="192.0.2")
    admin.log_in()
    assert [each for each in secrets if each not in admin.get().body] == []
    assert "ann" in admin.get_text(q="192.0.2")
    pages = admin.get().body + admin.get("/console/events").body
    assert [each for each in ids if each in pages] == []


def test_with_access_keys_the_seats_need_a_key_or_the_login(server, admin, tmp_path):
    key = "0123456789abcdef-key"
    (tmp_path / "keys").write_text(key)
    server.write_license(SKETCH="permanent 3")
    server.start("--access-keys", tmp_path / "keys")
    server.checkout(feature="SKETCH", user="zoe", headers={"Authorization": f"Bearer {key}"})
    assert server.checkout(feature="SKETCH", user="stranger").status == 401
    assert not re.search("zoe|SKETCH", admin.get().body)
    assert "zoe" in ConsoleClient(server, Authorization=f"Bearer {key}").get_text()
    admin.log_in()
    pages = [admin.get_text(path) for path in ("/", "/console/events", "/console/reread")]
    assert "zoe" in pages[0]
    assert re.search("denial SKETCH stranger pc7 127.0.0.1 .*access key", pages[1])
    assert key not in "".join(pages)


def test_a_long_list_is_searched_and_paged(server):
    server.write_license(CAM="permanent 500", CAD="permanent 5")
    server.start().checkout(feature="CAD", user="Zoë")
    for number in range(130):
        server.checkout(feature="CAM", user=f"user{number:03}", host=f"pc{number % 2}")
    visitor = ConsoleClient(server)

    def users(**query):
        return re.findall(r"user\d+|Zoë", visitor.get_text(**query))

    assert len(users()) == 51
    assert users(q="USER12 @pc1") == [f"user12{n}" for n in range(1, 10, 2)]
    assert users(q="el") == []
    assert users(q="held cad") == ["Zoë"]
    assert users(q="ZOË") == users(q="cad") == ["Zoë"]
    assert users(feature="CAM") + users(feature="CAM", skip=100) == [
        f"user{n:03}" for n in range(130)
    ]
    assert "Nothing matches" in visitor.get_text(q="nobody", skip="-1e9")


def test_why_was_ann_denied(server, admin):
    server.start().checkout(user="bob", count=3)
    server.checkout()
    admin.log_in()
    found = admin.get_text("/console/events", user="ANN", kind="denials", since="1h")
    assert re.search(r"denial F ann pc7 127.0.0.1 3 of 3 .* Held by bob@pc7 \(3 seats\)", found)
    assert "checkout F bob" not in found
    assert "No matching events" in admin.get_text("/console/events", until="2020-01-01")
    assert admin.get("/console/events", since="teatime").status == 400


def test_the_chart_and_the_csv_are_those_of_the_report(server, admin):
    server.start().checkin(server.checkout(user="=cmd").body["id"])
    admin.log_in()
    (chart,) = re.findall("<svg.*?</svg>", admin.get("/console/usage").body, re.DOTALL)
    assert chart in server.run_command("report", "--html", "-").stdout.replace("\n", "")
    sent = admin.get("/console/usage.csv").body.removeprefix("\ufeff").splitlines()
    assert sent == server.run_command("report", "--csv", "-").stdout.splitlines()
    assert "'=cmd" in {cell for row in csv.reader(sent) for cell in row}
    assert "No usage was recorded" in admin.get_text("/console/usage", until="2020-01-01")
    assert admin.get("/console/usage", since="2031-01-02", until="2031-01-01").status == 400


def test_a_seat_is_freed_and_that_is_recorded(server, admin):
    server.start()
    held = [server.checkout(host=host).body["id"] for host in ("pc7", "pc8")]
    server.checkout(user="cy", for_s=DAY_S)
    admin.log_in()
    assert admin.submit("/console/free", feature="F", user="ann", host="pc7").status == 200
    assert [server.renews(each) for each in held] == [False, True]
    assert admin.submit("/console/free", feature="F", user="cy", host="pc7").status == 409
    assert admin.submit("/console/free", feature="F", user="cy", host="pc7", force=1).status == 200
    assert server.pool()["in_use"] == 1
    assert "remove F ann pc7 127.0.0.1 Freed by console." in admin.get_text("/console/events")


def test_a_reread_does_what_its_preview_has_shown(server, admin):
    server.start().checkout()
    admin.log_in()
    server.write_license(F="permanent 8 BORROW=720")
    preview = admin.get("/console/reread")
    assert "F: 8 seats" in page_text(preview)
    server.write_license(F="permanent 9 BORROW=720")
    assert admin.post("/console/reread", **hidden_fields(preview)).status == 409
    assert server.pool()["total"] == 3
    assert "files have been reloaded" in page_text(admin.submit("/console/reread"))
    assert server.pool()["total"] == 9
    server.license_file.write_text("nonsense")
    assert "Reread now" not in admin.get_text("/console/reread")
    server.write_license(G="permanent 1")
    assert admin.submit("/console/reread").status == 409
    assert admin.submit("/console/reread", {"force": 1}).status == 200
    assert server.pool("G")["total"] == 1
    assert "reread console 127.0.0.1 The files were reread" in admin.get_text("/console/events")


def test_names_stay_text_under_a_strict_policy(server, admin):
    name = "\"'><x-bad onfocus=1>{{7*7}}&amp;"
    server.start().checkout(user=name, host=name, count=3)
    server.checkout(user=name, feature=name)
    server.checkout()
    asked = dict.fromkeys(("user", "host", "feature", "q", "next", "kind"), name)
    answers = [admin.get("/console/login", **asked)]
    admin.log_in()
    for path in ("/", "/console/events", "/console/usage", "/console/free"):
        answers += [admin.get(path), admin.get(path, **asked)]
    assert all(name in page_text(answers[at]) for at in (1, 3, 5, 8))
    answers += [admin.get("/console/events", since=name), admin.get("/console/nothing")]
    answers.append(admin.submit("/console/free", feature="F", user=name, host=name))
    assert f"Released 3 seats of F held by {name}@{name}" in page_text(answers[-1])
    for answer in answers:
        assert not re.search(r"<x-bad|\sstyle=|<style|(src|href)=\"(?!/[^/]|/\")", answer.body)
        policy = answer.headers["content-security-policy"]
        assert policy.startswith("default-src 'none';")
        assert "frame-ancestors 'none'" in policy
        assert "unsafe" not in policy
    for path in set(re.findall(r'"(/console/static/[^"]+)"', answers[1].body)):
        assert admin.get(path).status == 200
    assert admin.get("/console/static/../login.py").status == 404


def test_it_waits_its_turn_as_a_report(server):
    server.start(clock_offset_s=0)
    server.exec_python("from palserver.web.scheduler import RequestScheduler; import asyncio")
    admitted = "asyncio.sleep(0, bucket.priority.name != 'REPORT')"
    server.exec_python(f"RequestScheduler.wait_for_admission = lambda _, bucket: {admitted}")
    busy = ConsoleClient(server).get()
    assert busy.problem == "overloaded"
    assert "retry-after" in busy.headers
    assert server.request("GET", "/healthz").status == 200


def test_holders_are_sorted_but_by_address_only_after_login(server, admin):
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

    def order(sort):
        return "".join(re.findall(r" u(\d) ", admin.get_text(sort=sort)))

    sorts = "", "user", "-user", "host", "-seats", "age", "address", "nonsense"
    assert list(map(order, sorts)) == ["231", "123", "321", "132", "312", "132", "231", "231"]
    admin.log_in()
    assert order("address") == "312"


@pytest.mark.long
def test_of_thousands_of_features_the_fullest_come_first(server):
    server.write_license(**{f"F{number}": "permanent 2" for number in range(2_000)})
    server.start(discard_log=True).checkout(feature="F7")
    server.checkout(feature="F1999", count=2)
    page = ConsoleClient(server).get_text()
    assert re.search("2,000 features, 1 of them full.* F1999 2 of 2 F7 1 of 2 F0 0 of 2", page)
    assert "F198 0 of 2" in page
    assert "F1998 0 of 2" not in page
    assert "F1998 0 of 2" in ConsoleClient(server).get_text(all=1)
    for number in range(100, 200):
        server.checkout(feature=f"F{number}")
    assert " 2 more features are in use" in ConsoleClient(server).get_text()


def test_the_usage_page_has_the_departments(server, admin):
    server.options_file.write_text("GROUP <b>design ann\nHOST_GROUP lab pc*\n")
    server.start().checkout()
    admin.log_in()
    page = admin.get_text("/console/usage")
    assert re.search(r"By group .* <b>design users 0.0 100 % 1 0 0 lab hosts 0.0 100 % 1", page)
    assert "usage is incomplete" not in page
    assert '"HOST_GROUP","lab"' in admin.get("/console/usage.csv", by="group").body
    assert "lab" not in admin.get("/console/usage.csv").body


def test_a_page_is_charged_for_all_its_work_and_not_for_waiting(monkeypatch):
    now_s, costs_s = [0.0], []
    monkeypatch.setattr(app, "perf_counter", lambda: now_s[0])

    async def page(*_):
        now_s[0] += 0.2
        asyncio.get_running_loop().call_soon(lambda: now_s.append(now_s.pop() + 30))
        await asyncio.sleep(0)
        now_s[0] += 0.1

    bucket = SimpleNamespace(record_cost=costs_s.append)
    fair_queue = SimpleNamespace(get_bucket=lambda *_: bucket)
    scheduler = SimpleNamespace(
        fair_queue=fair_queue, wait_for_admission=lambda _: asyncio.sleep(0, result=True)
    )
    asyncio.run(
        app.with_fair_scheduling(page, None, None, scheduler)({"client": ("::1", 1)}, None, None)
    )
    assert costs_s == [pytest.approx(0.3 + app.MAX_CHARGED_WAIT_S)]
