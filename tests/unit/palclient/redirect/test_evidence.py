"""The heuristics that recognize license, database and mail settings."""

import pytest

from palclient.formats.ini import read_ini
from palclient.redirect import evidence


def test_sections_normalize_keys_and_ignore_lines_that_are_not_settings():
    text = b"[ Main ]\nDb_Name = 'erp'\ndbname=later\nx=1\n;user=sa\nword\n[open\nlist=[1]\n[B]"
    assert evidence.LazyIniFile("app.ini", read_ini(text)).sections == {
        "Main": {"dbname": "erp", "x": "1", "list": "[1]"},
        "B": {},
    }


@pytest.mark.parametrize(
    "lines, expected",
    [
        ("", False),
        ("user=sa password=x", False),
        ("port=25", False),
        ("port=25 user=sa", True),
        ("port=25 user=sa password=x", True),
        ("dsn=erp", False),
        ("dsn=erp width=800", False),
        ("dsn=erp sid=orcl", True),
        ("dsn=erp database=erp", True),
        ("dsn=erp user=sa password=x", True),
        ("driver=mysql", False),
        ("driver=acme database=tools.db", True),
        ("driver=acme uid=sa pwd=x", True),
    ],
)
def test_full_connection_needs_two_keys_of_one_service(lines, expected):
    """One database or mail key is weak evidence that an INI section configures such a service."""
    settings = dict(line.split("=") for line in lines.split())
    assert evidence.has_full_connection(settings) is expected


@pytest.mark.parametrize(
    "value, expected",
    [
        ("a,b,c", True),
        ("a,b,c, ", True),
        ("a;b;c # old # older", True),
        ("a,b,c;old", True),
        ("lic1 lic2 backup", True),
        ("lic1 main backup", False),
        ("a,b c", False),
        ("lic1,lic2", False),
        ("a,b,c,d", False),
        ("a,b,27000", False),
    ],
)
def test_three_hosts_need_list_separators_or_typical_host_names(value, expected):
    assert evidence.lists_three_hosts(value) is expected


@pytest.mark.parametrize(
    "value, expected",
    [
        ("red green blue", False),
        ("red green blue pink", True),
        ("red green blue pink gray", True),
        ("Main Office", True),
        ("Main,Office", False),
        ("Main Office lic1 lic2", True),
        ("Main Office lic1 lic2 lic3", False),
        ("Main Office East lic1 lic2 lic3", True),
        ("Main 27000", False),
    ],
)
def test_value_is_prose_unless_it_could_be_list_of_hosts(value, expected):
    assert evidence.looks_like_prose(value) is expected
