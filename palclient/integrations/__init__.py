"""Compute cluster integrations. Each module imports only its own framework.

Import only the module of the engine that you use. ``docs/howto/clusters.md`` has recipes, also for
engines that need no module.

Belongs here: sharing seats among workers and tasks. Does not: checkouts and renewals (`client`).
"""
