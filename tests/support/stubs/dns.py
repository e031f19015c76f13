"""Host names that exist only in the test process."""

import socket


def stub_dns_name(monkeypatch, name, addresses):
    """Make ``name`` resolve to the current content of ``addresses``, in that order."""
    real_getaddrinfo = socket.getaddrinfo

    def fake_getaddrinfo(host, port, family=0, type=0, proto=0, flags=0):  # noqa: A002, PLR0917
        """Resolve the stubbed name to its addresses, and pass other lookups to the system."""
        if host not in (name, name.encode()) or flags & socket.AI_NUMERICHOST:
            return real_getaddrinfo(host, port, family, type, proto, flags)
        results = [real_getaddrinfo(address, port, 0, type, proto)[0] for address in addresses]
        return [result for result in results if family in (0, result[0])]

    monkeypatch.setattr(socket, "getaddrinfo", fake_getaddrinfo)
