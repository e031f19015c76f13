"""The license server: ``palserver run --license license.dat``.

Its interface is the command line and the protocol. The modules are not a public API.
"""
