"""License and options files, and the rules that say what they license on a given day.

Clients and servers share these modules. Who is granted a seat is decided in `palserver.licensing`.
"""
