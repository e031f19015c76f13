"""``install_license`` rejects unusable licenses, and preserves usable installed ones."""

import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import date, timedelta

import pytest

from palclient import (
    ConfigError,
    LocalLicenseRefused,
    PalError,
    checkout,
    computer_id,
    install_license,
    read_license_file,
)
from palclient.client.sources.local import install as installing
from palclient.client.sources.local.license import read_today
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from palclient.licenses.file.feature_lines import format_date
from palclient.licenses.file.lexer import SIZE_LIMIT_BYTES
from palclient.licenses.file.text_signing import sign_license
from palclient.platforms.directories import find_state_directory

OTHER_HOSTID = "0200DEADBEEF"


@pytest.fixture
def issue(local_license):
    """Return a function that issues a one-feature license: a trial, or else node-locked.

    The host ID defaults to this computer's.
    """

    def issue(name="CAM", *, hostid=None, key=local_license.key, **terms):
        hostid = None if "trial_days" in terms else hostid or computer_id()
        return issue_license(key, vendor="acme", hostid=hostid, features=[Feature(name, **terms)])

    return issue


@pytest.fixture
def sign(local_license):
    """Return a function that signs license text with the trusted publisher key."""
    return lambda text: sign_license(text, local_license.key._pair)


@pytest.fixture
def install(local_license):
    """Return a function that installs a license and returns the names of all installed features."""

    def install(text):
        install_license(text, **local_license.arguments)
        license_file = read_license_file(local_license.path)
        assert license_file.errors == ()
        return [line.name for line in license_file.features]

    return install


@pytest.mark.parametrize(
    "mangle",
    [
        lambda text: text.encode("utf-16"),
        lambda text: text.encode("cp1252"),
        lambda text: text.replace("    ", "\N{NO-BREAK SPACE} " * 2).replace("\n", "\r\n"),
        lambda text: f"Dear customer,\n\nhere it is:\n\n{text}\nKind regards\n  The shop",
        lambda text: text[:-40] + "\n" + text[-40:],
    ],
)
def test_license_mangled_by_email_is_merged_with_installed_license(
    local_license, issue, install, mangle
):
    install(mangle(issue("CAD", vendor_string="Œuvre")))
    assert install(mangle(issue("CAM", vendor_string="Œuvre"))) == ["CAD", "CAM"]
    for name in ("CAD", "CAM"):
        with checkout(name, **local_license.arguments) as lease:
            assert lease.vendor_string == "Œuvre"


def test_unusable_license_is_rejected_without_side_effects(local_license, issue, sign, install):
    install(issue("CAD"))
    old_content = local_license.path.read_bytes()
    floating_terms = {
        "servers": [Server(name="lic1", hostid="ANY")],
        "features": [Feature("CAM", seats=1)],
    }

    for text, cause in (
        (issue(hostid=OTHER_HOSTID), "other-machine"),
        (issue(key=PublisherKey.generate()), "other-publisher"),
        (issue("CAM").replace(" 1.0 ", " 9.0 "), "changed"),
        (issue_license(local_license.key, vendor="acme", **floating_terms), "not-local"),
        (sign("FEATURE CAM acme 1.0 1-jan-2020 uncounted HOSTID=ANY"), "ended"),
        ("", "unreadable"),
        ("Downloads/cam.lic", "unreadable"),
        (b"\x89PNG\0", "unreadable"),
    ):
        with pytest.raises(LocalLicenseRefused) as caught:
            install(text)
        assert caught.value.cause == cause

    # The argument must be the license's content, not its path.
    with pytest.raises(ConfigError, match="read_bytes"):
        install(local_license.path)

    assert local_license.path.read_bytes() == old_content
    assert not list(find_state_directory("palclient").rglob("*.json"))


def test_install_drops_only_tampered_expired_and_malformed_lines(
    local_license, issue, sign, install
):
    """Lines for another computer, date, publisher or release may still be useful, so they stay."""
    usable = [
        issue("THERE", hostid=OTHER_HOSTID),
        issue("LATER", starts=date(2090, 1, 1)),
        issue("STRANGE", key=PublisherKey.generate()),
        issue("UNUSED", trial_days=9),
        sign("FEATURE NEWER acme 1.0 permanent uncounted HOSTID=ANY CORES=4"),
    ]
    unusable = [
        issue("CHANGED").replace(" 1.0 ", " 9.0 "),
        sign("FEATURE ENDED acme 1.0 1-jan-2020 uncounted HOSTID=ANY"),
        "FEATURE CUT acme\n",
    ]
    local_license.path.write_text("".join([*unusable, *usable]))
    expected_features = ["THERE", "LATER", "STRANGE", "UNUSED", "NEWER", "CAM"]
    renewal = issue("CAM", starts=date(2090, 1, 1))
    # Installing twice adds no duplicate.
    assert install(renewal) == install(renewal) == expected_features


def test_clock_set_far_ahead_does_not_drop_installed_license(local_license, issue, install):
    install(issue("CAD", expires=date(2090, 1, 1)))
    # About 110 years, so CAD appears to have expired.
    local_license.move_clock(days=40_000)
    assert install(issue("CAM")) == ["CAD", "CAM"]


def test_superseded_license_is_rejected(sign, install):
    line = "FEATURE CAM acme 1.0 permanent uncounted HOSTID=ANY ISSUED=1-jan-"
    install(sign(f"{line}2021 SUPERSEDE"))
    with pytest.raises(LocalLicenseRefused, match="supersedes"):
        install(sign(f"{line}2020"))


def test_unmergeable_license_raises_and_leaves_file_unchanged(local_license, issue, sign, install):
    """The existing line works locally, but its signature depends on the file's SERVER line."""
    server_license = sign(
        "SERVER a ANY\nVENDOR acme\nFEATURE CAD acme 1.0 permanent uncounted HOSTID=ANY"
    )
    local_license.path.write_text(server_license)
    with pytest.raises(ConfigError, match="cannot be merged"):
        install(issue("CAM"))
    assert local_license.path.read_text() == server_license


def test_floating_license_at_target_path_is_moved_to_backup(local_license, issue, sign, install):
    server_license = sign("SERVER a ANY\nVENDOR acme\nFEATURE CAM acme 1.0 permanent 5")
    local_license.path.write_text(server_license)
    assert install(issue("CAM")) == ["CAM"]
    [backup] = local_license.path.parent.glob("*.old")
    assert backup.read_text() == server_license


def test_concurrent_installs_preserve_all_licenses(local_license, issue, monkeypatch):
    real_merge = installing.merge_licenses

    # The delay makes the four installations overlap, unless they are serialized.
    def merge_slowly(*arguments):
        threading.Event().wait(0.05)
        return real_merge(*arguments)

    monkeypatch.setattr(installing, "merge_licenses", merge_slowly)
    texts = [issue(name) for name in "ABCD"]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda text: install_license(text, **local_license.arguments), texts))
    assert sorted(line.name for line in read_license_file(local_license.path).features) == [*"ABCD"]


@pytest.fixture
def abc_license(local_license):
    """Return a license whose features A, B and C start on lines 1, 3 and 5."""
    features = [Feature(name, vendor_string="Ann Lee") for name in "ABC"]
    return issue_license(local_license.key, vendor="acme", hostid=computer_id(), features=features)


# Missing part -> (function that removes it, reported line number, feature that is lost).
CORRUPTIONS = {
    "the first character": (lambda text: text[1:], 1, "A"),
    "the first word": (lambda text: text[8:], 1, "A"),
    "the first line": (lambda text: text.partition("\n")[2], 1, "A"),
    "the last character": (lambda text: text[:-2], 5, "C"),
    "the last line": (lambda text: text.rpartition("\\")[0], 5, "C"),
    "most of the last signature": (lambda text: text[:-197], 5, "C"),
    "a character in the middle": (lambda text: text.replace("B acme", "B acm"), 3, "B"),
    "the end, in a letter": (lambda text: f"Dear Ann,\n\n{text[:-2]}\n\nThe shop", 7, "C"),
    "the end, wrapped": (lambda text: f"{text[:-150]}\n{text[-150:-2]}", 5, "C"),
}


@pytest.mark.parametrize("missing_part", CORRUPTIONS)
def test_damaged_line_is_reported_and_other_features_are_installed(
    local_license, abc_license, install, missing_part
):
    corrupt, line, lost_feature = CORRUPTIONS[missing_part]
    with pytest.warns(RuntimeWarning, match=f"damaged at line {line}, so"):
        assert install(corrupt(abc_license)) == [name for name in "ABC" if name != lost_feature]

    # It is an error if the caller requires the damaged feature.
    keys = (bytes.fromhex(local_license.key.public),)
    with pytest.raises(LocalLicenseRefused) as caught:
        installing.install_into_file(
            corrupt(abc_license).encode(), str(local_license.path), keys, lost_feature
        )
    assert f"damaged at line {line}, so" in caught.value.user_message

    # Installing the intact license adds the lost feature.
    assert sorted(install(abc_license)) == [*"ABC"]


OTHER_VENDOR_LINE = "FEATURE CFD other 1.0 permanent uncounted HOSTID=ANY SIGN=0123456789AB\n"


def test_email_text_duplicates_and_other_vendors_are_ignored(abc_license, install):
    email = f"Feature list and license:\n\n{abc_license}{abc_license}{OTHER_VENDOR_LINE}\nThe shop"
    assert install(email) == [*"ABC"]


@pytest.mark.parametrize(
    "extra_content",
    [
        OTHER_VENDOR_LINE.encode(),
        b"FEATURE CUT acme\n",
        b"EATURE CAD acme 1.0 permanent uncounted HOSTID=ANY\n",
        b"SERVER lic1 ANY\nUSE_SERVER\n",
        b"\0\0\0",
    ],
)
@pytest.mark.parametrize("has_license", [False, True])
def test_file_with_unrecognized_content_is_backed_up_once(
    local_license, issue, install, extra_content, has_license
):
    old_content = (issue("CAD").encode() if has_license else b"") + extra_content
    local_license.path.write_bytes(old_content)
    assert "CAM" in install(issue("CAM"))
    assert "FEA" in install(issue("FEA"))
    [backup] = local_license.path.parent.glob("*.old")
    assert backup.read_bytes() == old_content


def test_empty_or_expired_license_is_replaced_without_backup(local_license, issue, sign, install):
    expired_license = sign("# For Ann\nFEATURE CAM acme 1.0 1-jan-2020 uncounted HOSTID=ANY")
    for old_content in ("", expired_license):
        local_license.path.write_text(old_content)
        assert install(issue("CAM")) == ["CAM"]
    assert not list(local_license.path.parent.glob("*.old"))


def test_oversized_license_error_states_limit(issue, install):
    with pytest.raises(LocalLicenseRefused, match="larger than 4 MiB") as caught:
        install(issue("CAM") + " " * SIZE_LIMIT_BYTES)
    assert f"larger than {SIZE_LIMIT_BYTES >> 20} MiB" in caught.value.user_message


def date_in_days(days):
    """Return the date ``days`` from today, in license file format."""
    return format_date(read_today() + timedelta(days))


@pytest.mark.parametrize("old_days_left", [20, 40, None])
@pytest.mark.parametrize("is_old_first", [True, False])
def test_supersede_takes_effect_on_start_date(
    local_license, sign, install, old_days_left, is_old_first
):
    """The new line is valid from day 21 to day 30, so the old one lasts until day 20."""
    old_expiry = date_in_days(old_days_left) if old_days_left else "permanent"
    texts = [
        sign(f"FEATURE CAM acme 1.0 {old_expiry} uncounted HOSTID=ANY VENDOR_STRING=old"),
        sign(
            f"FEATURE CAM acme 1.0 {date_in_days(30)} uncounted HOSTID=ANY VENDOR_STRING=new"
            f" ISSUED={date_in_days(0)} START={date_in_days(21)} SUPERSEDE"
        ),
    ]
    for text in texts if is_old_first else reversed(texts):
        install(text)

    with checkout("CAM", **local_license.arguments) as lease:
        assert lease.vendor_string == "old"
        assert format_date(lease.license_expires) == date_in_days(20)

    local_license.move_clock(days=22)
    with checkout("CAM", **local_license.arguments) as lease:
        assert lease.vendor_string == "new"

    # On day 32 the new line has expired, and the old one stays superseded.
    local_license.move_clock(days=10)
    with pytest.raises(PalError):
        checkout("CAM", **local_license.arguments)


def test_earliest_superseding_line_ends_old_license(local_license, sign, install):
    terms = "acme 1.0 permanent uncounted HOSTID=ANY"
    install(sign(f"FEATURE CAM {terms}"))
    for name, days in (("SOON", 5), ("LATE", 50)):
        install(sign(f'FEATURE {name} {terms} START={date_in_days(days)} SUPERSEDE="CAM"'))
    checkout("CAM", **local_license.arguments).checkin()

    local_license.move_clock(days=6)
    with pytest.raises(PalError) as caught:
        checkout("CAM", **local_license.arguments)
    assert "supersedes" in str(caught.value)
