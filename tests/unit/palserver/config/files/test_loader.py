"""Warnings and errors from loading misleading options, or a license for another machine."""

import pytest

from palclient.errors import ConfigError
from palclient.licenses.options.reader import LOST_LINE_ENDS
from tests.support.simulated.server import SimulatedServer


@pytest.fixture
def server(tmp_path):
    with SimulatedServer(tmp_path, "1.0 permanent 2") as server:
        yield server


def count_reread_warnings(server, text, **flags):
    """Reread the server's files, and count the warnings that contain ``text``."""
    return sum(text in warning for warning in server.run(server.admin.reread(**flags))["warnings"])


def test_options_file_without_line_breaks_causes_one_warning(server):
    """If the line breaks are lost, a leading comment swallows all the rules."""
    server.options.write_text("# Example Ltd TIMEOUTALL 3600 EXCLUDE F USER ann")
    (warning,) = server.start().warnings("options")
    assert "options embedded in line 1 are ignored" in warning
    assert server.read_debug_log().count("line breaks") == 1
    # The parser's own message about it would be a duplicate.
    assert LOST_LINE_ENDS not in server.read_debug_log()
    assert count_reread_warnings(server, LOST_LINE_ENDS, preview=True) == 0
    assert count_reread_warnings(server, "line breaks", preview=True) == 1
    assert count_reread_warnings(server, "line breaks") == 1

    # Rules that are deliberately commented out are fine.
    server.options.write_text("# Example Ltd\n# TIMEOUTALL 3600\n# EXCLUDE F USER ann")
    assert count_reread_warnings(server, "line breaks") == 0
    assert server.warnings("options") == []


def test_ipv4_only_rule_on_dual_stack_server_causes_warning(server):
    server.start().node.addresses = ["127.0.0.1", "::1"]
    server.options.write_text("INCLUDE F INTERNET 10.7.0.*")
    assert count_reread_warnings(server, "only IPv4", preview=True) == 1
    assert count_reread_warnings(server, "only IPv4") == 1
    assert "only IPv4 addresses (line 1)" in server.warnings("options")[0]

    server.options.write_text("INCLUDE F INTERNET 10.7.0.*\nINCLUDE F INTERNET fd12:*")
    assert count_reread_warnings(server, "only IPv") == 0
    assert server.warnings("options") == []


@pytest.mark.parametrize(
    "key_field, expected_advice, wrong_advice",
    [(f" KEY={'ab' * 32}", "palserver init", "hostid"), ("", "license hostid", "init")],
)
def test_wrong_host_id_error_advises_how_to_request_new_license(
    server, key_field, expected_advice, wrong_advice
):
    """A license with a server key needs ``palserver init``. Others need only the host ID."""
    server.license.write_text(
        server.license.read_text().replace("ANY 27000", f"0200DEADBEEF 1{key_field}")
    )
    # -9 is FLEXnet's error number for an invalid host.
    with pytest.raises(ConfigError, match=r"\(-9\)") as exc_info:
        server.start()
    assert expected_advice in exc_info.value.advice
    assert wrong_advice not in exc_info.value.advice
