"""The interface through which relayed requests share the web server's rate limits."""

from __future__ import annotations

from collections.abc import Callable

from palserver.model.problems import ApiResponse
from palserver.model.requests import ClientCall
from palserver.node.master import ResponseFuture


class AdmissionControl:
    """Admits every request immediately. `palserver.web` overrides this with its fair queue."""

    @property
    def is_congested(self) -> bool:
        """Whether clients may fail to connect only because this server is busy."""
        return False

    async def run_admitted(
        self, _call: ClientCall, _address: str, handle: Callable[[], ResponseFuture], /
    ) -> ApiResponse:
        """Call ``handle`` in the address's turn and return its response, or shed the request."""
        return await handle()
