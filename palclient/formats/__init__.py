"""Parsers for INI files, SERVERNAME and the other connection settings.

These modules parse, validate and write text using only the standard library. `config` decides which
file to read.

    servername.py        the SERVERNAME grammar, which alone decides what is valid
    servername_hints.py  explanations and suggested fixes for invalid values
    ini.py               read INI files as Windows does, and edit a value in place
    ini_corruption.py    detect a file whose contents were lost in a crash
    ini_servername_lint.py  find SERVERNAME and PORT lines that have no effect
    ini_settings_lint.py  find security and proxy settings that have no effect
    ini_key_matching.py  match misspelled keys to TLS, CAFILE or PROXY
    tls_aliases.py       read lines such as ``UseTLS=yes`` as TLS or CAFILE
    access_key.py        select the effective access key
    proxy.py             parse a proxy URL
    proxy_settings.py    select the effective proxy
    search_path.py       FLEXnet's ``VENDOR_LICENSE_FILE`` search path
    registry_names.py    FLEXnet's registry locations, and ``.reg`` files that set them
"""
