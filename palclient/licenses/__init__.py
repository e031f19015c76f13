"""Parsers for license and options files, and the rules for what is licensed on a given day.

Clients and servers share these modules. Who is granted a seat is decided in `palserver.licensing`.

A server finds its files (`site_files`), parses them (`file`, `options`), and joins the licenses
into one text. It then selects today's active lines (`active_lines`) and reports any problems
(`validation`). A node-locked license needs only `file`, `local` and `computer`.

Module map:

    reading files     file/ (license files), options/ (options files),
                      site_files (locating a server's files), request (request.json)
    what is licensed  active_lines (which lines are served on a date), versions (version order),
                      overlapping_orders (several orders for one feature)
    finding problems  validation (all errors and warnings in a server's files),
                      enforcement (keywords that the servers do not enforce),
                      inactive_lines (why a line is not served), date_checks (expiry and START),
                      expiry_advice (what to do about seats that expire),
                      replaced_license (which of several conflicting licenses to keep)
    node-locked       local (which lines need no server), local_merge (adding a license to a file)
    machine identity  machine (host IDs of the network adapters), computer (the computer ID),
                      server_host (whether a SERVER line refers to this machine)
"""
