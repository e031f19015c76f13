"""The documented signature format is complete enough for a client in another language."""

import ast
import re
from datetime import date
from pathlib import Path

import pytest

from palclient import read_license_file
from palclient.issuing import Feature, PublisherKey, Server, issue_license, sign_template
from palserver.config.files.client_license import format_client_license
from tests.support import license_verifier
from tests.support.doc_pages import REFERENCE_DIR
from tests.support.license_verifier import list_signed_bytes, verify_license

KEY = PublisherKey.generate()
SERVER_KEY = "Ab" * 32
HEADER = "SERVER lic1 0A0027000001\nVENDOR acme\n"
LINE = "FEATURE CAD acme 1.0 permanent 5"
TRIAD = [
    Server(name="lic1", hostid="0A0027000003", key="ab" * 32),
    Server(name="lic2", hostid="0A0027000002 0A0027000001", port=27001, key="cd" * 32),
    Server(name="lic3", hostid="#4660", key="ef" * 32),
]
ORDERS = {
    "default": {"features": [Feature("CAD", seats=5)], "servers": TRIAD[:1]},
    "triad": {
        "features": [
            Feature("CAD", seats=5, expires=date(2099, 3, 4), borrow_hours=72, dup_group="uh"),
            Feature("Größe", seats=1, version="2.10", vendor_string="Zoë \\ 東京 / <🙂> a=b"),
        ],
        "servers": TRIAD,
    },
    "added seats": {"features": [Feature("CAD", seats=2)], "servers": TRIAD, "add": True},
    "node-locked": {"features": [Feature("CAD")], "hostid": "0A0027000001"},
    "trial": {"features": [Feature("CAD", trial_days=14, trial_id="v2")]},
}
TEMPLATES = {
    "decimal ID": f"SERVER lic1 #255\nVENDOR acme\n{LINE}",
    "short hexadecimal ID": f"SERVER lic1 FF\nVENDOR acme\n{LINE}",
    "ID with hyphens": f"SERVER lic1 ID=12-34-56\nVENDOR acme\n{LINE}",
    "other ID with hyphens": f"SERVER lic1 HOSTNAME=Lic-1\nVENDOR acme\n{LINE}",
    "several IDs": f'SERVER lic1 "0B0027000001 #4294967295 0a0027000002"\nVENDOR acme\n{LINE}',
    "server key": f"SERVER lic1 ANY 27000 KEY={SERVER_KEY}\nVENDOR acme\n{LINE}",
    "keywords without value": f"{HEADER}{LINE} SUPERSEDE ISSUED=1-Jan-2020 Borrow",
    "lowercase keywords": f'{HEADER}{LINE} sort=3 user_info2="a b" Notice=x SIGN2=ab',
    "control characters": f'{HEADER}{LINE} NOTICE="a\tb\x7fc\x01"',
    "continued value": f'{HEADER}{LINE} NOTICE="first  floor, \\\n    west wing"',
    "year zero": f"{HEADER}increment CAD acme 1.00 1-jan-0 05",
    "short date": f"{HEADER}FEATURE CAD acme 1 4-MAR-2099 5",
    "uncounted": "FEATURE CAD acme 1.0 permanent uncounted HOSTID=#255",
    "count zero": 'FEATURE CAD acme 1.0 permanent 0 HOSTID="0B0027000001 ID=1-2"',
    "package": f'{HEADER}PACKAGE CAD acme 1.0 COMPONENTS="A B:2.0" OPTIONS=SUITE\n{LINE}',
    "package without version": f"{HEADER}PACKAGE CAD acme COMPONENTS=A\n{LINE}",
    "upgrade": f"{HEADER}{LINE}\nUPGRADE CAD acme 1.0 2.0 31-dec-2099 2",
}


def assert_every_line_verifies(text):
    results = verify_license(text, KEY.public)
    assert len(results) == text.count("SIGN=ed25519:")
    assert set(results) == {True}


def test_verifier_imports_nothing_from_project():
    nodes = list(ast.walk(ast.parse(Path(license_verifier.__file__).read_text("utf-8"))))
    modules = [node.module for node in nodes if isinstance(node, ast.ImportFrom)]
    modules += [name.name for node in nodes if isinstance(node, ast.Import) for name in node.names]
    assert {module.partition(".")[0] for module in modules} == {"re", "cryptography"}


def test_worked_example_has_documented_bytes_and_valid_signature():
    page = (REFERENCE_DIR / "license-file.md").read_text("utf-8")
    section = page.partition("\n### Worked example\n")[2].partition("\n#")[0]
    text, signed_text, public_key = re.findall(r"```text\n(.*?)\n```", section, re.DOTALL)

    [(signed_bytes, _)] = list_signed_bytes(text)
    assert signed_bytes == signed_text.encode("ascii")
    assert f" {len(signed_bytes)} bytes" in section
    assert verify_license(text, public_key) == [True]
    assert read_license_file(text.encode()).problems == ()


@pytest.mark.parametrize("name", ORDERS)
def test_issued_license_verifies(name):
    assert_every_line_verifies(issue_license(KEY, vendor="acme", **ORDERS[name]))


@pytest.mark.parametrize("name", TEMPLATES)
def test_signed_template_and_copy_for_clients_verify(name):
    text, _ = sign_template(TEMPLATES[name], KEY, name=name)
    assert_every_line_verifies(text)
    license_file = read_license_file(text.encode())
    assert_every_line_verifies(format_client_license(license_file, date(2030, 1, 1)))


@pytest.mark.parametrize(
    "old, new, is_valid",
    [
        ("lic1", "lic9", True),
        ("sort=3", "sort=4", True),
        (" 5 ", " 6 ", False),
        ("0A0027000001", "0A0027000002", False),
        (" BORROW", "", False),
    ],
)
def test_only_documented_edits_keep_signature_valid(old, new, is_valid):
    text, _ = sign_template(f"{HEADER}{LINE} sort=3 BORROW", KEY, name="template")
    assert verify_license(text.replace(old, new), KEY.public) == [is_valid]
