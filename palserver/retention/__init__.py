"""Permanently delete old user names, hosts and addresses, as ``keep-names`` requests.

Every step is idempotent and leaves its file valid if the process is killed, so a failed step is
simply repeated. `palserver.node.name_retention` decides when a pass may run.

Modules:
    policy      the first day that is kept, and how the setting is announced
    databases   delete old events, and sum old usage under one name
    debug_logs  remove old lines from ``debug.log`` and its rotated copies
    free_space  keep a pass from filling the disk
"""
