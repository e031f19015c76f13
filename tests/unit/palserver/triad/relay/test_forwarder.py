"""Which responses a standby may sign for the master."""

import pytest

from palserver.model.requests import Checkout, Renew
from palserver.triad.election.roster import PublishedServerInfo
from palserver.triad.relay.forwarder import may_sign_for

CHECKOUT = Checkout(id="1", feature="F", version="1", count=1, holder={})
RENEWAL = Renew(ids=("1",))
NONCE = [(b"nonce", b"1")]


def make_server(signing_license="", *publisher_keys):
    return PublishedServerInfo(
        server="",
        name="",
        servers=[],
        alphabetical=[],
        signing_license=signing_license,
        publisher_keys=list(publisher_keys),
    )


GENUINE = make_server("genuine", "publisher")


@pytest.mark.parametrize(
    "standby, master, relays_checkout, signs_renewal",
    [
        pytest.param(GENUINE, GENUINE, True, True, id="same license"),
        pytest.param(make_server(), make_server(), True, True, id="unsigned site"),
        pytest.param(GENUINE, make_server("renewed", "publisher"), False, True, id="new license"),
        pytest.param(GENUINE, make_server("edited"), False, False, id="signatures removed"),
        pytest.param(GENUINE, make_server("edited", "own"), False, False, id="signed again"),
        pytest.param(GENUINE, make_server(), False, False, id="master without key"),
    ],
)
def test_standby_signs_only_what_master_could(standby, master, relays_checkout, signs_renewal):
    # A borrowed seat is signed even without a nonce.
    assert may_sign_for(standby, master, CHECKOUT, []) == relays_checkout
    assert may_sign_for(standby, master, RENEWAL, NONCE) == signs_renewal
    assert may_sign_for(standby, master, RENEWAL, [])
