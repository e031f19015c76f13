"""Navigate palserver's web console in a browser page."""

from tests.support.processes.console import PASSWORD


def open_console(page, server, path="/"):
    """Navigate to a path of the server's console."""
    page.goto(f"http://{server.host}:{server.port}{path}")


def log_in(page, password=PASSWORD):
    """Submit the console's login form."""
    page.get_by_label("Password").fill(password)
    page.get_by_role("button", name="Log in").click()


def wait_for_text(page, text):
    """Wait until the page has this text."""
    page.get_by_text(text).first.wait_for()


def fits_viewport_width(page):
    """Return whether the page needs no horizontal scrolling."""
    return page.locator("html").evaluate("html => html.scrollWidth <= html.clientWidth")
