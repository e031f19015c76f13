"""A call that runs elsewhere: on a helper thread, in a task or on another loop."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from palclient.core.flow import Answered, Call, Failed, Outcome

if TYPE_CHECKING:
    from palclient.transport.system import Nudged

# The time that another runner may take to report that a call reached its deadline.
DELEGATE_LATE_S = 0.05

End = Answered | Failed | BaseException
OnEnd = Callable[[End], None]
Cancel = Callable[[], object]
Send = Callable[[Call, float, OnEnd], Cancel]


class RemoteExchange:
    """An exchange without a descriptor: its wakeup is nudged when the call ends.

    ``send(call, now, on_end)`` starts the call and returns at once a function that cancels it. It
    calls ``on_end`` once, from any thread, with the end of the call; ``advance`` raises an
    exception that was passed. The deadline is checked here, unless another runner of palclient runs
    the call (``is_delegated``): then that checks it, and logs the end.
    """

    fd = -1
    is_writing = False

    def __init__(
        self, call: Call, wakeup: Nudged, send: Send, *, is_delegated: bool = False
    ) -> None:
        self.call = call
        self.due = 0.0  # at once
        self._wakeup = wakeup
        self._send = send
        self.is_delegated = is_delegated
        self._sent_at: float | None = None
        self._cancel: Cancel | None = None
        self._end: End | None = None

    def advance(self, now: float) -> Answered | Failed | None:
        """Return the end of the call, or None to wait and call again."""
        if self._sent_at is None:
            self._sent_at = now
            self.due = self.call.answer_by + DELEGATE_LATE_S * self.is_delegated
            try:
                self._wakeup.open()
                self._cancel = self._send(self.call, now, self._on_end)
            except (OSError, RuntimeError) as error:
                # No descriptor or no thread is left.
                return self._fail(now, Outcome.UNREACHABLE, str(error), sent=False)
        if isinstance(self._end, BaseException):
            raise self._end
        if self._end is None and now >= self.due:
            self.cancel()
            waited_s = now - self._sent_at
            return self._fail(now, Outcome.TIMED_OUT, f"no answer within {waited_s:.3g} s")
        return self._end

    def cancel(self) -> None:
        """Cancel the call; its end is ignored."""
        cancel, self._cancel = self._cancel, None
        if cancel is not None:
            cancel()

    def _on_end(self, end: End) -> None:
        self._end = end
        self._wakeup.nudge()

    def _fail(self, now: float, outcome: Outcome, detail: str, *, sent: bool = True) -> Failed:
        return Failed(call_id=self.call.id, now=now, outcome=outcome, sent=sent, detail=detail)
