"""An in-memory replacement for the Windows registry."""

from collections import defaultdict

ANN, BOB = "S-1-5-21-1-1001", "S-1-5-21-1-1002"


class StandIn:
    """The registry of a machine at which Ann works, and Bob is logged on."""

    def __init__(self):
        self.keys, self.user, self.denied, self.announced = defaultdict(dict), ANN, "-", 0

    def __getitem__(self, key):
        return self.keys[key.replace("HKCU", rf"HKU\{self.user}")]

    def read(self, key):
        """Return the values."""
        return dict(self[key])

    def replace(self, key, name, text):
        """Names have no case."""
        if key.startswith(self.denied):
            raise PermissionError(13, "Access is denied")
        self[key][next(each for each in self[key] if each.upper() == name)] = text

    def get_user(self):
        """Return who runs the tool."""
        return self.user

    def list_users(self):
        """Return both."""
        return [ANN, BOB]

    def announce_environment(self):
        """Count it."""
        self.announced += 1
