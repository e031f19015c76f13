"""The console's forms for freeing seats and rereading the configuration."""

import asyncio
from types import SimpleNamespace

import pytest

from palclient.errors import ConfigError
from palserver.console.submissions import SubmissionCache
from tests.support.processes.console import hidden_fields, page_text

ANN = {"feature": "F", "user": "ann", "host": "pc"}


def test_free_form_reports_total_seats_of_several_checkouts(server, admin):
    server.checkout("lease-1", user="ann", count=1)
    server.checkout("lease-2", user="ann", count=2)
    response = admin.submit("/console/free", feature="F", user="ann", host="pc")
    assert "Released 3 seats" in page_text(response)
    assert "borrowed" not in page_text(response)


def test_new_holder_does_not_invalidate_preview_of_forced_reread(server, admin):
    """Otherwise an administrator could never confirm the form on a busy server."""
    server.checkout("lease-1", user="ann", version="1.0")
    server.write_license("0.9 permanent 5")  # Holders of version 1.0 would lose their seats.
    form = hidden_fields(admin.get("/console/reread"))

    server.checkout("lease-2", user="bob", version="1.0")

    assert admin.post("/console/reread", **form, force=1).status == 200


def test_problem_that_arose_after_preview_needs_new_confirmation(server, admin):
    server.write_license("0.9 permanent 5")
    form = hidden_fields(admin.get("/console/reread"))
    server.checkout("lease-1", user="ann", version="1.0")

    response = admin.post("/console/reread", force="1", **form)
    assert response.status == 409
    assert "Review the updated preview below. ann@pc would lose F" in page_text(response)


def test_force_box_does_nothing_if_no_problem_was_shown(server, admin):
    """In a triad, the box may be meant for another server."""
    server.options.write_text("EXCLUDE F USER eve")
    admin.submit("/console/reread")
    server.options.unlink()
    assert admin.submit("/console/reread", {"force": "1"}).status == 200
    assert server.node.files.options is not None


def test_warning_is_dismissed_only_with_box_and_rules_are_kept(server, admin):
    server.checkout("lease-1", user="ann")
    server.options.write_text("EXCLUDE F USER ann")
    assert "Dismiss" not in admin.get_text("/console/reread")
    for _ in range(2):
        admin.submit("/console/reread")
        assert "1 current holder of F would be denied" in admin.get_text()

    server.options.unlink()
    assert "Dismiss these warnings" in admin.get_text("/console/reread")
    admin.submit("/console/reread", {"force": "1"})
    assert "would be denied" not in admin.get_text()
    assert server.checkout("lease-2", user="ann") != 201


def test_borrowed_seat_is_freed_only_with_force(server, admin):
    server.write_license("1.0 permanent 5 BORROW=720")
    admin.submit("/console/reread")
    server.checkout("loan", user=" ann", for_s=3600)
    holder = {"feature": "F", "user": " ann", "host": "pc"}

    refused = admin.submit("/console/free", **holder)
    assert refused.status == 409
    assert "borrowed" in page_text(refused)
    assert "state bad" in refused.body

    freed = admin.submit("/console/free", **holder, force=1)
    assert freed.status == 200
    assert "1 seat of F" in page_text(freed)
    assert "state good" in freed.body


def test_file_changed_after_preview_needs_new_confirmation(server, admin):
    preview = admin.get("/console/reread")
    assert 'role="alert">' not in preview.body
    server.write_license("1.0 permanent 9")

    new_preview = admin.post("/console/reread", **hidden_fields(preview))
    assert new_preview.status == 409
    assert 'role="alert">' in new_preview.body
    assert server.checkout("early", count=9) != 201

    assert "reloaded" in page_text(admin.post("/console/reread", **hidden_fields(new_preview)))
    assert server.checkout("late", count=9) == 201


def test_reread_that_would_revoke_seats_fails_without_force(server, admin):
    server.checkout("lease-1", version="1.0")
    server.write_license("0.9 permanent 5")
    assert admin.submit("/console/reread").status == 409


def test_free_confirmation_lists_and_counts_checkouts(server, admin):
    server.checkout("lease-1", user="ann", version="0.8")
    assert "Free this seat?" in admin.get_text("/console/free", **ANN)

    server.checkout("lease-2", user="ann", version="0.9", count=2)
    server.checkout("lease-3", user="bob")
    text = admin.get_text("/console/free", **ANN)
    assert "Free these 3 seats? ann on pc has 2 checkouts of F" in text
    assert "0.8 · 1 seat, held" in text
    assert "0.9 · 2 seats, held" in text


def test_checkout_made_after_free_confirmation_needs_new_one(server, admin):
    server.checkout("lease-1")
    form = hidden_fields(admin.get("/console/free", **ANN))
    server.advance(1)
    server.checkout("lease-2")

    response = admin.post("/console/free", **form)
    assert response.status == 409
    assert server.seats_in_use() == 2
    assert "Released 2 seats" in page_text(admin.post("/console/free", **hidden_fields(response)))


def test_resubmitted_free_form_repeats_result_but_not_action(server, admin):
    server.checkout("lease-1")
    form = hidden_fields(admin.get("/console/free", **ANN))
    assert "Released 1 seat" in page_text(admin.post("/console/free", **form))
    server.checkout("lease-2")

    assert "Released 1 seat" in page_text(admin.post("/console/free", **form))
    assert server.seats_in_use() == 1
    assert admin.submit("/console/free", **ANN).status == 200
    assert server.seats_in_use() == 0


def test_resubmitted_reread_form_repeats_result_but_not_action(server, admin):
    server.write_license("1.0 permanent 9")
    form = hidden_fields(admin.get("/console/reread"))
    for _ in range(2):
        assert "reloaded Changes F: from 5 seats" in page_text(
            admin.post("/console/reread", **form)
        )
    assert admin.get_text("/console/events").count("The files were reread") == 1


def test_second_click_waits_for_action_of_abandoned_first_one(server):
    calls = []

    async def action(request):
        calls.append(request)
        await asyncio.sleep(0.01)
        return "result"

    async def double_click():
        cache = SubmissionCache(action)
        request = SimpleNamespace(fields={"form_id": "1"})
        first = asyncio.create_task(cache.submit(request))
        await asyncio.sleep(0)
        first.cancel()
        return await cache.submit(request)

    assert server.run(double_click()) == "result"
    assert len(calls) == 1


@pytest.mark.parametrize(
    "name, old, new",
    [
        ("options", "EXCLUDE", "INCLUDE"),
        ("keys", "5f", "6e"),
        ("keys", "\n", "\n# A comment.\n"),
        ("license", "VENDOR", "# A comment.\nVENDOR"),
    ],
)
def test_edit_with_same_summary_needs_new_confirmation(server, admin, keys_file, *, name, old, new):
    server.options.write_text("EXCLUDE F USER jo\n")
    form = hidden_fields(admin.get("/console/reread"))
    path = {"options": server.options, "keys": keys_file, "license": server.license}[name]
    path.write_text(path.read_text().replace(old, new))

    assert admin.post("/console/reread", **form).status == 409
    assert server.node.files.options is None


def test_file_saved_again_unchanged_keeps_preview_valid(server, admin):
    server.options.write_text("EXCLUDE F USER jo\n")
    form = hidden_fields(admin.get("/console/reread"))
    server.options.write_text("EXCLUDE F USER jo\n")
    assert admin.post("/console/reread", **form).status == 200


def test_reread_checks_digest_of_files_that_it_loads(server):
    """A file can change between the console's comparison and the reread."""
    digest = server.run(server.admin.reread(preview=True))["digest"]
    server.options.write_text("INCLUDE F USER jo\n")
    with pytest.raises(ConfigError, match="changed since the preview"):
        server.run(server.admin.execute("reread", {"digest": digest}))
    assert server.checkout("lease-1", user="ann") == 201


def test_preview_shows_changed_rules_without_keys(server, admin, keys_file):
    key = keys_file.read_text().strip()
    server.options.write_text("EXCLUDE F USER jo\nLINGER F 60\n")
    admin.submit("/console/reread")
    server.options.write_text(f"LINGER F 60\nEXCLUDE F USER <al>\nGROUP g {key}\n")

    text = admin.get_text("/console/reread")
    assert "New rules EXCLUDE F USER <al> GROUP g *** Removed rules EXCLUDE F USER jo Seats" in text
    assert key not in text


def test_reread_preview_says_that_rules_were_reordered(server, admin):
    """The order matters, because the first MAX line for a user applies."""
    rules = ["MAX 3 F USER ann\n", "MAX 1 F USER ALL_USERS\n"]
    server.options.write_text("".join(rules))
    server.run(server.admin.reread())
    server.options.write_text("".join(reversed(rules)))
    assert "Options: the order of the lines changes." in admin.get_text("/console/reread")
