"""Which connections the pool keeps after it has closed others."""

from unittest.mock import Mock

from palclient.transport.pool import MAX_IDLE_S, SURPLUS_IDLE_TIMEOUT_S, ConnectionPool


def add_idle_connection(pool, server, now=0.0):
    """Pool a stub connection, which claims to be open even after it has been closed."""
    connection = Mock(key=server)
    pool.add(connection)
    pool.release(connection, now)
    return connection


def test_drop_idle_empties_pool_but_later_connections_are_reused():
    pool = ConnectionPool()
    add_idle_connection(pool, "lic1")
    pool.drop_idle()
    new_connection = add_idle_connection(pool, "lic1")

    assert pool.acquire_idle("lic1", now=0.0) is new_connection
    assert pool.acquire_idle("lic1", now=0.0) is None


def test_closing_connections_to_one_server_keeps_those_to_another():
    pool = ConnectionPool()
    add_idle_connection(pool, "lic1")
    other_connection = add_idle_connection(pool, "lic2")

    pool.close_idle_to("lic1")

    assert pool.acquire_idle("lic1", now=0.0) is None
    assert pool.acquire_idle("lic2", now=0.0) is other_connection


def test_each_use_restarts_idle_period():
    pool = ConnectionPool()
    connection = add_idle_connection(pool, "lic1")
    for now in (0.75 * MAX_IDLE_S, 1.5 * MAX_IDLE_S):
        assert pool.acquire_idle("lic1", now) is connection
        pool.release(connection, now)


def test_expiry_of_old_idle_connection_keeps_newer_one_to_same_server():
    pool = ConnectionPool()
    now = SURPLUS_IDLE_TIMEOUT_S
    add_idle_connection(pool, "lic1", now=0.0)
    newer_connection = add_idle_connection(pool, "lic1", now / 2)

    add_idle_connection(pool, "lic2", now)  # Any release closes the expired connections.

    assert pool.acquire_idle("lic1", now) is newer_connection
    assert pool.acquire_idle("lic1", now) is None
