"""License files in FLEXnet's format: lines to tokens, tokens to values, checks, signatures.

Belongs here: the grammar of SERVER, VENDOR, FEATURE, INCREMENT and PACKAGE lines. Does not: options
files (`formats.options_file`), and who is granted a seat (`palserver.licensing`).
"""
