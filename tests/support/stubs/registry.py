"""An in-memory replacement for the Windows registry."""

from collections import defaultdict

ANN_SID = "S-1-5-21-1-1001"
BOB_SID = "S-1-5-21-1-1002"


class FakeRegistry:
    """A registry with two logged-on users, of whom Ann is the current one.

    Writing to a key that starts with ``read_only_prefix`` raises PermissionError.
    """

    def __init__(self):
        self.keys = defaultdict(dict)
        self.user = ANN_SID
        self.read_only_prefix = "-"  # matches no key
        self.broadcast_count = 0

    def __getitem__(self, key):
        """Return a key's values. As on Windows, HKCU is an alias for the current user's hive."""
        return self.keys[key.replace("HKCU", rf"HKU\{self.user}")]

    def read(self, key):
        """Return a copy of a registry key's values, by name."""
        return dict(self[key])

    def replace(self, key, name, text):
        """Overwrite an existing value. The upper-case ``name`` matches in any case."""
        if key.startswith(self.read_only_prefix):
            raise PermissionError(13, "Access is denied")
        self[key][next(stored_name for stored_name in self[key] if stored_name.upper() == name)] = (
            text
        )

    def get_user(self):
        """Return the SID of the current user."""
        return self.user

    def list_users(self):
        """Return the SIDs of the logged-on users."""
        return [ANN_SID, BOB_SID]

    def announce_environment(self):
        """Count the broadcast that would tell applications of changed environment variables."""
        self.broadcast_count += 1
