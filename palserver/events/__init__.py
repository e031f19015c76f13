"""The audit log of checkouts, check-ins, borrowing, denials and admin actions.

Modules:
    event   the event and query types, and time parsing
    causes  explanations for denied checkouts
    file    the SQLite database, ``events.db``
    log     buffering and background writes
"""
