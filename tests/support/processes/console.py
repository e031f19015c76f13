"""Use a server's web console without a browser."""

import re
import sys
from html import unescape
from urllib.parse import urlencode

from tests.support.processes import forkserver
from tests.support.processes.children import WAIT_TIMEOUT_S, clean_environment

PASSWORD = "correct hörse battery"  # noqa: S105
PALSERVER_WITH_FAST_HASH = """
import sys, palserver.cli, palserver.state_dir.password
palserver.state_dir.password.PasswordHash.__init__.__kwdefaults__["n"] = 2**11
sys.exit(palserver.cli.main())
"""


def set_password(server, stdin_text=PASSWORD + "\n", *, fast_hash=False):
    """Set the console password by running ``palserver password``, and return the result.

    ``fast_hash`` reduces the hashing time from 250 ms to 15 ms.
    """
    program = ["-c", PALSERVER_WITH_FAST_HASH] if fast_hash else ["-m", "palserver"]
    return forkserver.run(
        [sys.executable, *program, "password", "--state-dir", str(server.state_dir)],
        env=clean_environment({"PYTHONUTF8": "1"}),
        input=stdin_text.encode() if isinstance(stdin_text, str) else stdin_text,
        timeout=WAIT_TIMEOUT_S,
    )


def page_text(response):
    """Return the text of an HTML response, with tags removed and whitespace collapsed."""
    html = re.sub(r"</?(bdi|strong|code)>", "", response.body)
    return " ".join(unescape(re.sub(r"<[^>]*>", " ", html)).split())


def hidden_fields(response):
    """Return the hidden form fields of an HTML response."""
    fields = re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', response.body)
    return {name: unescape(value) for name, value in fields}


class ConsoleClient:
    """A console client that stores the session cookie and sends ``headers`` with every request."""

    def __init__(self, server, **headers):
        self._server = server
        self.headers = {name.replace("_", "-"): value for name, value in headers.items()}

    def get(self, path="/", **query):
        """Request a page as a browser would, but without following redirects."""
        path += f"?{urlencode(query)}" if query else ""
        return self._server.request("GET", path, headers={"Accept": "text/html", **self.headers})

    def get_text(self, path="/", **query):
        """Request a page, assert that it loads, and return its text without markup."""
        response = self.get(path, **query)
        assert response.status == 200, response
        return page_text(response)

    def post(self, path, headers=None, **fields):
        """Post ``fields`` as a URL-encoded form."""
        form_headers = {"Content-Type": "application/x-www-form-urlencoded", **self.headers}
        return self._server.request(
            "POST", path, urlencode(fields).encode(), form_headers | (headers or {})
        )

    def submit(self, path, fields=None, **query):
        """Load the form at ``path``, and post its hidden fields together with ``fields``."""
        return self.post(path, **hidden_fields(self.get(path, **query)) | (fields or {}))

    def log_in(self, password=PASSWORD, **fields):
        """Post the login form, and store the session cookie if the server sets one."""
        response = self.post("/console/login", password=password, **fields)
        if cookie := response.headers.get("set-cookie"):
            self.headers["Cookie"] = cookie.partition(";")[0]
        return response

    @property
    def is_logged_in(self):
        """Whether this client can load a page that requires a login."""
        return self.get("/console/reread").status == 200
