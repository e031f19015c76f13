"""The password of the console, who may log in, and the sessions."""

import http.client
import json
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from urllib.parse import urlencode

import pytest
import trustme
from starlette.requests import Request

from palserver import clock
from palserver.console.login import LOCAL_CLIENT, LoginThrottle, is_local_request
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.processes.console import (
    PASSWORD,
    ConsoleClient,
    hidden_fields,
    page_text,
    set_password,
)
from tests.support.processes.servers import HOST

pytestmark = pytest.mark.real

CLOSED = ("events", "usage", "usage.csv", "free", "reread")


@pytest.fixture
def admin(server):
    """Has a password, and can log in once the server runs."""
    assert set_password(server, fast_hash=True).returncode == 0
    return ConsoleClient(server)


def test_nobody_logs_in_until_a_password_is_set(server):
    visitor = ConsoleClient(server.start())
    assert "No password is set" in visitor.get_text("/console/login")
    assert [visitor.log_in(each).status for each in ("", "admin")] == [401, 401]
    assert {visitor.get(f"/console/{name}").status for name in CLOSED} == {303}
    assert {visitor.post(f"/console/{name}").status for name in ("free", "reread")} == {401}
    for line in ("", "\n", "short\n", b"Gr\xfc\xdfe aus K\xf6ln\n", PASSWORD.encode("utf-16-le")):
        assert set_password(server, line).returncode == 2
    assert set_password(server, f"\ufeff{PASSWORD} \r\nmore").returncode == 0
    assert visitor.log_in("wrong").status == 401
    answer = visitor.log_in(PASSWORD.replace("ö", "o\u0308"), next="/console/events?user=ann")
    assert answer.status == 303
    assert answer.headers["location"] == "/console/events?user=ann"
    assert "HttpOnly" in answer.headers["set-cookie"]
    assert "SameSite=lax" in answer.headers["set-cookie"]
    assert {visitor.get(f"/console/{name}").status for name in CLOSED} == {200}
    assert visitor.get("/console/login", next="//example.org").headers["location"] == "/"
    stored = b"".join(each.read_bytes() for each in server.state_dir.glob("[ped]*"))
    assert b"battery" not in stored
    assert json.loads((server.state_dir / "password.json").read_text())["version"] == 1


def test_what_ends_a_session(server, admin):
    server.start(clock_offset_s=0)
    admin.log_in()
    copied = ConsoleClient(server, **admin.headers)
    assert not ConsoleClient(server, Cookie=admin.headers["Cookie"][:-6] + "AAAAAA").is_logged_in
    assert admin.post("/console/logout", **hidden_fields(admin.get())).status == 303
    assert not copied.is_logged_in
    for end in (
        lambda: server.exec_python("clock_offset_s += 13 * 3600"),
        lambda: set_password(server, fast_hash=True),
        lambda: server.run_command("password", "--remove"),
    ):
        admin.log_in()
        assert admin.is_logged_in
        end()
        assert not admin.is_logged_in
    assert admin.log_in().status == 401


@pytest.mark.parametrize("content", ["", "[]", '{"version": 2}'])
def test_a_damaged_password_admits_nobody_and_can_be_replaced(server, admin, content):
    (server.state_dir / "password.json").write_text(content)
    server.start()
    refused = admin.log_in()
    assert refused.status == 401
    assert "Cannot read password.json" in page_text(refused)
    set_password(server, fast_hash=True)
    assert admin.log_in().status == 303


def test_without_tls_only_a_direct_visitor_logs_in(server, admin):
    server.start("--alias", "lic.example", "--trusted-proxy", HOST)
    assert admin.log_in().status == 303
    for headers in (
        {"Host": "lic.example"},
        {"Host": "192.0.2.1"},
        {"X-Forwarded-For": "127.0.0.1"},
        {"X-Forwarded-Proto": "http"},
        {"Forwarded": "for=192.0.2.7"},
        {"X-Real-IP": "192.0.2.7"},
        {"Via": "1.1 proxy"},
    ):
        visitor = ConsoleClient(server, **admin.headers, **headers)
        assert visitor.is_logged_in is False, headers
        assert visitor.log_in().status == 403, headers
        assert 'name="password"' not in visitor.get("/console/login").body
    assert ConsoleClient(server, Host=f"[::1]:{server.port}").log_in().status == 303
    proxied = ConsoleClient(server, Host="lic.example", X_Forwarded_Proto="https").log_in()
    assert "Secure" in proxied.headers["set-cookie"]


@pytest.mark.parametrize(
    "address, is_local",
    [("127.0.0.1", True), ("::1", True), ("192.0.2.7", False), ("::ffff:192.0.2.7", False)],
)
def test_another_machine_is_not_direct_though_it_asks_for_localhost(address, is_local):
    scope = {"type": "http", "client": (address, 50000), "headers": [(b"host", b"localhost")]}
    assert is_local_request(Request(scope)) == is_local


@pytest.mark.usefixtures("admin")
def test_with_tls_any_visitor_logs_in_and_only_a_trusted_proxy_can_claim_it(server, tmp_path):
    assert ConsoleClient(server.start(), X_Forwarded_Proto="https").log_in().status == 403
    server.kill()
    authority, context = trustme.CA(), ssl.create_default_context()
    authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(tmp_path / "tls.pem")
    authority.configure_trust(context)
    server.start("--tls-cert", tmp_path / "tls.pem", "--alias", "lic.example")
    https = http.client.HTTPSConnection(HOST, server.port, timeout=WAIT_TIMEOUT_S, context=context)
    with closing(https):
        form = urlencode({"password": PASSWORD})
        https.request("POST", "/console/login", form, {"Host": "lic.example"})
        cookie = https.getresponse().getheader("set-cookie")
    assert cookie.startswith("__Host-")
    assert "Secure" in cookie


def test_other_sites_are_refused(server, admin):
    held = server.start().checkout().body["id"]
    admin.log_in()
    form = hidden_fields(admin.get("/console/free", feature="F", user="ann", host="pc7"))
    for headers in (
        {"Origin": "https://example.org"},
        {"Origin": "null"},
        {"Origin": f"http://{HOST}:1"},
        {"Sec-Fetch-Site": "same-site"},
    ):
        assert admin.post("/console/free", headers, **form).status == 403
        assert admin.post("/console/login", headers, password=PASSWORD).status == 403
    refused = admin.post("/console/free", {"Sec-Fetch-Site": "cross-site"}, **form)
    assert "Open the console directly" in refused.body
    assert admin.post("/console/free", **form | {"token": "é"}).status == 403
    without_token = {name: value for name, value in form.items() if name != "token"}
    for path in ("/console/free", "/console/reread", "/console/logout"):
        for token in ({}, {"token": ""}, {"token": form["token"][:-1]}):
            assert admin.post(path, **without_token, **token).status == 403
    assert admin.post("/console/login", password="x" * 20_000).status == 413
    assert server.renews(held)
    foreign = ConsoleClient(server, Host="example.org", Sec_Palclient="1").get()
    assert foreign.status == 403
    assert "ann" not in foreign.body
    own = {"Origin": f"http://{HOST}:{server.port}", "Sec-Fetch-Site": "same-origin"}
    assert admin.post("/console/free", own, **form).status == 200


def test_wrong_passwords_are_slowed_also_when_sent_at_once(server, admin):
    server.start()
    with ThreadPoolExecutor(8) as pool:
        statuses = sorted(
            pool.map(lambda n: ConsoleClient(server).log_in(f"no {n}").status, range(8))
        )
    assert statuses == [401] * 5 + [429] * 3
    refused = admin.log_in()
    assert refused.status == 429
    assert int(refused.headers["retry-after"]) > 0
    set_password(server, fast_hash=True)
    assert admin.log_in().status == 303
    assert admin.get_text("/console/events").count("The password was wrong.") == 5


def test_the_waits_grow_and_many_addresses_do_not_lock_out_the_server_itself(monkeypatch):
    now, throttle, waits = [0.0], LoginThrottle(), []
    monkeypatch.setattr(clock, "elapsed_s", lambda: now[0])
    for _ in range(22):
        waits.append(throttle.try_attempt("192.0.2.7"))
        now[0] += waits[-1]
    assert list(filter(None, waits)) == [15, 30, 60, 120, 240, 480, 900, 900, 900]
    assert sum(not throttle.try_attempt(f"2001:db8::{n}") for n in range(100)) == 30
    assert throttle.try_attempt(LOCAL_CLIENT) == 0


def test_two_tunnels_on_localhost_have_a_cookie_each(server):
    """Both servers may have the same port, and a browser keeps one cookie for each name."""
    set_password(server, fast_hash=True)
    server.start()
    tunnels = [ConsoleClient(server, Host=f"localhost:{port}") for port in (27001, 27002)]
    for each in tunnels:
        each.log_in()
    jar = dict(each.headers["Cookie"].split("=", 1) for each in tunnels)
    assert len(jar) == 2
    for each in tunnels:
        each.headers["Cookie"] = "; ".join(map("=".join, jar.items()))
    assert [each.is_logged_in for each in tunnels] == [True, True]


def test_wrong_passwords_from_one_machine_slow_down_no_other(server, admin):
    server.start("--alias", "lic.example", "--trusted-proxy", HOST)
    proxied = {"Host": "lic.example", "X_Forwarded_Proto": "https"}
    guesser, other = (
        ConsoleClient(server, X_Forwarded_For=f"192.0.2.{n}", **proxied) for n in (7, 8)
    )
    assert [guesser.log_in("wrong").status for _ in range(6)] == [401] * 5 + [429]
    assert [other.log_in().status, admin.log_in().status] == [303, 303]


def test_programs_get_no_page_and_a_wrong_method_is_named(server):
    assert server.start().request("GET", "/").problem == "bad-request"
    refused = ConsoleClient(server).get("/console/logout")
    assert refused.status == 405
    assert refused.headers["allow"] == "POST"
