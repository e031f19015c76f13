"""Checkouts and commands select their INI file by application name or by relative path."""

import asyncio
import json
import os
import sys
from pathlib import Path

import pytest
from platformdirs import user_config_path

import palclient
from fakeserver import FakeTriad
from palclient import cli
from palclient.client import default_clients
from palclient.connection_settings import VARIABLES
from tests.support.releases import home_environment


@pytest.fixture(scope="module")
def triads():
    """Yield a TLS triad for each of two applications. Each triad has its own CA."""
    settings = {"in_process": True, "heartbeat_s": 1, "tls": True}
    with FakeTriad({"F": 9}, **settings) as first, FakeTriad({"F": 9}, **settings) as second:
        first.wait_until_serving(30)
        second.wait_until_serving(30)
        yield {"One": first, "Two": second}


@pytest.fixture(autouse=True)
def config_directories(triads, tmp_path, monkeypatch):
    """Write each application's INI and CA file; yield the directories by application name.

    The INI files have the same name, size and mtime, so a cache can only tell them apart by path.
    """
    for name, value in (home_environment(tmp_path) | dict.fromkeys(VARIABLES, "")).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(default_clients, "_default_clients", {})
    directories = {
        app: user_config_path(app, appauthor=False, ensure_exists=True) for app in triads
    }
    for app, directory in directories.items():
        (directory / "ca.pem").write_bytes(Path(triads[app].ca_file).read_bytes())
        text = f"[License]\nSERVERNAME={triads[app].servername}\nCAFILE=ca.pem\n"
        (directory / "own.ini").write_text(text.ljust(200))
        os.utime(directory / "own.ini", (1e9, 1e9))
    yield directories
    for client in default_clients._default_clients.values():
        if isinstance(client, palclient.AsyncClient):
            asyncio.run(client.aclose())
        else:
            client.close()


def check_out_and_get_node(function_name="checkout", **arguments):
    """Check out a seat with the named palclient function; return the node that granted it."""

    async def check_out_async():
        async with palclient.acheckout("F", **arguments) as lease:
            return lease.grant.node

    if function_name == "acheckout":
        return asyncio.run(check_out_async())
    with getattr(palclient, function_name)("F", **arguments) as lease:
        return lease.grant.node


@pytest.mark.parametrize("function_name", ["checkout", "seat", "acheckout"])
def test_app_and_ini_names_arguments_select_servers(function_name, triads):
    """The applications "One" and "Two" each have an own.ini that lists their own triad."""
    for app, triad in triads.items():
        assert (
            check_out_and_get_node(function_name, app=app, ini_names=["own.ini"])
            in triad.servername
        )
    with pytest.raises(palclient.ConfigError, match=r"other\.ini: no such file"):
        check_out_and_get_node(function_name, app="Two", ini_names="other.ini")


@pytest.mark.parametrize("ini", ["own.ini", None])
def test_relative_ini_path_follows_working_directory(ini, triads, config_directories, monkeypatch):
    """Each application's directory has an own.ini that lists its own triad."""
    monkeypatch.setenv("PALCLIENT_INI", "" if ini else "own.ini")
    for app in ("One", "Two", "One"):
        monkeypatch.chdir(config_directories[app])
        assert check_out_and_get_node(ini=ini) in triads[app].servername


def test_relative_ca_file_follows_working_directory(triads, config_directories, monkeypatch):
    """Each application's directory has a ca.pem that is valid only for its own triad."""
    monkeypatch.setenv("PALCLIENT_CAFILE", "ca.pem")
    monkeypatch.chdir(config_directories["One"])
    check_out_and_get_node(servers=triads["One"].servername)
    monkeypatch.chdir(config_directories["Two"])
    with pytest.raises(palclient.NoServerReachable):
        check_out_and_get_node(servers=triads["One"].servername, timeout=0)


@pytest.mark.parametrize(
    "name,value", [("app", ["One"]), ("app", "a\0"), ("ini_names", 5), ("ini_names", [None])]
)
def test_invalid_argument_is_named_in_error(name, value):
    with pytest.raises(palclient.ConfigError, match=f"^{name} must be"):
        check_out_and_get_node(**{name: value})


def test_cli_commands_accept_app_and_ini_name_options(triads, capsys):
    """The own.ini of the application "Two" lists the servers of ``triads["Two"]``."""
    options = ["--app", "Two", "--ini-name", "own.ini"]
    for command in ("config", "status", "doctor"):
        cli.main([command, "--json", *options])
        assert triads["Two"].primary.endpoint in capsys.readouterr().out
    assert cli.main(["exec", *options, "F", "--", sys.executable, "-c", ""]) == 0
    # A denial (exit code 7) for an unknown feature (-5) shows that the server was reached.
    assert cli.main(["borrow", "UNKNOWN", "--for", "1h", "--json", *options]) == 7
    assert json.loads(capsys.readouterr().out)["code"] == -5
