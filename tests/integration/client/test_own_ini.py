"""Each checkout and command uses the INI file that it names: by product, or by a relative path."""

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
    """Two triads with TLS, each with an authority of its own."""
    settings = {"in_process": True, "heartbeat_s": 1, "tls": True}
    with FakeTriad({"F": 9}, **settings) as one, FakeTriad({"F": 9}, **settings) as two:
        one.wait_until_serving(30)
        two.wait_until_serving(30)
        yield {"One": one, "Two": two}


@pytest.fixture(autouse=True)
def folders(triads, tmp_path, monkeypatch):
    """The folder of each product. Their files have the same names, sizes and times."""
    for name, value in (home_environment(tmp_path) | dict.fromkeys(VARIABLES, "")).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(default_clients, "_default_clients", {})
    found = {app: user_config_path(app, appauthor=False, ensure_exists=True) for app in triads}
    for app, folder in found.items():
        (folder / "ca.pem").write_bytes(Path(triads[app].ca_file).read_bytes())
        text = f"[License]\nSERVERNAME={triads[app].servername}\nCAFILE=ca.pem\n"
        (folder / "own.ini").write_text(text.ljust(200))
        os.utime(folder / "own.ini", (1e9, 1e9))
    yield found
    for client in default_clients._default_clients.values():
        if isinstance(client, palclient.AsyncClient):
            asyncio.run(client.aclose())
        else:
            client.close()


def granting_node(function="checkout", **arguments):
    """Take a seat, and return the node that granted it."""

    async def on_a_loop():
        async with palclient.acheckout("F", **arguments) as lease:
            return lease.grant.node

    if function == "acheckout":
        return asyncio.run(on_a_loop())
    with getattr(palclient, function)("F", **arguments) as lease:
        return lease.grant.node


@pytest.mark.parametrize("function", ["checkout", "seat", "acheckout"])
def test_two_products_in_one_process_use_their_own_servers(function, triads):
    """Both arguments select the configuration."""
    for app, triad in triads.items():
        assert granting_node(function, app=app, ini_names=["own.ini"]) in triad.servername
    with pytest.raises(palclient.ConfigError, match=r"other\.ini: no such file"):
        granting_node(function, app="Two", ini_names="other.ini")


@pytest.mark.parametrize("ini", ["own.ini", None])
def test_a_relative_path_follows_the_working_directory(ini, triads, folders, monkeypatch):
    """As an argument, or in the variable."""
    monkeypatch.setenv("PALCLIENT_INI", "" if ini else "own.ini")
    for app in ("One", "Two", "One"):
        monkeypatch.chdir(folders[app])
        assert granting_node(ini=ini) in triads[app].servername


def test_a_relative_ca_file_follows_the_working_directory(triads, folders, monkeypatch):
    """The other folder's authority is not trusted."""
    monkeypatch.setenv("PALCLIENT_CAFILE", "ca.pem")
    monkeypatch.chdir(folders["One"])
    granting_node(servers=triads["One"].servername)
    monkeypatch.chdir(folders["Two"])
    with pytest.raises(palclient.NoServerReachable):
        granting_node(servers=triads["One"].servername, timeout=0)


@pytest.mark.parametrize(
    "name,value", [("app", ["One"]), ("app", "a\0"), ("ini_names", 5), ("ini_names", [None])]
)
def test_a_wrong_argument_is_named(name, value):
    """Before anything is searched."""
    with pytest.raises(palclient.ConfigError, match=f"^{name} must be"):
        granting_node(**{name: value})


def test_the_commands_take_the_product(triads, capsys):
    """All that search for SERVERNAME."""
    product = ["--app", "Two", "--ini-name", "own.ini"]
    for command in ("config", "status", "doctor"):
        cli.main([command, "--json", *product])
        assert triads["Two"].primary.endpoint in capsys.readouterr().out
    assert cli.main(["exec", *product, "F", "--", sys.executable, "-c", ""]) == 0
    assert cli.main(["borrow", "UNKNOWN", "--for", "1h", "--json", *product]) == 7
    assert json.loads(capsys.readouterr().out)["code"] == -5
