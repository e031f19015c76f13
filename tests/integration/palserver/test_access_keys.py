"""``--access-keys``, seen on the wire."""

import pytest

pytestmark = pytest.mark.real

OLD, NEW = "old-0123456789abcdef", "new-0123456789abcdef"


def bearer(key):
    return {"Authorization": f"Bearer {key}"}


@pytest.fixture
def keys(tmp_path):
    path = tmp_path / "keys.txt"
    path.write_text(f"# the design office\r\n\r\n {OLD} \r\n", "utf-16")
    return path


def test_only_new_seats_and_the_usage_report_need_a_key(server, keys):
    server.start("--access-keys", keys)
    for headers in (None, bearer(NEW), bearer("# the design office"), {"Authorization": OLD}):
        for refused in (
            server.checkout(headers=headers),
            server.checkout(headers=headers, for_s=60),
            server.request("GET", "/v1/usage", headers=headers),
        ):
            assert refused.status == 401
            assert refused.problem == "unauthorized"
            assert refused.headers["www-authenticate"] == "Bearer"
    for path in ("/v1/status", "/healthz", "/metrics"):
        assert server.request("GET", path).status == 200
    held = server.checkout(headers={"Authorization": f"bearer {OLD}"}).body["id"]
    assert server.checkout(headers=bearer(OLD), for_s=60).status == 201
    assert (
        server.request("GET", "/v1/usage", headers=bearer(OLD)).body["features"][0]["in_use"] == 2
    )
    assert server.renews(held)
    assert server.checkin(held).body["returned"]
    assert [each["kind"] for each in server.status()["warnings"]] == ["access-keys"]
    assert 'feature="F",reason="unauthorized"} 8.0' in server.request("GET", "/metrics").body
    server.kill()
    stored = b"".join(each.read_bytes() for each in server.state_dir.rglob("*") if each.is_file())
    assert b'DENIED: "F" ann@pc7' in stored
    assert b"0123456789abcdef" not in stored + server.log.encode()


def test_a_rotation_takes_no_seat_and_a_slip_opens_nothing(server, keys):
    held = server.start("--access-keys", keys).checkout(headers=bearer(OLD)).body["id"]
    keys.write_text("")
    assert server.run_command("reread").returncode == 2
    assert server.checkout().status == 401
    assert server.checkout(headers=bearer(OLD)).status == 201
    keys.write_text(NEW)
    assert server.run_command("reread").returncode == 0
    assert [server.checkout(headers=bearer(key)).status for key in (OLD, NEW)] == [401, 201]
    assert server.renews(held)


def test_a_change_of_keys_is_announced_and_recorded(server, keys):
    server.start("--access-keys", keys)
    check = "check", "--license", server.license_file
    assert "Access keys" not in server.run_command(*check).stdout
    unchanged = server.run_command(*check, "--access-keys", keys)
    assert "Access keys:" not in unchanged.stdout
    assert "without TLS" in unchanged.stderr
    keys.write_text(f"{NEW}\n{NEW}2")
    for command in (*check, "--access-keys", keys), ["reread"], ["events"]:
        assert "Access keys: 2 new, 1 removed." in server.run_command(*command).stdout


def test_the_events_tell_a_missing_key_from_a_wrong_one(server, keys):
    server.start("--access-keys", keys).checkout(user="ann")
    server.checkout(user="bob", headers=bearer(NEW))
    ann, bob = server.run_command("events", "--denied").stdout.splitlines()
    assert "The server needs an access key." in ann
    assert "The access key is not valid." in bob


@pytest.mark.parametrize(
    "text, words",
    [
        (None, "cannot be read"),
        ("# only a comment here\n", "contains no access keys"),
        (f"{OLD}\nsecret-01234567\n", "line 2: an access key must have at least 16"),
        ("secret-0123456789 # office\n", "line 1: an access key may contain only ASCII"),
        (
            "LICENSE_ACCESS_KEY=secret-0123456789\n",
            "line 1: an access key must not be quoted or prefixed",
        ),
        ('"secret-0123456789"\n', "line 1: an access key must not be quoted or prefixed"),
    ],
)
def test_a_file_without_good_keys_is_refused(server, tmp_path, text, words):
    if text is not None:
        (tmp_path / "bad").write_text(text)
    said = server.start_expecting_error("--access-keys", tmp_path / "bad")
    assert words in said
    assert "secret-" not in said


@pytest.mark.parametrize(
    "flags",
    [
        "--access-keys secret-0123456789",
        "--access-keys=secret-01/23456789+A== --access-keys keys.txt",
        "--access-key secret-0123456789",
    ],
)
def test_a_key_in_place_of_the_file_is_not_shown(server, flags):
    said = server.start_expecting_error(*flags.split())
    assert "--access-key" in said
    assert "secret-" not in said


def test_a_missing_file_is_named(server, tmp_path):
    for name in ("the-keys-of-the-office.txt", tmp_path / "the-keys-of-the-office"):
        assert f"{name}: cannot be read" in server.start_expecting_error("--access-keys", name)
