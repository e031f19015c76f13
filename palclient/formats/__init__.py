"""The INI file and SERVERNAME, and the other settings that tell a client how to reach a server.

These modules parse, check and write text, with the standard library only. `config` decides which
file is read.
"""
