"""Advice for administrators when etcd is unreachable."""

import pytest

from palserver.triad.etcd.advice import connectivity_advice


@pytest.mark.parametrize(
    "urls, is_managed, ports",
    [
        ("https://a:4000 https://[::1]:4000", True, "ports 4000 and 4001 "),
        ("https://a:4000 https://a:4002", True, "ports 4000, 4001, 4002 and 4003 "),
        ("https://a:4000 https://b:4000", False, "port 4000 "),
    ],
)
def test_connectivity_advice_lists_configured_ports(urls, is_managed, ports):
    assert ports in connectivity_advice(urls.split(), is_managed=is_managed)
