"""How the server treats a request's client address, Host header and TTL."""

import pytest

from palclient import Client

pytestmark = pytest.mark.real


@pytest.mark.parametrize("proxy", [None, "192.0.2.1", "127.0.0.0/8"])
def test_address_rules_use_forwarded_address_only_from_trusted_proxy(server, proxy):
    """A client cannot spoof its address by its host name, or by prefixing X-Forwarded-For.

    F is allowed only from 198.51.100.*, and G from anywhere but loopback, where these requests
    originate.
    """
    server.write_license(F="permanent 9", G="permanent 9")
    server.options_file.write_text(
        "INCLUDE F INTERNET 198.51.100.*\nEXCLUDE G INTERNET 127.*.*.*\n"
    )
    server.start(*(["--trusted-proxy", proxy] if proxy else []))

    assert server.checkout(host="198.51.100.7").problem == "not-included"
    assert server.checkout(feature="G").problem == "excluded"
    assert server.checkout(headers={"X-Forwarded-For": "198.51.100.7, 203.0.113.9"}).status == 403

    # The header takes effect only if the trusted proxy range includes loopback.
    for address in "198.51.100.7", "198.51.100.7:50123":
        response = server.checkout(headers={"X-Forwarded-For": address})
        assert response.status == (201 if proxy == "127.0.0.0/8" else 403)

    # A denial says which host and address the server saw.
    assert "host 'pc7', address " in server.checkout(feature="G").body["detail"]


def test_requested_ttl_is_raised_to_one_second_minimum(server):
    with Client(server.start().servername) as client, client.checkout("F", ttl=0.004) as lease:
        assert lease.grant.ttl_s == 1.0


def test_alias_is_accepted_as_host_header(server):
    server.start("--alias", "lic.example")
    assert server.request("GET", "/v1/usage", headers={"Host": "lic.example"}).status == 200
