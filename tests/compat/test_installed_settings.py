"""The last release without `palclient.installer` can read and redirect the files that it writes."""

import json

from tests.support.installation import KEY, NEW, OLD, Installation
from tests.support.releases import release_source


def test_release_reads_record_without_warning_and_its_redirect_is_kept(tmp_path):
    release = release_source("62e85c7b")
    site = Installation(tmp_path)
    source = f"SERVERNAME={OLD}\nCAFILE=old.pem\nPROXY=none\nLICENSE_ACCESS_KEY={KEY}"
    site.install(source=source)
    report = json.loads(release.run("command", "config", "--ini", site.target, "--json"))
    assert report["warnings"] == []

    expected = site.target.read_bytes().replace(OLD.encode(), NEW.encode())
    options = ("--from-host", "lic1", "--to", NEW, "--journal", tmp_path / "journal.jsonl")
    release.run("command", "redirect", site.target.parent, *options)
    site.install(source=source)
    assert site.target.read_bytes() == expected
