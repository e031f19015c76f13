"""The peers of each node of a triad."""

from __future__ import annotations

from palserver.model.roles import Role

PEER_ROLES = {role: tuple(other for other in Role if other is not role) for role in Role}
"""For each role, the two other roles, in order."""
