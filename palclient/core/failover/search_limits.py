"""Decide when a search that has found no master stops."""

from __future__ import annotations

from math import inf

from palclient.core.failover.attempt_tracker import AttemptTracker
from palclient.core.failover.node_table import NodeTable
from palclient.core.failover.routing import RequestRoutingContext

# Extra time for the runner to report the requests that timed out at the deadline.
DEADLINE_GRACE_S = 0.05
# The stagger is shortened so that this many starts fit before the deadline and every node is tried.
MIN_STAGGERED_STARTS = 4
# With a short timeout, the configuration is checked this many times before the deadline.
CONFIG_CHECKS_PER_TIMEOUT = MIN_STAGGERED_STARTS**2
# ``on_no_response`` is first called after this long, or as soon as every node has failed.
NO_RESPONSE_THRESHOLD_S = 1.0
NO_RESPONSE_POLL_INTERVAL_S = 0.1


class SearchLimits:
    """Stops a search at its deadline, when retrying cannot help, or when the settings change.

    Attributes:
        is_single_pass: Whether each node is tried only once.
    """

    def __init__(
        self,
        context: RequestRoutingContext,
        nodes: NodeTable,
        attempts: AttemptTracker,
        *,
        now: float,
        deadline: float,
        once: bool,
    ) -> None:
        self.started_at = now
        self.deadline = deadline
        self.is_single_pass = once
        self._context = context
        self._nodes = nodes
        self._attempts = attempts

    @property
    def silent_at(self) -> float:
        """When every working node has had a fair chance to respond."""
        timeout_s = self.deadline - self.started_at
        return self.started_at + min(NO_RESPONSE_THRESHOLD_S, timeout_s / MIN_STAGGERED_STARTS)

    def should_stop(self, now: float) -> bool:
        """Return whether to report a failure, even if attempts remain."""
        return self._is_denied or now >= self._hard_deadline or self._has_config_changed(now)

    def limit_stagger(self, stagger_s: float, now: float) -> float:
        """Shorten the wait before the next node, so that every node is tried in time."""
        if self.is_single_pass:
            return 0.0
        return min(stagger_s, (self.deadline - now) / MIN_STAGGERED_STARTS)

    def get_wake_time(self, next_attempt_at: float, now: float) -> float | None:
        """Return when the next attempt, configuration check or timeout is due; None if never."""
        if now >= self.deadline:
            return self._hard_deadline
        wake_at = min(next_attempt_at, self.deadline)
        if self._context.on_no_response is not None:
            # This callback checks whether the configuration now lists other servers. With a short
            # timeout, call it more often so that there is still time to try them.
            timeout_s = self.deadline - self.started_at
            interval_s = min(NO_RESPONSE_POLL_INTERVAL_S, timeout_s / CONFIG_CHECKS_PER_TIMEOUT)
            wake_at = min(wake_at, max(self._first_config_check_at, now + interval_s))
        return None if wake_at == inf else wake_at

    @property
    def _hard_deadline(self) -> float:
        return self.deadline + (DEADLINE_GRACE_S if self._attempts.busy_nodes else 0.0)

    @property
    def _is_denied(self) -> bool:
        """Whether the license or the access key is at fault, and no node is left to disagree."""
        nodes = self._nodes
        is_denied = nodes.is_feature_unlicensed or any(node.is_key_rejected for node in nodes)
        refused_or_failed = [
            node.failures or node.is_feature_missing or node.is_key_rejected for node in nodes
        ]
        return is_denied and all(refused_or_failed)

    @property
    def _first_config_check_at(self) -> float:
        """When to start checking whether the configuration now lists other servers.

        Checks start immediately if every node has failed, and otherwise after a short delay.
        """
        return self.started_at if self._nodes.have_all_failed else self.silent_at

    def _has_config_changed(self, now: float) -> bool:
        """Return whether a configuration change has made this search obsolete.

        Either the connection settings for these servers have changed, or the ``on_no_response``
        callback reports that other servers are now configured.
        """
        context = self._context
        have_settings_changed = context.with_current_route() is not context
        if have_settings_changed:
            return True
        is_check_due = not self.is_single_pass and now >= self._first_config_check_at
        return is_check_due and context.on_no_response is not None and context.on_no_response()
