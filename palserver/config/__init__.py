"""Server configuration: settings, licenses, options, keys and machine identity.

At startup and on each reread, `files.loader.load_files` loads every file that the settings name.
`changes.impact.assess_change` then predicts the effect on seats and clients.

    settings         the settings of ``palserver run``
    settings_lint    warnings about valid values that are probably mistakes
    etcd_mode        the choice between managed and external etcd
    message_context  whether messages name a flag or an INI key
    files/           loading and validating the files
    host/            this machine's SERVER line, listening addresses and license lock
    changes/         comparing two configurations
    split_brain/     waiting for the servers of a previous license to stop
"""
