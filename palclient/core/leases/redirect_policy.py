"""Decide whether a running client switches to the servers in its changed configuration.

Two rules apply:

- An edited file must not turn TLS off in a running process. Only an explicit ``refresh()`` can, or
  a new ``palclient.checkout``, which reads its configuration as a new process would.
- New host names may lead to the same cluster. A lease that simply checked out from them would hold
  two seats of one pool, so the client first probes them for their cluster ID.
"""

from __future__ import annotations

from enum import Enum

from palclient.core.failover.routing import Route


class RedirectTrigger(Enum):
    """The situation in which the client has reloaded its configuration."""

    FAILURE = "failure"  # An operation has failed, or a lease cannot get a seat.
    DEFAULT_CLIENT_FAILURE = "default client failure"  # The same, for a new top-level call.
    NO_MASTER = "no master"  # ``status()`` has found no master.
    LOCAL_CLAIM = "local claim"  # A lease on a node-locked license or trial needs a seat.
    REFRESH = "refresh"  # The application has called ``refresh()``.
    LOCAL_REFRESH = "local refresh"  # The same, for a lease on a node-locked license or trial.


class RedirectAction(Enum):
    """What to do about the configured route."""

    STAY = "stay"  # Nothing relevant has changed.
    REFUSE_DOWNGRADE = "refuse downgrade"  # Stay, because the configured route has no TLS.
    PROBE = "probe"  # Switch once its master has reported a cluster ID.
    SWITCH = "switch"  # Switch immediately; no seat is at stake.


def decide_redirect(
    current: Route, configured: Route | None, trigger: RedirectTrigger
) -> RedirectAction:
    """Decide whether to switch from the ``current`` servers to the newly ``configured`` ones.

    ``trigger`` is why the configuration was reloaded. PROBE means to switch only once the new
    master has responded, which protects seats in use; SWITCH is immediate.
    """
    if configured is None or configured is current:
        return RedirectAction.STAY
    # An explicit refresh() call by the application may turn TLS off, so it skips the check below.
    if trigger is RedirectTrigger.REFRESH:
        return RedirectAction.PROBE
    if trigger is RedirectTrigger.LOCAL_REFRESH:
        return RedirectAction.SWITCH  # A node-locked lease has no seat to lose.

    if current.key.uses_tls and not configured.key.uses_tls:
        # Refuse a silent downgrade, except in palclient.checkout(), which acts like a new process.
        may_drop_tls = trigger is RedirectTrigger.DEFAULT_CLIENT_FAILURE
        return RedirectAction.SWITCH if may_drop_tls else RedirectAction.REFUSE_DOWNGRADE

    if trigger is RedirectTrigger.NO_MASTER:
        # Status requests need no access key, so switch only if the server address has changed.
        is_same_address = configured.key == current.key
        return RedirectAction.STAY if is_same_address else RedirectAction.SWITCH
    if trigger is RedirectTrigger.LOCAL_CLAIM:
        return RedirectAction.SWITCH  # A node-locked lease is requesting its first server seat.
    return RedirectAction.PROBE
