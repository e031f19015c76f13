"""Visit the console of a server without a browser."""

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


def set_password(server, line=PASSWORD + "\n", *, fast_hash=False):
    """Run ``palserver password`` with this input. A cheap hash takes 15 ms, not 250."""
    program = ["-c", PALSERVER_WITH_FAST_HASH] if fast_hash else ["-m", "palserver"]
    return forkserver.run(
        [sys.executable, *program, "password", "--state-dir", str(server.state_dir)],
        env=clean_environment({"PYTHONUTF8": "1"}),
        input=line.encode() if isinstance(line, str) else line,
        timeout=WAIT_TIMEOUT_S,
    )


def page_text(answer):
    """Return the text of a page, with single blanks."""
    inline = re.sub(r"</?(bdi|strong|code)>", "", answer.body)
    return " ".join(unescape(re.sub(r"<[^>]*>", " ", inline)).split())


def hidden_fields(answer):
    """Return the hidden fields of a page."""
    found = re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', answer.body)
    return {name: unescape(value) for name, value in found}


class ConsoleClient:
    """Keeps the cookie of one server, and sends ``headers`` with each request."""

    def __init__(self, server, **headers):
        self._server = server
        self.headers = {name.replace("_", "-"): value for name, value in headers.items()}

    def get(self, path="/", **query):
        """Return the answer, without following it."""
        path += f"?{urlencode(query)}" if query else ""
        return self._server.request("GET", path, headers={"Accept": "text/html", **self.headers})

    def get_text(self, path="/", **query):
        """Return the text of a page."""
        answer = self.get(path, **query)
        assert answer.status == 200, answer
        return page_text(answer)

    def post(self, path, headers=None, **fields):
        """Send a form."""
        form = {"Content-Type": "application/x-www-form-urlencoded", **self.headers}
        return self._server.request(
            "POST", path, urlencode(fields).encode(), form | (headers or {})
        )

    def submit(self, path, fields=None, **query):
        """Open a form, and send it with these further fields."""
        return self.post(path, **hidden_fields(self.get(path, **query)) | (fields or {}))

    def log_in(self, password=PASSWORD, **fields):
        """Send the password, and keep the cookie."""
        answer = self.post("/console/login", password=password, **fields)
        if cookie := answer.headers.get("set-cookie"):
            self.headers["Cookie"] = cookie.partition(";")[0]
        return answer

    @property
    def is_logged_in(self):
        """Whether its session lasts."""
        return self.get("/console/reread").status == 200
