"""Client authorization with ``--access-keys``."""

import pytest

from palclient import CheckoutDenied, Client, cli

pytestmark = pytest.mark.real

OLD_KEY = "old-0123456789abcdef"
NEW_KEY = "new-0123456789abcdef"


def bearer_header(key):
    return {"Authorization": f"Bearer {key}"}


@pytest.fixture
def keys_file(tmp_path):
    """A file with `OLD_KEY` as Notepad might save it: UTF-16, CRLF, a comment and stray spaces."""
    path = tmp_path / "keys.txt"
    path.write_text(f"# the design office\r\n\r\n {OLD_KEY} \r\n", "utf-16")
    return path


def test_only_checkout_borrow_and_usage_require_access_key(server, keys_file):
    """Monitoring, renewals and check-ins need no key. Denials are counted and logged."""
    server.start("--access-keys", keys_file)
    # Only "Bearer OLD_KEY" is valid. Try no key, another key, a comment line from the key file, and
    # the right key without "Bearer".
    for headers in (
        None,
        bearer_header(NEW_KEY),
        bearer_header("# the design office"),
        {"Authorization": OLD_KEY},
    ):
        for response in (
            server.checkout(headers=headers),
            server.checkout(headers=headers, for_s=60),
            server.request("GET", "/v1/usage", headers=headers),
        ):
            assert response.status == 401
            assert response.problem == "unauthorized"
            assert response.headers["www-authenticate"] == "Bearer"

    for path in ("/v1/status", "/healthz", "/metrics"):
        assert server.request("GET", path).status == 200

    # With the key, a checkout, a borrow (``for_s``) and the usage report succeed.
    checkout_id = server.checkout(headers={"Authorization": f"bearer {OLD_KEY}"}).body["id"]
    assert server.checkout(headers=bearer_header(OLD_KEY), for_s=60).status == 201
    assert (
        server.request("GET", "/v1/usage", headers=bearer_header(OLD_KEY)).body["features"][0][
            "in_use"
        ]
        == 2
    )
    assert server.renews(checkout_id)
    assert server.checkin(checkout_id).body["returned"]

    # The server warns that keys are sent without TLS.
    assert [warning["kind"] for warning in server.status()["warnings"]] == ["access-keys"]
    # Four invalid headers were each denied a checkout and a borrow.
    assert 'feature="F",reason="unauthorized"} 8.0' in server.request("GET", "/metrics").body

    # Denials are recorded, but never with the key.
    server.kill()
    stored = b"".join(path.read_bytes() for path in server.state_dir.rglob("*") if path.is_file())
    assert b'DENIED: "F" ann@pc7' in stored
    assert b"0123456789abcdef" not in stored + server.log.encode()


def test_key_rotation_keeps_leases_and_rejects_empty_key_file(server, keys_file):
    checkout_id = (
        server.start("--access-keys", keys_file).checkout(headers=bearer_header(OLD_KEY)).body["id"]
    )
    # An empty file is rejected, so the old key is still required and still valid.
    keys_file.write_text("")
    assert server.run_command("reread").returncode == 2
    assert server.checkout().status == 401
    assert server.checkout(headers=bearer_header(OLD_KEY)).status == 201

    keys_file.write_text(NEW_KEY)
    assert server.run_command("reread").returncode == 0
    assert [server.checkout(headers=bearer_header(key)).status for key in (OLD_KEY, NEW_KEY)] == [
        401,
        201,
    ]
    assert server.renews(checkout_id)


@pytest.mark.long(each_python=True)
def test_check_reread_and_events_report_changed_access_keys(server, keys_file):
    """The commands summarize how the key file differs from the keys that the server has loaded."""
    server.start("--access-keys", keys_file)
    check_command = "check", "--license", server.license_file

    # While the file is unchanged, there is no summary.
    assert "Access keys" not in server.run_command(*check_command).stdout
    unchanged = server.run_command(*check_command, "--access-keys", keys_file)
    assert "Access keys:" not in unchanged.stdout
    assert "without TLS" in unchanged.stderr

    # Replace the only key with two new ones.
    keys_file.write_text(f"{NEW_KEY}\n{NEW_KEY}2")
    for command in (*check_command, "--access-keys", keys_file), ["reread"], ["events"]:
        assert "Access keys: 2 new, 1 removed." in server.run_command(*command).stdout


def test_denial_events_distinguish_missing_key_from_wrong_key(server, keys_file):
    server.start("--access-keys", keys_file).checkout(user="ann")
    server.checkout(user="bob", headers=bearer_header(NEW_KEY))
    missing_key_event, wrong_key_event = server.run_command(
        "events", "--denied"
    ).stdout.splitlines()
    assert "The server needs an access key." in missing_key_event
    assert "The access key is not valid." in wrong_key_event


@pytest.mark.parametrize(
    "text, expected_error",
    [
        (None, "cannot be read"),
        ("# only a comment here\n", "contains no access keys"),
        (f"{OLD_KEY}\nsecret-01234567\n", "line 2: an access key must have at least 16"),
        ("secret-0123456789 # office\n", "line 1: an access key may contain only ASCII"),
        (
            "LICENSE_ACCESS_KEY=secret-0123456789\n",
            "line 1: an access key must not be quoted or prefixed",
        ),
        ('"secret-0123456789"\n', "line 1: an access key must not be quoted or prefixed"),
    ],
)
def test_invalid_key_file_prevents_start_without_leaking_keys(
    server, tmp_path, text, expected_error
):
    if text is not None:
        (tmp_path / "bad").write_text(text)
    stderr = server.start_expecting_error("--access-keys", tmp_path / "bad")
    assert expected_error in stderr
    assert "secret-" not in stderr


@pytest.mark.parametrize(
    "flags",
    [
        "--access-keys secret-0123456789",
        "--access-keys=secret-01/23456789+A== --access-keys keys.txt",
        "--access-key secret-0123456789",
    ],
)
def test_key_passed_instead_of_file_name_is_not_echoed(server, flags):
    stderr = server.start_expecting_error(*flags.split())
    assert "--access-key" in stderr
    assert "secret-" not in stderr


def test_error_names_missing_key_file(server, tmp_path):
    """Errors mask arguments that look like keys, but must still show a long file name."""
    for name in ("the-keys-of-the-office.txt", tmp_path / "the-keys-of-the-office"):
        assert f"{name}: cannot be read" in server.start_expecting_error("--access-keys", name)


@pytest.mark.parametrize("quote", ['"', "'", ""])
def test_rejection_says_whether_key_is_in_quotes(server, keys_file, monkeypatch, capsys, quote):
    server.start("--access-keys", keys_file)
    monkeypatch.setenv("PALCLIENT_SERVERNAME", server.servername)
    monkeypatch.setenv("PALCLIENT_ACCESS_KEY", f"{quote}{NEW_KEY}{quote}")
    with Client() as client, pytest.raises(CheckoutDenied) as raised:
        client.checkout("F")
    messages = [str(raised.value)]
    for command in ["doctor"], ["status", "--usage"]:
        cli.main(command)
        messages.append("".join(capsys.readouterr()))
    for message in messages:
        assert ("Remove the quotes" in " ".join(message.split())) is bool(quote)
        assert NEW_KEY not in message
