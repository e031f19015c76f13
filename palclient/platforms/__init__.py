"""What differs between operating systems, for palclient and for both servers.

Belongs here: calls into Windows and macOS, each with its counterpart on other systems.
Does not: anything about licenses, or an import from outside the standard library.
"""
