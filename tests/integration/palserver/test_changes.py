"""``check`` and ``service --install`` beside a server that works. systemctl is a stand-in."""

import os
import re
import shutil
import socket
import subprocess
import sys
from contextlib import suppress
from datetime import UTC, datetime
from unittest.mock import Mock

import pytest
import trustme

import palserver.cli
from palclient import Client, PalError
from palclient.licenses.file.signing import read_key
from palserver.cli import main
from palserver.install import systemd
from palserver.install.program import split_windows_command
from tests.support.privileges import NOBODY, unprivileged_directory
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import HOST, ServerProcess
from tests.support.systems import needs_linux
from tools.markdown import ROOT, blocks

pytestmark = [pytest.mark.real, needs_linux("systemd, and setresuid")]
needs_root = pytest.mark.skipif(os.name != "posix" or os.geteuid() != 0, reason="needs root")


@pytest.fixture
def server():
    """In a folder that every account can read."""
    with unprivileged_directory() as folder, ServerProcess(folder) as made:
        folder.chmod(0o755)
        made.license_file.chmod(0o644)
        yield made


@pytest.fixture
def command(capsys):
    def execute(*words):
        capsys.readouterr()
        return main(list(map(str, words))), "".join(capsys.readouterr())

    return execute


@pytest.fixture
def systemctl(tmp_path, monkeypatch):
    monkeypatch.setattr(systemd, "UNIT_DIR", tmp_path)
    monkeypatch.setattr(systemd, "_systemctl", stand_in := Mock())
    monkeypatch.setattr("sys.executable", "/bin/sh")
    monkeypatch.setattr(
        "palserver.install.systemd.get_palserver_command", lambda: ["/opt/palserver"]
    )
    return stand_in


def unit():
    return (systemd.UNIT_DIR / "palserver.service").read_text()


def write(server, name, text, mode=0o644):
    (path := server.license_file.with_name(name)).write_text(text)
    path.chmod(mode)
    return path


def certificate(server, **terms):
    issued = trustme.CA().issue_cert(HOST, **terms)
    return write(server, "tls.pem", issued.private_key_and_cert_chain_pem.bytes().decode())


def test_check_uses_the_settings_of_the_running_server(server, command):
    server.start("--tls-cert", certificate(server))
    check, state = (
        ["check", "--license", server.license_file.parent],
        ["--state-dir", server.state_dir],
    )
    assert command(*check, *state)[0] == command("check", *state)[0] == 0
    certificate(server, not_after=datetime(2020, 1, 2, tzinfo=UTC))
    for words in check, ["check"], ["reread"]:
        code, said = command(*words, *state)
        assert code == 2
        assert "certificate expired on 2020-01-0" in said

    certificate(server)
    ini = write(server, "palserver.ini", "[palserver]\nlicense = .\nttl = 50\n")
    code, said = command("check", "--config", ini, *state)
    assert code == 0
    assert "Requires a restart: ttl, from the default to 50." in said
    assert "Requires a restart: tls-cert, from" in said
    assert f"not configured to read {ini}" in said
    assert "restart" not in command("reread", *state)[1]
    with socket.create_server((HOST, 0)) as taken:
        code, said = command("check", "--listen", f"{HOST}:{taken.getsockname()[1]}", *state)
    assert code == 2
    assert "already in use" in said


def test_check_says_whom_a_restart_with_or_without_tls_would_lock_out(server, command):
    def check(*settings):
        write(server, "palserver.ini", "\n".join(["[palserver]", "license = .", *settings]))
        return command("check", "--config", ini, "--state-dir", server.state_dir)

    ini = server.license_file.with_name("palserver.ini")
    tls = "tls-cert = tls.pem"
    server.start()
    assert "TLS is off" in check("allow-plain = yes")[1]
    certificate(server, not_after=datetime(2020, 1, 2, tzinfo=UTC))
    code, said = check(tls, "allow-plain = yes")
    assert code == 2
    assert "certificate expired on 2020-01-0" in said
    pem = certificate(server)
    assert "After a restart" not in check(tls, "allow-plain = yes")[1]
    code, said = check(tls)
    assert code == 0
    assert "After a restart, clients without TLS will be locked out" in said

    server.kill()
    server.start("--tls-cert", pem, "--allow-plain")
    assert "After a restart" not in check(tls)[1]
    assert "After a restart, clients with TLS=yes will be locked out" in check()[1]
    with Client(f"{server.port}@{HOST}") as client, client.checkout("F"):
        assert "1 client is still connected without TLS" in check(tls)[1]


def test_reread_takes_the_settings_file_as_check_does(server, command):
    settings = f"[palserver]\nlicense = .\nstate-dir = {server.state_dir}\n"
    ini = write(server, "palserver.ini", settings)
    server.start("--config", ini)
    ini.write_text(f"{settings}warn-days = 5\n")
    other = write(server, "other.ini", ini.read_text())
    code, said = command("reread", "--config", other)
    assert code == 2
    assert f"does not read {other}" in said
    assert f"It reads {ini}" in said
    (link := ini.with_name("link.ini")).symlink_to(ini)
    code, said = command("reread", "--config", link)
    assert code == 0
    assert "Changed: The setting warn-days" in said


def test_the_server_is_found_though_its_file_now_names_another_state_folder(
    server, command, monkeypatch
):
    monkeypatch.setattr("palserver.cli.reread.last_used_state_dir", lambda: server.state_dir)
    ini = write(server, "palserver.ini", "[palserver]\nlicense = .\n")
    server.start("--config", ini)
    ini.write_text(f"{ini.read_text()}state-dir = new\nttl = 50\n")
    for name in "check", "reread":
        assert "Requires a restart: ttl" in command(name, "--config", ini)[1]
    other = write(server, "other.ini", ini.read_text())
    assert "No palserver is running" in command("reread", "--config", other)[1]


def test_an_edit_from_one_own_state_folder_to_another_is_warned_of(server, command):
    settings = "[palserver]\nlicense = .\nstate-dir = {}\n"
    ini = write(server, "palserver.ini", settings.format(server.state_dir))
    assert "Warning" not in command("check", "--config", ini)[1]
    server.start("--config", ini, pass_default_paths=False)
    ini.write_text(settings.format("new"))
    code, said = command("check", "--config", ini)
    assert code == 0
    assert "leave its checkouts and history behind" in said
    code, said = command("reread", "--config", ini)
    assert code == 5
    assert "old directory with --state-dir" in said
    for words in ["check"], ["check", "--config", ini], ["reread", "--config", ini]:
        code, said = command(*words, "--state-dir", server.state_dir)
        assert code == 0
        assert "not moved to the new state-dir" in said
        assert "has no effect" not in said
    # This is what a server leaves in the moment between its lock and its first answer.
    (new := ini.with_name("new")).mkdir()
    (new / "lock").touch()
    assert "Warning" not in command("check", "--config", ini)[1]


def test_check_takes_no_lock_that_a_starting_server_needs(server, command, monkeypatch):
    monkeypatch.setattr("palserver.config.host.license_lock._try_os_lock", lock := Mock())
    ini = write(server, "palserver.ini", "[palserver]\nlicense = .\nstate-dir = new\n")
    assert command("check", "--config", ini)[0] == 0
    lock.assert_not_called()


def test_check_tries_rules_on_the_holders_and_warns_of_keys_without_tls(server, command):
    assert server.start().checkout(user="ann").status == 201
    server.options_file.write_text("EXCLUDE F USER ann\n")
    keys = write(server, "keys.txt", "0123456789abcdef\n")
    code, said = command("check", "--access-keys", keys, "--state-dir", server.state_dir)
    assert code == 0
    assert "1 current holder of F would be denied" in said
    assert "Access keys are sent without TLS" in said


def test_reread_does_not_pretend_to_load_settings_into_a_server_with_flags(server, command):
    ini = write(server, "palserver.ini", "[palserver]\nlicense = .\n")
    code, said = command("reread", "--config", ini, "--state-dir", server.start().state_dir)
    assert code == 2
    assert f"does not read {ini}" in said


@pytest.mark.usefixtures("systemctl")
def test_an_installation_warns_of_allow_plain_without_a_certificate(server, command):
    flags = ["--license", server.license_file, "--state-dir", server.state_dir, "--allow-plain"]
    assert command("service", "--install", *flags)[1].count("TLS is off") == 1


@pytest.mark.usefixtures("systemctl")
def test_an_installation_warns_of_a_misplaced_key_and_never_shows_it(server, command):
    install, key = ["service", "--install", "--license", server.license_file], "5d1e" * 8
    first, second = command(*install, "--alias", key)[1], command(*install)[1]
    assert "looks like a key" in first
    assert "removes these settings: --alias ***" in second
    assert key not in first + second


@needs_root
def test_check_uses_the_rights_of_the_running_server(server, command, tmp_path):
    """A file that is not in its place yet is still judged."""
    state = ["--state-dir", server.state_dir]
    server.start(clock_offset_s=0)
    assert command("check", *state)[0] == 0  # imports what nobody may not read
    server.exec_python(f"os.setresuid({NOBODY}, {NOBODY}, 0)")
    rules = write(server, server.options_file.name, "EXCLUDE F USER bob\n", 0o600)
    for words in ["check", "--license", server.license_file.parent], ["reread"]:
        code, said = command(*words, *state)
        assert code == 2
        assert f"{rules}: cannot be read" in said
    rules.unlink()
    (new := tmp_path / "new.lic").write_text(server.license_file.read_text().replace(" 3 ", " 4 "))
    code, said = command("check", "--license", new, *state)
    assert code == 0
    assert "to 4 seats" in said
    assert "could not use these files" in said


@pytest.mark.usefixtures("systemctl")
def test_an_installation_names_the_settings_that_go(server, command):
    keys = write(server, '50% "$HOME".txt', "0123456789abcdef\n")
    order = write(
        server, "2.lic", server.license_file.read_text().replace("FEATURE F", "FEATURE G")
    )
    install = ["service", "--install", "--license", server.license_file]
    flags = ["--license", order, "--access-keys", keys, "--user=nobody", "--ttl", 50]
    assert "removes" not in command(*install, *flags)[1] + command(*install, *flags, "--ttl", 60)[1]
    before = unit()
    assert "removes" in command("service", "--license", server.license_file)[1]
    assert unit() == before
    code, said = command(*install, "--tls-cert", certificate(server))
    gone = f"--license {order}", f"--access-keys {keys}", "--ttl 60", "--state-dir /var/lib/pal"
    assert code == 0
    assert all(each in said for each in (*gone, "not as nobody")), said


@pytest.mark.usefixtures("systemctl")
def test_a_service_with_a_settings_file_loses_nothing(server, command):
    """Not the account and the state folder of a unit with flags, nor a later edit."""
    keys = write(server, "keys.txt", "0123456789abcdef\n")
    flags = ["--access-keys", keys, "--user=nobody", "--state-dir", server.state_dir]
    assert command("service", "--install", "--license", server.license_file, *flags)[0] == 0
    ini = write(server, "palserver.ini", "[palserver]\nlicense = .\naccess-keys = keys.txt\n")
    code, said = command("service", "--install", "--config", ini)
    assert code == 0
    assert "Warning" not in said
    assert (
        f"User=nobody\nExecStart=/opt/palserver run --config {ini} --state-dir {server.state_dir}\n"
        in without_etcd(unit())
    )


@needs_root
@pytest.mark.parametrize("slip", ["key", "settings", "state", "host", "port"])
def test_a_working_service_is_not_touched_for_one_that_cannot_start(
    server, systemctl, command, slip, monkeypatch
):
    install = ["service", "--install", "--license", server.license_file, "--user=nobody"]
    install += ["--state-dir", server.state_dir]
    assert command(*install)[0] == 0
    before, _ = unit(), systemctl.reset_mock()
    (closed := server.license_file.with_name("private")).mkdir(mode=0o700)
    (ini := closed / "palserver.ini").write_text("[palserver]\n")
    monkeypatch.setattr(
        "palserver.config.host.machine.resolve_local_addresses", lambda h: [h] * (h == HOST)
    )
    with socket.create_server((HOST, 0)) as taken:
        flags, cause = {
            "key": (["--tls-cert", certificate(server).rename(closed / "tls.pem")], "cannot read"),
            "settings": (["--config", ini], "cannot read"),
            "state": (["--state-dir", closed / "state"], "cannot write"),
            "host": (["--listen", "mistyped"], "not a name"),
            "port": (["--listen", f"{HOST}:{taken.getsockname()[1]}"], "already in use"),
        }[slip]
        if slip == "port":
            monkeypatch.setattr(
                "palserver.cli.service_settings.send_command", lambda *_: {"port": server.port}
            )
        code, said = command(*install, *flags)
    assert code > 0
    assert cause in said
    assert unit() == before
    assert {each.args[0] for each in systemctl.call_args_list} <= {"daemon-reload"}


@needs_root
@pytest.mark.usefixtures("systemctl")
def test_a_service_that_signs_is_not_replaced_by_one_that_cannot_read_the_key(server, command):
    folder = server.license_file.parent
    assert command("init", folder, "--name", "localhost")[0] == 0
    public = read_key(str(key := folder / "server.pem")).public.hex()
    first, rest = server.license_file.read_text().split("\n", 1)
    server.license_file.write_text(f"{first} KEY={public}\n{rest}")
    install = ["service", "--install", "--license", server.license_file]
    assert command(*install, "--user=root")[0] == 0
    before = unit()
    key.chmod(0o640)  # a key that a group may read is not handed over
    code, said = command(*install, "--user=nobody")
    assert code == 1
    assert f"cannot read {key}. No service" in said
    assert unit() == before


@needs_root
@pytest.mark.usefixtures("systemctl")
def test_a_drop_in_may_give_the_service_more_rights(server, command, tmp_path):
    install = ["service", "--install", "--license", server.license_file, "--user=nobody"]
    install += ["--tls-cert", certificate(server).replace(tmp_path / "tls.pem")]
    assert command(*install)[0] == 1
    (drop_ins := tmp_path / "palserver.service.d").mkdir()
    (drop_ins / "tls.conf").write_text("[Service]\nSupplementaryGroups=ssl-cert\n")
    assert command(*install)[0] == 0


def test_the_earlier_unit_comes_back_if_the_new_one_does_not_start(server, systemctl, command):
    def fail_with_new_unit(verb, *_):
        if verb == "restart" and "--ttl" in unit():
            raise PalError("It has failed.")

    systemctl.side_effect = fail_with_new_unit
    install = ["service", "--install", "--license", server.license_file]
    assert command(*install)[0] == 0
    before = unit()
    code, said = command(*install, "--ttl", 50)
    assert code == 1
    assert "restored and is running" in said
    assert unit() == before
    assert [each.args[0] for each in systemctl.call_args_list[-2:]] == ["daemon-reload", "restart"]


def without_etcd(command):
    """A service also names the etcd that the developer has on the PATH."""
    return re.sub(r" --etcd-program \S+", "", command)


def type_upkeep(words, server, **replaced):
    """Run the commands of the guide that have these words, with the server's folders."""
    page = blocks(ROOT / "docs/howto/server-maintenance.md")
    text = next(each.text for each in page if each.kind == "sh" and words in each.text)
    folder = server.license_file.parent
    replaced |= {"/etc/palserver": folder, "/var/lib/palserver": server.state_dir}
    replaced |= {"/var/backups": folder / "backups"}
    for old, new in replaced.items():
        text = text.replace(old, str(new))
    text = re.sub(r"(chown|-o|-u) palserver", r"\1 nobody", text)
    check = f"{sys.executable} -m palserver check --state-dir {server.state_dir}"
    shell = ["sh", "-ec", text.replace("palserver check", check)]
    done = subprocess.run(
        shell, capture_output=True, text=True, timeout=WAIT_TIMEOUT_S, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@needs_root
def test_the_guide_turns_on_tls_and_loses_no_setting(server):
    write(server, "keys.txt", "0123456789abcdef\n")
    ini = write(server, "palserver.ini", "[palserver]\naccess-keys = keys.txt\n")
    key = {"Authorization": "Bearer 0123456789abcdef"}
    held = server.start("--config", ini).checkout(headers=key).body["id"]
    shutil.copy(certificate(server), ini.with_name("tls.key"))
    said = type_upkeep("tls-cert", server, systemctl="echo")
    assert "Requires a restart: tls-cert" in said
    assert "restart palserver" in said
    server.kill()
    assert "(TLS," in server.start("--config", ini).log
    assert server.renews(held) is True
    assert server.checkout().status == 401


@needs_root
@pytest.mark.skipif(not shutil.which("sqlite3"), reason="needs sqlite3")
def test_the_backup_of_the_guide_has_the_seats(server):
    """Its folder does not exist yet, and the account has no shell."""
    assert server.start().checkout(for_s=3600).status == 201
    # These files come a moment later, and would then belong to root. SQLite writes to a -wal file
    # only after it has made the -shm file and has set the owner of both.
    later = [server.state_dir / name for name in ("history.db-wal", "events.db-wal")]
    wait_until(
        lambda: all(path.exists() and path.stat().st_size for path in later),
        "the history and the events",
    )
    for path in (server.state_dir, *server.state_dir.iterdir()):
        with suppress(FileNotFoundError):  # the server was writing it, and has renamed it
            os.chown(path, NOBODY, -1)
    type_upkeep("sqlite3", server)
    server.kill()
    for path in server.state_dir.glob("seats.*"):
        path.unlink()
    shutil.copy(server.license_file.with_name("backups") / "palserver/seats.db", server.state_dir)
    assert server.start().pool()["in_use"] == 1


def test_the_command_of_a_windows_service_is_read_back():
    words = ["--license", "C:\\Program Files\\a\\", "--alias", "", 'a"b', "\\\\host\\c", 'd\\" e']
    assert split_windows_command(subprocess.list2cmdline(words)) == words


def test_windows_names_what_goes_and_puts_the_earlier_service_back(server, monkeypatch, capsys):
    """Its service manager is a stand-in."""
    services, account = Mock(), "NT AUTHORITY\\LocalService"
    flags = f"--license {server.license_file} --state-dir {server.state_dir} --ttl 50"
    old = services.read_command.return_value = f"palserver.exe service --hosted --name=a {flags}"
    services.read_account.return_value, services.start.side_effect = account, [False, True]
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "palclient.platforms.windows", Mock(services=services))
        patch.setattr(sys, "platform", "win32")
        from palserver.cli import windows_service
    del sys.modules[windows_service.__name__], palserver.cli.windows_service
    monkeypatch.setattr(windows_service, "make_private", Mock())
    ini = write(server, "palserver.ini", "[palserver]\nlicense = .\n")
    with pytest.raises(PalError, match="previous service was restored"):
        windows_service.execute(
            palserver.cli._parse_args(["service", "--install", f"--config={ini}"])
        )
    assert "removes these settings: --ttl 50." in capsys.readouterr().err
    new, back = services.configure.call_args_list
    assert without_etcd(new.args[1]).endswith(f"--config {ini} --state-dir {server.state_dir}")
    assert new.kwargs["account"] == account
    assert back.args[1] == old
    assert back.kwargs["account"] == account
