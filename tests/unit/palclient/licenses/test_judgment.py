"""Several license files become one text, and each problem keeps its place in its file."""

import quopri
from dataclasses import replace
from datetime import date

import pytest

from palclient.licenses.file.checks import check_expiry
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.file.signing import SignatureStatus, check_signature, new_key
from palclient.licenses.validation import validate_files
from palserver.licensing.rules.pool_lines import build_pool_lines
from tests.support.licenses import make_signed_license

KEY = new_key()
HEAD = "SERVER lic1 0A0027000001 27000\nVENDOR acme"
BASE = make_signed_license(KEY, HEAD, "FEATURE CAM acme 1.0 31-dec-2030 5")
ADD_ON = make_signed_license(KEY, HEAD, "INCREMENT CAM acme 1.0 permanent 2 SN=1")


def judge(*texts, today=date(2030, 6, 1)):
    """The files are called a, b, c."""
    files = [
        replace(read_license_file(text.encode()), path=name)
        for name, text in zip("abcd", texts, strict=False)
    ]
    return validate_files(files, today=today)


def seats(verdict):
    """Return what is served, after checking that a client finds each signature in the text."""
    assert verdict.errors == ()
    read = read_license_file(verdict.license.text.encode())
    assert read.errors == ()
    assert {check_signature(read, line) for line in read.features} == {SignatureStatus.VALID}
    return {name: sum(each.seats for each in pool) for name, pool in build_pool_lines(read).items()}


def said(verdict):
    return "\n".join(map(str, verdict.findings))


@pytest.mark.parametrize(
    "add_on",
    [ADD_ON, ADD_ON.removeprefix(HEAD).strip(), "\ufeff" + ADD_ON.replace("\n", "\r\n")],
    ids=["whole", "bare", "notepad"],
)
def test_increments_add_in_any_order(add_on):
    assert seats(judge(BASE, add_on)) == seats(judge(add_on, BASE)) == {"CAM": 7}


def test_a_copy_adds_nothing_and_an_equal_order_does():
    verdict = judge(BASE, ADD_ON, ADD_ON.replace(" \\\n   ", " sort=1"), BASE)
    assert seats(verdict) == {"CAM": 7}
    assert "c, line 3: CAM is a copy of line 3 of b" in said(verdict)
    again = make_signed_license(KEY, HEAD, "INCREMENT CAM acme 1.0 permanent 2 SN=2")
    assert seats(judge(BASE, ADD_ON, again)) == {"CAM": 9}


def test_a_copy_of_a_vendors_line_adds_nothing():
    text = f"{HEAD}\nINCREMENT CAM acme 1.0 permanent 2 SIGN=0A1B\n"
    assert len(judge(text, text).license.features) == 1


def test_of_two_feature_lines_in_a_file_the_first_counts():
    verdict = judge(
        BASE + make_signed_license(KEY, HEAD, "FEATURE CAM acme 1.0 permanent 3")[len(HEAD) :]
    )
    assert seats(verdict) == {"CAM": 5}
    assert "ask the publisher for INCREMENT lines" in said(verdict)


@pytest.mark.parametrize(
    "terms, today, count",
    [
        ("31-dec-2031 6", date(2030, 6, 1), 6),
        ("31-dec-2029 3", date(2030, 6, 1), 5),
        ("31-dec-2030 3", date(2030, 6, 1), 5),
        ("31-dec-2031 3 START=1-jan-2031", date(2030, 12, 31), 5),
        ("31-dec-2031 3 START=1-jan-2031", date(2031, 1, 1), 3),
    ],
)
def test_of_two_files_the_feature_line_that_serves_longest_counts(terms, today, count):
    verdict = judge(
        BASE, make_signed_license(KEY, HEAD, f"FEATURE CAM acme 1.0 {terms}"), today=today
    )
    assert seats(verdict) == {"CAM": count}
    (finding,) = verdict.findings
    loser, winner = "ab" if count != 5 else "ba"
    assert finding.path == loser
    assert finding.problem.line == 3
    assert f"ignored because line 3 of {winner} " in finding.text


def test_supersede_reaches_other_files():
    new = make_signed_license(
        KEY, HEAD, "INCREMENT CAM acme 1.0 permanent 4 ISSUED=1-jan-2030 SUPERSEDE"
    )
    verdict = judge(BASE, ADD_ON, new)
    assert seats(verdict) == {"CAM": 4}
    assert "b, line 3: CAM is superseded by line 3 of c." in said(verdict)


def test_a_package_is_enabled_from_another_file():
    package = make_signed_license(KEY, HEAD, 'PACKAGE CAM acme 1.0 COMPONENTS="MILL"')
    assert seats(judge(BASE, package, package)) == {"CAM": 5, "MILL": 5}


def test_the_host_and_port_of_the_license_count_for_its_add_ons():
    verdict = judge(ADD_ON, BASE.replace("lic1", "lic9").replace("27000\n", "28000\n"))
    assert seats(verdict) == {"CAM": 7}
    assert [(each.host, each.port) for each in verdict.license.servers] == [("lic9", 28000)]
    assert "a, line 1: The SERVER lines differ" in said(verdict)


def test_a_keyword_that_only_one_order_has_is_named():
    verdict = judge(ADD_ON, BASE.replace("27000\n", "27000 HEARTBEAT_INTERVAL=4\n"))
    assert "PRIMARY_IS_MASTER and HEARTBEAT_INTERVAL" in said(verdict)


@pytest.mark.parametrize(
    "other, line, words",
    [
        (
            make_signed_license(KEY, HEAD.replace("01 ", "02 "), "FEATURE B acme 1.0 permanent 1"),
            1,
            "other serv",
        ),
        (ADD_ON.replace("27000\n", f"27000 KEY={'ab' * 32}\n"), 1, "other servers"),
        (ADD_ON.replace("permanent 2", "permanent 20"), 3, "changed after it was signed"),
        (ADD_ON.partition("    SIGN")[0], 3, "has no signature, but line 3 of a is signed"),
        ("VENDOR old\nFEATURE X old 1.0 permanent 1 SIGN=0A1B", 2, "cannot be mixed"),
        (ADD_ON.replace("ed25519:", "mldsa65:"), 3, "palclient does not support"),
        (quopri.encodestring(ADD_ON.encode()).decode(), 4, "raw email"),
        (
            make_signed_license(KEY, HEAD, "INCREMENT CAM acme 1.0 permanent 9999996"),
            3,
            "10,000,000",
        ),
        ("", 1, "no servers and no licenses"),
    ],
    ids=lambda value: value if isinstance(value, str) and len(value) < 30 else "",
)
def test_an_error_names_its_file_and_its_cause(other, line, words):
    (error,) = judge(BASE, other).errors
    assert error.path == "b", error
    assert error.problem.line == line, error
    assert words in error.text, error


def test_a_file_that_ends_in_a_backslash_does_not_run_into_the_next():
    cut = f"{HEAD}\nFEATURE CAM acme 1.0 permanent 5 \\"
    verdict = judge(cut, "  INCREMENT CAM acme 1.0 permanent 2 SIGN=0A")
    assert [line.count for line in verdict.license.features] == [5, 2]


@pytest.mark.parametrize("sign", ['"0A1B 2C3D"', "0A1B" * 30])
def test_the_source_of_a_mail_is_named_also_if_it_reads_without_an_error(sign):
    text = f"{HEAD}\nFEATURE CAM acme 1.0 permanent 5 SIGN={sign}\n"
    judgment = judge(quopri.encodestring(text.encode()).decode())
    assert "raw email" in judgment.findings[0].text
    assert not judgment.errors


def test_a_vendors_signature_may_begin_like_a_mail():
    assert judge(f"{HEAD}\nFEATURE CAM acme 1.0 permanent 5 SIGN=3D0A1B\n").findings == ()


@pytest.mark.parametrize("count, warnings", [(5, 0), (4, 1)])
def test_a_license_that_is_renewed_in_full_is_not_warned_of(count, warnings):
    renewal = f"INCREMENT CAM acme 1.0 31-dec-2031 {count} START=1-jan-2031"
    verdict = judge(BASE, make_signed_license(KEY, HEAD, renewal))
    assert len(check_expiry(verdict.license, date(2030, 12, 20))) == warnings
