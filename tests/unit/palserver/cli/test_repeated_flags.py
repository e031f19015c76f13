"""Release 0.2.0 served the last ``--license`` alone. What it started still starts."""

from dataclasses import replace

import pytest

from palclient.errors import ConfigError
from palclient.licenses.file.signing import new_key
from palserver import cli
from tests.support.licenses import make_signed_license
from tests.support.simulated.server import SimulatedServer

HEAD = "SERVER 127.0.0.1 ANY 27000\nVENDOR acme\n"
LINE = "INCREMENT F acme 1.0 permanent 4 SIGN=0000000000AA\n"
OTHER = "SERVER far 0200DEADBEEF 27000\nVENDOR acme\n" + LINE


@pytest.fixture
def site(tmp_path):
    """Its own license has one seat."""
    with SimulatedServer(tmp_path, "1.0 permanent 1") as site:
        yield site


def name_first(site, *texts):
    """Give each text a flag before the last, and a folder. None stands for a missing file."""
    paths = [site.license.parent / str(n) / f"earlier{n}.dat" for n in range(len(texts))]
    for path, text in zip(paths, texts, strict=True):
        path.parent.mkdir()
        if text is not None:
            path.write_text(text)
    first, *more = *paths, site.license
    site.settings = replace(site.settings, license=first, more_licenses=tuple(more))
    return paths


@pytest.mark.parametrize(
    "text, words",
    [
        (None, "earlier0.dat"),
        ("\0\0", "NUL"),
        ("", "no servers and no licenses"),
        (HEAD + LINE.replace("permanent", "soon"), "line 3"),
        (OTHER, "for other servers"),
        (HEAD + LINE.replace(" 4 ", " 10000000 "), "at most 10,000,000"),
        (
            make_signed_license(new_key(), HEAD.strip(), "INCREMENT F acme 1.0 permanent 4"),
            "be mixed",
        ),
        (HEAD.replace("acme", "acme OPTIONS=lost.opt") + LINE, "lost.opt"),
    ],
    ids=["missing", "binary", "empty", "invalid", "other", "too many", "signed", "options"],
)
def test_an_unfit_earlier_file_is_left_out(site, text, words):
    unfit, _ = name_first(site, text, HEAD + LINE.replace("AA", "BB").replace(" 4 ", " 2 "))
    assert site.start().checkout("a", count=3) == 201
    assert site.checkout("b") == "seats-taken"
    (warning,) = site.warnings("flags")
    assert all(each in warning for each in ("earlier0.dat is not served", words, "--license"))
    assert str(site.license.parent) not in warning

    unfit.write_text(HEAD + LINE)
    site.run(site.admin.reread())
    assert site.warnings("flags") == []
    assert site.checkout("b", count=4) == 201


def test_a_second_options_file_does_not_replace_the_rules(site):
    (earlier,) = name_first(site, HEAD + LINE)
    earlier.with_name("acme.opt").write_text("EXCLUDE F USER ann\n")
    site.options.write_text("EXCLUDE F USER bob\n")
    assert site.start().checkout("a") == 201
    assert site.checkout("b", user="bob") == "excluded"
    assert "--options FILE" in site.warnings("flags")[0]


def test_a_reread_does_not_drop_a_file_that_is_served(site):
    (earlier,) = name_first(site, HEAD + LINE)
    site.start()
    earlier.write_text(OTHER)
    with pytest.raises(ConfigError, match=r"(?s)earlier0\.dat.*for other servers.*--force"):
        site.run(site.admin.reread())
    assert site.checkout("a", count=5) == 201
    site.run(site.admin.reread(force=True))
    assert len(site.warnings("flags")) == 1


def test_what_the_last_file_served_stays_as_it_was(site):
    """Neither its port nor its FEATURE line gives way to an earlier flag."""
    earlier = HEAD.replace("27000", "27001") + "FEATURE F acme 1.0 permanent 9 SIGN=0000000000AA"
    site.license.write_text(HEAD + "FEATURE F acme 2.0 1-jan-2031 1 SIGN=0000000000BB")
    name_first(site, earlier)
    assert site.start().node.files.server.port == 27000
    assert site.checkout("a", version="2.0") == 201


@pytest.mark.parametrize("place", ["last", "folder"])
def test_elsewhere_a_file_for_other_servers_is_refused(site, place):
    (other,) = name_first(site, OTHER)
    first, last = (site.license, other) if place == "last" else (other.parent, site.license)
    site.settings = replace(site.settings, license=first, more_licenses=(last,))
    with pytest.raises(ConfigError, match="for other servers"):
        site.start()


def test_the_commands_for_etcd_take_such_flags_too(tmp_path):
    servers = "".join(f"SERVER lic{n} ANY 27000\n" for n in (1, 2, 3))
    (last := tmp_path / "last.dat").write_text(f"{servers}VENDOR acme\n{LINE}")
    flags = ["--license", str(tmp_path / "lost.dat"), "--license", str(last)]
    assert cli.main(["etcd-certificates", *flags, str(tmp_path)]) == 0
    assert cli.main(["etcd-config", *flags, "--node", "primary"]) == 0


def test_a_last_file_for_another_host_is_refused_as_such(site):
    """With ANY as its host ID, only the host tells."""
    (other,) = name_first(site, HEAD.replace("127.0.0.1", "192.0.2.1") + LINE)
    site.settings = replace(site.settings, license=site.license, more_licenses=(other,))
    with pytest.raises(ConfigError, match="for other servers"):
        site.start()
