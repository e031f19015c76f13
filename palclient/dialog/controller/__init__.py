"""The dialog's state, and the handlers of its buttons. Start with `DialogController`.

Module map:

    structure  dialog_controller, navigation (the current page), background (worker threads)
    actions    checkout, borrowing, license_keys, server_form, links
    updates    lease_observer (snapshots), settings_monitor (retries after a change)
"""
