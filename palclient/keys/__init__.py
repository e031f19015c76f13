"""License keys: activate a key at the publisher's shop, keep it, renew it and deactivate it.

A user types a key once. The shop answers with a local license, whose lines go into
``license_file``. For a subscription these lines end, so the key is kept and sent again. Nothing
here needs a window: the license dialog is one caller, and ``functions.py`` is the other.

All programs of a user share the kept keys. A program counts a call in that file, under a lock,
before it makes the call, so two programs never make the same call. No lock is held during a call,
since the shop may take any time. An answer is therefore installed only if its key is still kept:
the user may have deactivated the key meanwhile. While the file cannot be written, each process
counts its calls in memory instead, and makes them only from a license's last day on.

    functions.py   ``activate_license`` and ``renew_license``, for programs without our windows
    renewer.py     the thread that renews while a lease of ``acquire`` lives, and updates the lease
    keyring.py     all keys of one product: activate, make the calls that are due, deactivate
    schedule.py    when each key is due, with all intervals; pure
    shop.py        call the publisher's functions, and keep the key out of error messages
    key_lines.py   the lines of ``license_file`` that a key has brought, and which of them can go

The key file and its values are in ``client/local``, because a failed checkout also reads them.
"""
