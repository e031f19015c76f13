"""``palserver run``: its flags, their precedence, and its signal handlers."""

import signal
from pathlib import Path
from unittest.mock import Mock

import pytest

from palclient import ConfigError
from palclient.messages.secrecy import MIN_SECRET_LENGTH
from palserver.cli import run
from palserver.install import systemd
from palserver.wire.codec import MAX_REQUESTED_TTL_S
from tests.support.simulated.configured_server import settings_from_flags, write_settings
from tests.support.systems import needs_posix

ETCD_URL = "http://lic1:2379"


def parse(*flags):
    return run.build_parser().parse_args(flags)


@pytest.mark.parametrize(
    "name, valid, invalid",
    [
        ("ttl", run.MIN_TTL_S, run.MIN_TTL_S / 2),
        ("ttl", MAX_REQUESTED_TTL_S, MAX_REQUESTED_TTL_S + 1),
        ("max-connections", 1, 0),
        ("warn-days", run.MAX_WARN_DAYS, run.MAX_WARN_DAYS + 1),
        ("etcd-port", 1, 0),
        ("etcd-port", 65_530, 65_531),  # Three members on one host need six ports.
    ],
)
def test_number_is_accepted_up_to_its_limit(name, valid, invalid):
    assert getattr(parse(f"--{name}={valid}"), name.replace("-", "_")) == valid
    with pytest.raises(ConfigError, match=name):
        parse(f"--{name}={invalid}")


@pytest.mark.parametrize(
    "flag",
    ["--max-connections=many", "--trusted-proxy=lic1", f"--access-keys={'k' * MIN_SECRET_LENGTH}"],
)
def test_invalid_value_is_rejected_with_expected_format(flag):
    with pytest.raises(ConfigError, match="must be"):
        parse(flag)


@pytest.mark.parametrize("name", ["keys", "keys-of-design-office.txt", "./keys-of-design-office"])
def test_missing_access_key_file_is_not_mistaken_for_key(name):
    assert parse("--access-keys", name).access_keys == Path(name).absolute()


def test_settings_survive_conversion_to_flags():
    flags = "--license=a --license=b --options=c --options=d --alias=e --allow-plain --warn-days=0"
    settings = settings_from_flags(*flags.split())
    assert settings_from_flags(*run.settings_to_flags(settings)) == settings


def test_reload_with_extra_flags_keeps_original_flags(settings_path):
    settings = settings_from_flags("--config", write_settings(settings_path), "--ttl=7")
    reloaded = settings.origin.reload([f"--config={settings_path}", "--alias=a"])
    assert reloaded.ttl == 7
    assert reloaded.alias == ("a",)


def test_reload_with_other_settings_file_keeps_only_state_dir(settings_path):
    settings = settings_from_flags("--license=a", "--options=b", "--options=c", "--state-dir=d")
    config_flag = f"--config={write_settings(settings_path)}"
    assert settings.origin.reload([config_flag]) == settings_from_flags(
        config_flag, "--state-dir=d"
    )


def test_with_etcd_flag_replaces_external_etcd_in_file(settings_path):
    write_settings(settings_path, f"etcd = {ETCD_URL}")
    assert settings_from_flags("--config", settings_path, "--with-etcd").etcd is None


def test_etcd_program_flag_is_dropped_only_with_external_etcd_and_settings_file(settings_path):
    """``palserver service`` adds the flag, and the file may switch to external etcd later."""
    flags = "--config", write_settings(settings_path), "--etcd-program=etcd"
    assert settings_from_flags(*flags).etcd_program
    write_settings(settings_path, f"etcd = {ETCD_URL}")
    assert settings_from_flags(*flags).etcd_program is None
    assert settings_from_flags(
        "--license=a", "--etcd", ETCD_URL, "--etcd-program=etcd"
    ).etcd_program


@needs_posix("SIGHUP")
def test_signals_stop_or_reload_server(run_cli, monkeypatch):
    handlers = {}
    with monkeypatch.context() as patch:
        patch.setattr("palserver.process.LicenseServer", server_type := Mock())
        patch.setattr("gc.set_threshold", Mock())
        patch.setattr(signal, "signal", handlers.__setitem__)
        run_cli("run", "--license=a")
    assert server_type.call_args.kwargs["on_ready"] is systemd.notify_ready
    for signum in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:
        handlers.pop(signum)(signum, None)
    calls = [name for name, *_ in server_type.return_value.method_calls]
    assert calls == ["run", "reread", "stop", "stop"]
    assert handlers == {}
