"""A function server for spreadsheet add-ins, where many short calls share one seat.

A spreadsheet calls a function for each cell, in any order and on several threads. ``seat`` shares
one seat among them, and releases it when the sheet has been calculated. To keep the seat between
calculations, or to run inside the spreadsheet's own process, see docs/howto/plugin.md.

    python examples/excel_bridge.py [SERVERNAME]

Then open http://127.0.0.1:PORT/risk?value=100 for each cell.
"""

import copy
import sys
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from time import monotonic
from urllib.parse import parse_qs, urlsplit

import palclient

FEATURE = "RISK_IND80"
RETRY_INTERVAL_S = 15

# For each SERVERNAME: the time of the next attempt, and the last error.
outages: dict[str, tuple[float, palclient.TriadUnavailable]] = {}


def acquire_seat(servers: str | None) -> palclient.Lease:
    """Return the shared seat. In an outage, only the first of many cells wait for the servers."""
    if outage := outages.get(str(servers)):
        retry_at, failure = outage
        if monotonic() < retry_at:
            # Raising the same object again would lengthen its traceback with every cell.
            raise copy.copy(failure)
    try:
        return palclient.seat(FEATURE, servers=servers, timeout=5)
    except palclient.TriadUnavailable as error:
        outages[str(servers)] = (monotonic() + RETRY_INTERVAL_S, error)
        raise


def risk(value: float, servers: str | None = None) -> float:
    """Return the value at risk; every call uses the same seat."""
    with acquire_seat(servers):
        return value * 0.05


class CellRequestHandler(BaseHTTPRequestHandler):
    """Handles the request for one cell."""

    servers: str | None = None

    def do_GET(self) -> None:
        """Respond to ``/risk?value=X`` with the result, or with a spreadsheet-style error.

        The errors are text, which SUM silently skips. The add-in must turn a reply that starts
        with "#" into a real cell error, and show its text elsewhere, such as in a status cell.
        """
        try:
            [value] = parse_qs(urlsplit(self.path).query)["value"]
            result = str(risk(float(value), self.servers))
        except palclient.SeatsTaken:
            result = "#LICENSE! all seats are taken"
        except palclient.PalError as error:
            first_line = error.message.partition("\n")[0]
            result = f"#LICENSE! {first_line}"
        except (KeyError, ValueError):
            result = "#VALUE!"
        self.send_response(200)
        self.end_headers()
        self.wfile.write(result.encode())

    def log_message(self, *_: object) -> None:
        """Disable logging, which would print a line for every cell."""


def main() -> None:
    """Serve until Ctrl-C."""
    palclient.install_signal_handlers()
    CellRequestHandler.servers = sys.argv[1] if len(sys.argv) > 1 else None
    # ThreadingHTTPServer would look up the host name, which can hang on macOS.
    with ThreadingTCPServer(("127.0.0.1", 0), CellRequestHandler) as server:
        server.daemon_threads = True
        print("serving on port", server.server_address[1], flush=True)
        server.serve_forever()


if __name__ == "__main__":
    main()
