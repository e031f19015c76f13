"""Keep a triad from electing a master while one of its machines serves alone. No I/O.

A *lone server* is named in the triad's license, but runs with a license for one server and grants
the same seats. Example:

1. lic2 is restarted with a license for one server. It holds back, since lic1 and lic3 serve.
2. lic1 and lic3 are stopped. lic2 begins, and grants and lends seats.
3. lic1 and lic3 start again. Their seat table lacks those seats, so a master would grant them a
   second time. It would not help if lic2 held back now, since its seats stay valid.

So the side that serves goes on, and the other side holds back. The two never wait for each other,
because a single server that holds back is no lone server.
"""

from __future__ import annotations

from collections.abc import Mapping

from palserver.model.timing import NEVER
from palserver.site.former_servers import LINGER_S


class LoneServers:
    """The lone servers for which a triad holds back.

    Attributes:
        names: For the id of each such server, the ``port@host`` that it gives itself.
    """

    def __init__(self) -> None:
        self.names: dict[str, str] = {}
        self._silent_since: dict[str, float] = {}

    def update(self, serving: Mapping[str, str], now: float) -> None:
        """Note which servers have just answered as lone servers, in the form of ``names``.

        A server that no longer does still counts for `LINGER_S`, since it may only be restarting.
        """
        self._silent_since = {
            server: min(self._silent_since.get(server, NEVER), now)
            for server in self.names
            if server not in serving
        }
        recent = [each for each, since in self._silent_since.items() if now < since + LINGER_S]
        self.names = {server: self.names[server] for server in recent} | {**serving}

    def forget(self, server: str) -> None:
        """Stop waiting for a server that has answered as a member of a triad."""
        self.names.pop(server, None)
