"""What the administrator gives a server: settings, licenses, options, keys, and its machine.

`loaded_files.read_files` turns the `settings` into one `Files`, at a start and at each reread. It
takes its parts from these modules:

- `license_sources` reads the license files and the options file.
- `coming_lines` says when other lines of these files will count.
- `machine` finds this server's SERVER line and its addresses; `late_addresses` waits for more.
- `access_keys` and `tls` read the keys and certificates.
- `client_text` writes the license as clients get it.
- `settings_slips` warns of values that cannot be meant; `wording` fits messages to the site.

Before new files are put in force, `changes` and `license_terms` compare them with the served ones,
and `reread_plan` says which settings need a restart. `fingerprint` notices edits that nobody has
reread. `license_memory` and `options_memory` remember across a restart which files were in force.
`license_lock` keeps a second server on this machine from serving the same license.
"""
