"""Helpers for file parsers: text decoding, keys and certificates, and diagnostics.

source.py       read a file or standard input, with a size limit
decoding.py     detect the encoding, decode, and split into lines
lexical.py      whitespace, line endings, hosts and ports
pem.py          read keys and certificates
diagnostics.py  collect and format errors and warnings
excerpt.py      quote untrusted text safely in messages
formulas.py     escape CSV cells that a spreadsheet would run
timestamps.py   format times for messages
grouping.py     merge identical messages from several servers
pacing.py       checkpoints at which a server interrupts long work for its clients
"""
