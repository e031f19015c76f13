"""Options that do not do what they seem to do are warned of in the log, the status and `reread`."""

import pytest

from palclient.errors import ConfigError
from palclient.licenses.options.reader import LOST_LINE_ENDS
from tests.support.simulated.server import SimulatedServer


@pytest.fixture
def site(tmp_path):
    with SimulatedServer(tmp_path, "1.0 permanent 2") as site:
        yield site


def count_warnings(site, words, **flags):
    return sum(words in each for each in site.run(site.admin.reread(**flags))["warnings"])


def test_lost_line_ends(site):
    site.options.write_text("# Example Ltd TIMEOUTALL 3600 EXCLUDE F USER ann")
    (warning,) = site.start().warnings("options")
    assert "options embedded in line 1 are ignored" in warning
    assert site.read_debug_log().count("line breaks") == 1
    assert LOST_LINE_ENDS not in site.read_debug_log()
    assert count_warnings(site, LOST_LINE_ENDS, preview=True) == 0
    assert (
        count_warnings(site, "line breaks", preview=True)
        == count_warnings(site, "line breaks")
        == 1
    )
    site.options.write_text("# Example Ltd\n# TIMEOUTALL 3600\n# EXCLUDE F USER ann")
    assert count_warnings(site, "line breaks") == 0
    assert site.warnings("options") == []


def test_rules_for_one_family_on_a_server_with_both(site):
    site.start().node.addresses = ["127.0.0.1", "::1"]
    site.options.write_text("INCLUDE F INTERNET 10.7.0.*")
    assert count_warnings(site, "only IPv4", preview=True) == count_warnings(site, "only IPv4") == 1
    assert "only IPv4 addresses (line 1)" in site.warnings("options")[0]
    site.options.write_text("INCLUDE F INTERNET 10.7.0.*\nINCLUDE F INTERNET fd12:*")
    assert count_warnings(site, "only IPv") == 0
    assert site.warnings("options") == []


@pytest.mark.parametrize(
    "key, wanted, unwanted",
    [(f" KEY={'ab' * 32}", "palserver init", "hostid"), ("", "license hostid", "init")],
)
def test_a_license_for_another_machine_names_what_the_publisher_needs(site, key, wanted, unwanted):
    site.license.write_text(site.license.read_text().replace("ANY 27000", f"0200DEADBEEF 1{key}"))
    with pytest.raises(ConfigError, match=r"\(-9\)") as refused:
        site.start()
    assert wanted in refused.value.advice
    assert unwanted not in refused.value.advice
