"""Warn about harmful configuration changes, including those made while the server was stopped."""

from __future__ import annotations

import logging
from dataclasses import replace

from palserver.config.changes.comparison import ConfigSummary, summarize_checkouts
from palserver.config.changes.config_history import DISMISS_ADVICE, ConfigHistory, ConfigSnapshot
from palserver.config.changes.impact import ClientUsage, assess_change
from palserver.node.node import LicenseServerNode

log = logging.getLogger("palserver")


class ConfigChangeMonitor:
    """Keeps a running server's `ConfigHistory` up to date and publishes its warnings.

    The startup configuration is recorded only once the server is master or standby. Until then, the
    held seats are unknown, and the configuration has never been in service.
    """

    def __init__(self, node: LicenseServerNode) -> None:
        self._node = node
        self._history = ConfigHistory(node.settings.state_dir)
        last = self._history.last
        self._config_before_startup = last and last._replace(until_s=self._node.license_time_s())
        self._recorded_config: ConfigSummary | None = None
        self._startup_server_names = ""

    def _current_usage(self) -> ClientUsage:
        return ClientUsage(
            summarize_checkouts(self._node.held_checkouts()),
            self._node.plaintext_clients.has_connections,
        )

    def recent_triad(self) -> str:
        """Return the server names of the triad that this server recently belonged to, if any."""
        return self._history.recent_triad(self._node.license_time_s())

    def refresh(self, config: ConfigSummary) -> bool:
        """Record the active configuration, and publish alerts about harmful changes to it.

        Returns whether this call found license or rule edits made while the server was stopped.
        """
        # The first configuration has the address that was bound at startup.
        self._startup_server_names = self._startup_server_names or config.servers
        rules_changed = False
        if self._recorded_config is None:
            # Startup changes can be assessed only once the server is up and knows the checkouts.
            if self._node.state() in {"master", "standby"}:
                rules_changed = self._assess_startup_changes(config)
        elif self._recorded_config is not config:
            self._record(config)
        self._publish_alerts(self._with_actual_listen_address(config))
        return rules_changed

    def _publish_alerts(self, config: ConfigSummary) -> None:
        """Publish warnings about harmful differences between ``config`` and earlier versions."""
        node = self._node
        # Do not suggest a forced reload if it would also lift the split-brain protection.
        advice = "" if node.suspension_reason else DISMISS_ADVICE
        node.alerts_by_source["change"] = self._history.alerts(
            self._config_before_startup, config, node.settings, node.license_time_s(), advice=advice
        )

    def on_reread(self, previous: ConfigSummary, config: ConfigSummary, *, force: bool) -> None:
        """Remember the ``previous`` configuration after a reload, to warn about what changed.

        For example, clients may still use a server address that has been replaced. ``force``
        dismisses all such warnings instead. Call `refresh` afterward to publish the result.
        """
        previous = self._with_actual_listen_address(previous)
        is_startup_complete = self._recorded_config is not None
        if force:  # Forget the old configurations that the warnings are derived from.
            self._history.unconfirmed = []
            self._config_before_startup = None
            self._record(config)
        elif is_startup_complete:
            self._record(config, self._snapshot(previous))
        elif self._config_before_startup is None:
            # The server is still starting, so leave the comparison to the startup check.
            self._config_before_startup = self._snapshot(previous)

    def _snapshot(self, config: ConfigSummary) -> ConfigSnapshot:
        """Return a snapshot, without usage data, of a configuration that was active until now."""
        return ConfigSnapshot(config, ClientUsage(), self._node.license_time_s())

    def on_shutdown(self) -> None:
        """Save the current checkouts for the next startup and for an offline ``check``."""
        if self._recorded_config is not None:
            config = self._with_actual_listen_address(self._recorded_config)
            self._history.record(None, config, self._current_usage(), self._node.license_time_s())

    def _assess_startup_changes(self, config: ConfigSummary) -> bool:
        """Log and record configuration edits that were made while the server was stopped.

        Returns True if the access rules or license conditions changed, in which case the caller
        must check that the existing checkouts are still allowed.
        """
        previous, self._config_before_startup = self._config_before_startup, None
        if previous is None:
            self._record(config)
            return False
        previous = previous._replace(usage=self._with_current_checkouts(previous.usage))
        self._log_offline_changes(previous, config)
        self._record(config, previous)
        return ([*previous.config.rules], previous.config.terms) != (config.rules, config.terms)

    def _log_offline_changes(self, previous: ConfigSnapshot, config: ConfigSummary) -> None:
        """Log the edits since the last run, and warn about any that a live reload would reject."""
        wall_s = self._node.license_time_s()
        impact = assess_change(previous.config, config, previous.usage, wall_s)
        for change in impact.changes:
            log.info("Changed since the last run: %s", change)
        for problem in impact.problems:
            log.warning("`palserver reread` would have rejected this change: %s", problem)

    def _with_current_checkouts(self, at_shutdown: ClientUsage) -> ClientUsage:
        """Add the current checkouts to those at shutdown, which may since have been revoked."""
        checkouts = (*at_shutdown.held, *self._current_usage().held)
        unique = {(entry.feature, entry.version): entry for entry in checkouts}
        return at_shutdown._replace(held=list(unique.values()))

    def _record(self, config: ConfigSummary, previous: ConfigSnapshot | None = None) -> None:
        self._recorded_config = config
        self._history.record(
            previous,
            self._with_actual_listen_address(config),
            ClientUsage(),
            self._node.license_time_s(),
        )

    def _with_actual_listen_address(self, config: ConfigSummary) -> ConfigSummary:
        """Restore a standalone server's startup address, since changing it requires a restart."""
        is_triad = self._node.files.license.is_triad
        return config if is_triad else replace(config, servers=self._startup_server_names)
