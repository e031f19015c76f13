"""Decide whether a file that a folder search has found belongs to a license client.

Database and mail programs also have a key called ServerName, which must not be overwritten. But a
client that is skipped loses its license when the old servers stop. So a file is unrelated only on
clear evidence; in doubt it is changed, with a warning. Nothing here reads or writes.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from palclient.formats.access_key import INI_KEY
from palclient.formats.ini import (
    INI_NAMES,
    OWN_SETTINGS_KEY,
    SITE_SETTINGS_KEY,
    IniDocument,
    IniEntry,
)
from palclient.text.excerpt import clip
from palclient.text.lexical import BLANKS, LINE_END, QUOTES

_OUR_FILES = frozenset(name.lower() for name in INI_NAMES)
_OUR_KEYS = (INI_KEY, SITE_SETTINGS_KEY, OWN_SETTINGS_KEY)
# port@host or @host, also in a malformed list; not user@host.
_LICENSE_VALUE = re.compile(r"""(?:^|[\s,;:"'])[0-9]*+@""")
_LICENSE_NAME = re.compile(r"(?i)li[csz]en[csz\xe7]|flex[ _-]?(?:lm|net)|lmgrd|palisade|palclient")

_UNRELATED_FILE = re.compile(
    r"(?i)\.?(?:i?odbc(?:inst|[-_. ].*)?|php[0-9]*(?:[-_. ].*)?|my|mysql|sql|freetds|pgbouncer"
    r"|db2cli|dbxconnections|fdconnectiondefs|sendmail|hmailserver)\.ini"
)
_DATABASES = "sql|odbc|jdbc|oledb|postgres|oracle|sybase|mariadb|freetds|firebird|informix|mongo"
# A section name must end with the service, or continue with generic words only: [SalesDB] and
# [SMTP Settings] are unrelated, but [MailMerge] and [SQLStudio] may be licensed applications.
_SERVICE_SECTION = re.compile(
    rf"\b(?:(?:my|ms|pg|postgre)?(?:{_DATABASES})|mysqld|data ?bases?|data ?sources?|datenbank|db"
    r"|dbms|dsn|redis|(?:e|send)?mail(?:er)?|smtps?|imaps?|pop 3)"
    r"(?: ?(?:server|host|setting|setup|option|config|configuration|conn|connection|param|parameter"
    r"|info|account|relay|function|login|db|main|primary|replica|prod|production|test|dev|[0-9])s?)"
    r"{0,6}$"
)
_WORD = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+|[0-9]+")
_SERVICE_PORTS = "25|110|143|465|587|993|995|1433|1521|3050|3306|5432|6379"
_SERVICE_VALUE = re.compile(
    r"(?i)(?:[\w.-]+|\(local(?:db)?\))\\[\w$-]+(?:, *[0-9]+)?"  # an instance of SQL Server
    r"|\(local\)|(?:tcp|np|lpc|jdbc):\D.*"
    rf"|[\w.-]+[:,] *(?:{_SERVICE_PORTS})(?:[/:].*)?"
    r"|(?:postgres|postgresql|mysql|mssql|mongodb|redis|smtps?|imaps?)://.*"
)
# Lines of a section, with the key reduced to lowercase letters and digits. An application's own
# Driver=OpenGL or Database=tools.db says nothing about its SERVERNAME.
_SERVICE_SETTING = re.compile(
    rf"(?i)(?:driver|driverid|drivername|provider)=.*(?:{_DATABASES}|db2)"
    r"|(?:database|databasename|db|dbname|initialcatalog)=[^./\\]+$"
    r"|(?:dsn|dbms|trustedconnection|integratedsecurity|tdsversion|mailfrom|fromaddress|starttls)="
    r"|(?:db|database|sql|smtp|imap|pop3|mail)(?:port|user|username|password|auth)="
    rf"|(?:server)?port=(?:{_SERVICE_PORTS})$"
)
_SERVICE_HOST_KEY = re.compile(r"(?:db|database|sql|smtp|imap|pop3|mail)(?:host|server)(?:name)?")
_CONNECTION_KEYS = frozenset({"driver", "database", "uid", "pwd"})


def is_license_file(name: str, document: IniDocument, entries: Sequence[IniEntry]) -> bool:
    """Return whether the file's name, keys or SERVERNAME ``entries`` show a license setting."""
    return (
        name.lower() in _OUR_FILES
        or any(_LICENSE_VALUE.search(entry.value) for entry in entries)
        or any(map(_mentions_license, [name, *(entry.section or "" for entry in entries)]))
        or any(map(document.entries, _OUR_KEYS))
    )


def explain_unrelated(name: str, document: IniDocument, entries: Sequence[IniEntry]) -> str:
    """Return the evidence that the file belongs to another program, or an empty string.

    `is_license_file` takes precedence. Without ``entries``, the question is whether
    ``--add`` should leave the file alone.
    """
    if not entries and name.lower() == "desktop.ini":
        return "desktop.ini belongs to Windows Explorer"
    sections = _read_sections(document)
    if not entries and any(map(_mentions_license, sections)):
        return ""
    if _UNRELATED_FILE.fullmatch(name):
        return "a file of this name belongs to another program"
    for entry in entries:
        section = entry.section or ""
        if _is_service_section(section, sections.get(section, {})):
            return f"section [{clip(section)}] configures a database or mail server"
        if _SERVICE_VALUE.fullmatch(entry.value):
            return "the value is the address of a database or mail server"
    # One such section is not enough: a licensed application may also use a database.
    if sections and all(_is_service_section(*section) for section in sections.items()):
        return "the file only configures database or mail servers"
    return ""


def find_doubtful_entry(
    name: str, document: IniDocument, entries: Sequence[IniEntry]
) -> IniEntry | None:
    """Return an entry that may be a database or mail setting, although its file is to be changed.

    Examples are [LicenseDB] in odbc.ini, and a [Database] on the same host as the [License].
    """
    if len(entries) == 1 and not _UNRELATED_FILE.fullmatch(name):
        return None
    plain = (entry for entry in entries if not _LICENSE_VALUE.search(entry.value))
    return next((entry for entry in plain if explain_unrelated(name, document, [entry])), None)


def _mentions_license(name: str) -> bool:
    return bool(_LICENSE_NAME.search(name)) or "lic" in _split_words(name)


def _split_words(name: str) -> list[str]:
    return [word.lower() for word in _WORD.findall(name)]


def _is_service_section(name: str, settings: Mapping[str, str]) -> bool:
    """Return whether a section configures a database or mail server, by its name or its keys."""
    parts = re.split(r'[.:/\\"]', name)  # [database.sales], [db "sales"]
    if any(_SERVICE_SECTION.search(" ".join(_split_words(part))) for part in parts):
        return True
    # Next to DbHost or SmtpServer, SERVERNAME names some other server.
    if any(map(_SERVICE_HOST_KEY.fullmatch, settings)):
        return False
    return len(_CONNECTION_KEYS.intersection(settings)) > 1 or any(
        _SERVICE_SETTING.match(f"{key}={value}") for key, value in settings.items()
    )


def _read_sections(document: IniDocument) -> dict[str, dict[str, str]]:
    """Return the settings of each section, with keys reduced to lowercase letters and digits."""
    sections: dict[str, dict[str, str]] = {}
    settings: dict[str, str] = {}
    for text in LINE_END.split(document.text):
        line = text.strip(BLANKS)
        if line.startswith("[") and "]" in line:
            name = document.readable(line[1 : line.rindex("]")].strip(BLANKS))
            settings = sections.setdefault(name, {})
        elif line[:1].isalpha() and "=" in line:
            key, _, value = line.partition("=")
            settings.setdefault(re.sub(r"[\W_]", "", key.lower()), value.strip(BLANKS + QUOTES))
    return sections
