"""The names under which a browser may reach a server."""

import pytest

from palserver.wire.codec import Refused
from palserver.wire.guard import Guard


def test_a_name_of_the_server_may_lack_its_domain_but_not_have_another():
    guard = Guard(names={"lic1.campus.example"})
    for host in (b"lic1.campus.example:27000", b"LIC1:27000"):
        guard.check([(b"host", host)])
    for host in (b"lic1.evil.example:27000", b"campus.example", b"lic2"):
        with pytest.raises(Refused, match="is not this license server"):
            guard.check([(b"host", host)])
