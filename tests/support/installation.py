"""An application's directory and an installer's, for tests of `palclient.installer`."""

from functools import cache
from hashlib import sha256

import trustme

from palclient import find_servername, read_ini
from palclient.installer import main

OLD = "27000@lic1,27000@lic2,27000@lic3"
NEW = "27000@new1,27000@new2,27000@new3"
KEY = "3f9c0a7be41d58c26a90b7e35d1f4c88"
OTHER_KEY = "77aa0a7be41d58c26a90b7e35d1f4c01"
PROXY_URL = "http://ann:secret@proxy.example:3128"


@cache
def make_authority(_name):
    """Return a CA, which is the same for each call with this name."""
    return trustme.CA()


def certificate(name="old"):
    return make_authority(name).cert_pem.bytes()


def digest(value):
    return sha256(value if isinstance(value, bytes) else value.encode()).hexdigest()[:8]


def copy_name(name="old"):
    return f"license-ca-{digest(certificate(name))}.pem"


class Installation:
    """Runs the entry point as an installer does. ``old.pem`` and ``new.pem`` are beside it."""

    def __init__(self, directory):
        self.target = directory / "app" / "Sketch.ini"
        self.source = directory / "setup" / "Sketch.ini"
        self.log_path = directory / "app" / "Sketch-setup.log"
        self.source.parent.mkdir()
        for name in ("old", "new"):
            self.source.with_name(f"{name}.pem").write_bytes(certificate(name))

    def run(self, *properties, source=None):
        """Return the exit code. ``source`` has the lines of [License], or is the file's bytes."""
        self.source.unlink(missing_ok=True)
        if source is not None:
            self.source.write_bytes(to_bytes(source))
        return main([str(self.target), str(self.source), *properties])

    def install(self, *properties, source=None):
        """Like `run`, but assert success."""
        assert self.run(*properties, source=source) == 0, self.log

    def write_target(self, content):
        """Write the target by hand, from the lines of [License] or from bytes."""
        self.target.parent.mkdir(exist_ok=True)
        self.target.write_bytes(to_bytes(content))

    def edit(self, key, value):
        """Change one value in the target, as `redirect` or an administrator would."""
        document = read_ini(self.target)
        self.target.write_bytes(document.spliced(document.find(key), value))

    def get(self, key):
        """Return a value in the target, or None if it has no such line."""
        entry = read_ini(self.target).find(key)
        return entry and entry.value

    @property
    def config(self):
        """The settings as a client reads them."""
        return find_servername(ini=self.target)

    @property
    def log(self):
        """The text of the log."""
        return self.log_path.read_text("utf-8")

    def list_files(self):
        """Return the names in the application's directory."""
        return sorted(path.name for path in self.target.parent.iterdir())


def to_bytes(content):
    return content if isinstance(content, bytes) else f"[License]\r\n{content}\r\n".encode()
