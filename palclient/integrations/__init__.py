"""Seats in clusters: one module for each engine, which imports that engine.

Import only the module of the engine that you use. ``docs/howto/clusters.md`` has recipes, also for
engines that need no module.

Belongs here: sharing seats among workers and tasks. Does not: checkouts and renewals (`client`).
"""
