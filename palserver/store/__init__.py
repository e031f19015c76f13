"""The seat storage interface and its SQLite implementation.

`base` has the interface. `sqlite` implements it for a single server, on the file of `seat_file`.
The store of three servers is `palserver.triad.store`.
"""
