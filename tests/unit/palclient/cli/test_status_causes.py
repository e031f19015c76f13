"""The line with which ``palclient status`` says why nobody serves."""

import pytest

from palclient.cli.status import _explain_no_master
from palclient.models import Endpoint, NodeStatus, TriadStatus


@pytest.mark.parametrize(
    "states, warning_kind, expected_text",
    [
        ("no_quorum unreachable unreachable", "etcd", "two of the three must be running"),
        ("no_quorum no_quorum unreachable", "license", "two of the three must be running"),
        ("no_quorum no_quorum unreachable", "etcd", "2 servers are running, but etcd"),
        (
            "no_quorum no_quorum no_quorum",
            "triad",
            "3 servers are running, but do not form a triad",
        ),
        ("electing electing unreachable", "license", "have not elected a master yet."),
        ("electing electing unreachable", "triad", "if this persists, see the warnings"),
    ],
)
def test_no_master_explanation_depends_on_node_states_and_warnings(
    states, warning_kind, expected_text
):
    """Servers that are running but have no quorum must not be described as down."""
    nodes = [
        NodeStatus(
            endpoint=Endpoint(host=f"lic{number}"),
            state=state,
            quorum=state == "electing",
            warnings=() if state == "unreachable" else ((warning_kind, "Something."),),
        )
        for number, state in enumerate(states.split())
    ]
    assert expected_text in _explain_no_master(
        TriadStatus(nodes=tuple(nodes), master=None), is_from_file=False
    )
