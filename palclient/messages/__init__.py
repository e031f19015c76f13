"""What palclient and its servers print: logs, warnings and redaction.

secrecy.py      redact private keys and access keys
logs.py         the ``palclient`` logger
api_phrases.py  the parts of messages that use Python syntax, and their command-line wording
commands.py     the commands that messages recommend
flags.py        detect repeated command-line flags
"""
