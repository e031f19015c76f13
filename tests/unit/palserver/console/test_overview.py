"""Who sees which seat holders on the console's home page."""

from dataclasses import replace

from palserver.wire.guard import hash_access_key


def test_each_of_several_access_keys_shows_holders(server, make_browser):
    server.checkout("lease-1", user="zoe")
    key_hashes = frozenset(map(hash_access_key, [b"first", b"second"]))
    server.node.guard = replace(server.node.guard, access_keys=key_hashes)

    assert "zoe" in make_browser(Authorization="Bearer first").get_text()
    assert "zoe" in make_browser(Authorization="Bearer second").get_text()
    assert "zoe" not in make_browser(Authorization="Bearer wrong").get_text()


def test_holders_require_login_if_master_has_other_access_keys(
    server, admin, make_browser, monkeypatch
):
    """A server with outdated keys must not reveal usage that the master would refuse to show."""
    server.checkout("lease-1", user="zoe")
    view = replace(server.node.store.view(), has_access_key_mismatch=True)
    monkeypatch.setattr(server.node.store, "view", lambda: view)

    assert "zoe" not in make_browser().get_text()
    assert "zoe" in admin.get_text()


def test_new_holder_appears_after_cache_expires(server, admin):
    server.checkout("lease-1", user="ann")
    assert "zoe" not in admin.get_text()

    server.checkout("lease-2", user="zoe")
    server.advance(60)

    assert "zoe" in admin.get_text()
