"""Run each confirmation form's action once, however often the browser submits it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from starlette.responses import Response

from palserver.console.page_request import ConsoleRequest

MAX_STORED_RESULTS = 100


class SubmissionCache:
    """Gives a double click or a reload the result of the form's first submission.

    Each rendered form has a random ``form_id``, so a newly opened page acts again.
    """

    def __init__(self, action: Callable[[ConsoleRequest], Awaitable[Response]]) -> None:
        self._action = action
        self._results: dict[frozenset[tuple[str, str]], asyncio.Future[Response]] = {}

    async def submit(self, request: ConsoleRequest) -> Response:
        """Run the action, or wait for the run that an identical submission started."""
        key = frozenset(request.fields.items())
        if key not in self._results:
            if len(self._results) >= MAX_STORED_RESULTS:
                del self._results[next(iter(self._results))]
            self._results[key] = asyncio.ensure_future(self._action(request))
        # A double click abandons the first request, which must not cancel the action.
        return await asyncio.shield(self._results[key])
