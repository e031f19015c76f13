"""The dialog's access to servers, the shop and files, mostly from worker threads.

Module map:

    servers        seat_service (blocking calls), arguments, server_input (a typed server name)
    license keys   key_service
    the lease      lease_snapshot, lease_internals, add_ons, reminder_schedule (expiry warnings)
    this computer  machine_info, support_details ("Copy details"), desktop (links and saved files)
"""
