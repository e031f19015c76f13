"""Where the seats are kept: the interface of a store, and the one on SQLite.

`base` has the interface. `sqlite` implements it for a single server, on the file of `seat_file`.
The store of three servers is `palserver.triad.store`.
"""
