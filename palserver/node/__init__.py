"""The running server, which processes requests in order, commits in batches, then responds.

    request -> Node -> Master -> LicenseService decides, on the table in memory
                |        |-----> Store.write stores all decisions of a batch
                |        '-----> the answers leave, if this server is still master
                '-> on a server that is not master: wait for one, or name it

The same code runs on a single server and in a triad; only the `Store` differs. A *term* is a period
in which the store lets this server be master. `palserver.triad` explains why two servers never both
grant a seat.

Where to change what:

    node              the server through all its terms: status, warnings, periodic work
    master            one term: when a decision is stored, and when it is answered
    configuration     from the settings and files to what the license service needs
    administration    the administrator's commands, such as reread and remove
    audit             the record of those commands in the list of events
    disk_watch        warnings about changed files that are not in force yet
    reread_warnings   warnings about files that a reread has accepted
    change_warnings   warnings about the files of a start, and about new names
    former_watch      holding back while the servers of an earlier license still serve
    folder_traces     which servers those are, also in a state folder of 0.5.0
    growing_ttl       the longer ttl of a site with many desktops on TLS
    plain_clients     the warning of ``--allow-plain``

A standing warning is an `Alert`. `Node.alerts` collects them for the status reply, the log and the
console. Code outside the node puts its own into `Node.notices`.
"""
