"""The console's forms for freeing seats and rereading the configuration."""

from tests.support.processes.console import hidden_fields, page_text


def test_free_form_reports_total_seats_of_several_checkouts(server, admin):
    server.checkout("lease-1", user="ann", count=1)
    server.checkout("lease-2", user="ann", count=2)
    response = admin.submit("/console/free", feature="F", user="ann", host="pc")
    assert "Released 3 seats" in page_text(response)


def test_new_holder_does_not_invalidate_preview_of_forced_reread(server, admin):
    """Otherwise an administrator could never confirm the form on a busy server."""
    server.checkout("lease-1", user="ann", version="1.0")
    server.write_license("0.9 permanent 5")  # Holders of version 1.0 would lose their seats.
    form = hidden_fields(admin.get("/console/reread"))

    server.checkout("lease-2", user="bob", version="1.0")

    assert admin.post("/console/reread", **form, force=1).status == 200
