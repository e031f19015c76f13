"""Site configuration: settings, licenses, options, keys and machine identity.

At a start and at each reread, `loaded_files.read_files` reads all files that the `settings` name,
and returns them as one `Files`. `judgment.judge_change` then says what these files would change for
seats and clients.

Where to change what:

    the settings         settings, settings_slips (warnings of valid values that are mistakes),
                         etcd_choice (own member of etcd or not), wording (flag or key in messages)
    reading the files    loaded_files (all together), license_sources (licenses and options),
                         access_keys, tls, coming_lines (renewals that start later),
                         client_text (the license as clients get it)
    this machine         machine (its SERVER line and addresses), late_addresses (as from DHCP),
                         license_lock (no second server for the same license)
    judging a change     judgment (the one entry), changes (seats, keys and certificates),
                         license_terms (all other keywords), reread_plan (what needs a restart),
                         fingerprint (notices edits on disk)
    former servers       server_memory (who they are), status_request (asks them),
                         former_servers (whether this server must hold back for them)
    across restarts      served_memory (what was served), license_memory and options_memory
                         (the names of the files)
"""
