"""A publisher issues licenses from code, and with ``license new`` and ``license sign``."""

import json
import traceback
from datetime import UTC, date, datetime
from functools import partial

import pytest

from palclient import Client, ConfigError, checkout, cli, install_license, read_license_file
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from palclient.licenses.file.signing import SignatureStatus, check_signature

PUBLISHER_KEY = PublisherKey.generate()
SERVER = Server(name="lic1", hostid="0A0027000001", port=27000, key="ab" * 32)
CAM_FEATURE = Feature("CAM", seats=5)


def make_license(**overrides):
    defaults = {"vendor": "acme", "servers": [SERVER], "features": [CAM_FEATURE]}
    return issue_license(PUBLISHER_KEY, **defaults | overrides)


def read_verified_features(content):
    """Parse a license, assert that all its signatures are valid, and return its FEATURE lines."""
    license_file = read_license_file(content)
    assert license_file.errors == ()
    for line in (*license_file.features, *license_file.packages):
        assert (
            check_signature(license_file, line, by=bytes.fromhex(PUBLISHER_KEY.public))
            is SignatureStatus.VALID
        )
    return license_file.features


def test_terms_are_written_per_feature():
    add_on = Feature(
        "5AXIS",
        seats=2,
        version="3.1",
        starts=date(2090, 1, 1),
        expires=date(2090, 12, 31),
        borrow_hours=72,
        dup_group="uh",
        vendor_string="Müller & Söhne # SIGN=1 \\",
    )
    first, second = read_verified_features(make_license(features=[CAM_FEATURE, add_on]).encode())

    assert first.kind == "FEATURE"
    assert first.count == 5
    assert first.expiry is None
    assert second.version == "3.1"
    assert second.expiry == date(2090, 12, 31)
    terms = map(second.attribute, ("START", "BORROW", "DUP_GROUP", "VENDOR_STRING"))
    assert list(terms) == ["01-jan-2090", "72", "UH", add_on.vendor_string]


def test_identical_add_on_orders_get_different_signatures():
    """Otherwise a server would ignore the second order as a duplicate."""
    [first] = read_verified_features(make_license(add=True).encode())
    [second] = read_verified_features(make_license(add=True).encode())
    assert first.kind == "INCREMENT"
    assert first.sign != second.sign


def test_saved_key_loads_and_repr_shows_only_public_key(tmp_path):
    PUBLISHER_KEY.save(tmp_path / "key.pem")
    assert repr(PublisherKey.load(tmp_path / "key.pem")) == f"<PublisherKey {PUBLISHER_KEY.public}>"


def test_key_save_does_not_overwrite_existing_file(tmp_path):
    PUBLISHER_KEY.save(tmp_path / "key.pem")
    with pytest.raises(ConfigError, match="cannot be written"):
        PublisherKey.generate().save(tmp_path / "key.pem")


@pytest.mark.parametrize(
    "invalid_fields",
    [
        {"name": "A B"},
        {"name": "A\nFEATURE B"},
        {"seats": 0},
        {"seats": True},
        {"seats": "5"},
        {"seats": 10_000_001},
        {"version": "1.0 permanent 99"},
        {"version": 1.0},
        {"expires": "2090-01-01"},
        {"expires": datetime(2090, 1, 1, tzinfo=UTC)},
        {"starts": date(2091, 1, 1), "expires": date(2090, 1, 1)},
        {"dup_group": "U OVERDRAFT=9"},
        {"vendor_string": 'x" OVERDRAFT="9'},
        {"vendor_string": "x\nINCREMENT CAM acme 1.0 permanent 99"},
        {"vendor_string": "x\u2028y"},
    ],
    ids=str,
)
def test_feature_rejects_invalid_fields(invalid_fields):
    with pytest.raises(ConfigError):
        Feature(**{"name": "CAM", "seats": 1} | invalid_fields)


@pytest.mark.parametrize(
    "arguments, message",
    [
        ({"features": []}, "at least one Feature"),
        ({"servers": []}, "at least one Server"),
        ({"servers": [SERVER, SERVER]}, "2 SERVER lines"),
        ({"servers": [SERVER] * 3}, "listed twice"),
        ({"features": [CAM_FEATURE, Feature("CAM", seats=2)]}, "CAM has several FEATURE lines"),
        ({"features": [Feature("CAM")]}, "must specify seats"),
        ({"features": [Feature("CAM", seats=1, trial_days=9)]}, "without servers"),
        (
            {"features": [Feature("CAM", seats=1, expires=date(2001, 1, 1))]},
            "expired on 2001-01-01",
        ),
        ({"features": [Feature("CAM", seats=6_000_000)] * 2, "add": True}, "10,000,000"),
        ({"vendor": "acme\nVENDOR other"}, "vendor must be"),
        ({"hostid": "0A0027000001"}, "mutually exclusive"),
        ({"servers": None}, "with servers"),
        ({"servers": None, "features": [Feature("CAM")]}, "without an end"),
        ({"servers": None, "features": [Feature("CAM")], "hostid": "USER=ann"}, "unsupported"),
    ],
)
def test_issue_license_rejects_invalid_arguments(arguments, message):
    with pytest.raises(ConfigError, match=message):
        make_license(**arguments)


@pytest.mark.parametrize(
    "hostid",
    ["ANY", "any", "DEMO", "", " ", None, 7, "INTERNET=10.*.*.*", "0A 0B", "0A,0B", "0A\n", '"0A"'],
)
def test_hostid_must_identify_exactly_one_machine(hostid):
    """Customers supply the host ID, and a value such as ANY would license every machine."""
    request = json.loads(SERVER.as_request()) | {"hostid": hostid}
    with pytest.raises(ConfigError, match="one machine"):
        Server.from_request(json.dumps(request).encode())
    with pytest.raises(ConfigError):
        make_license(servers=None, hostid=hostid, features=[Feature("CAM")])


@pytest.mark.parametrize(
    "change, message",
    [
        ({"name": "lic1 ANY 27000\nSERVER lic2"}, "name must be"),
        ({"name": "a,b"}, "name must be"),
        ({"port": "27000 KEY=00"}, "port must be"),
        ({"key": "ab"}, "key must have"),
        ({"key": None}, "no key"),
        ({"palserver_request": 2}, "newer version"),
        ({"palserver_request": None}, "not a request"),
    ],
)
def test_license_request_with_invalid_field_is_rejected(change, message):
    with pytest.raises(ConfigError, match=message):
        Server.from_request(json.dumps(json.loads(SERVER.as_request()) | change).encode())


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_license_request_accepts_crlf_and_windows_encodings(encoding):
    text = SERVER.as_request().decode().replace("\n", "\r\n")
    assert Server.from_request(text.encode(encoding)) == SERVER


@pytest.mark.parametrize("encoding", ["utf-8", "cp1252"])
def test_license_request_accepts_no_break_spaces_from_email(encoding):
    text = SERVER.as_request().decode().replace("  ", "\N{NO-BREAK SPACE} ")
    assert Server.from_request(text.encode(encoding)) == SERVER


@pytest.fixture
def workdir(tmp_path, monkeypatch):
    """Change to a directory that contains a publisher key and a customer's license request."""
    monkeypatch.chdir(tmp_path)
    PUBLISHER_KEY.save("key.pem")
    (tmp_path / "request.json").write_bytes(SERVER.as_request())
    return tmp_path


LICENSE_NEW_COMMAND = "license new out.dat --request request.json --feature CAM=5"


def test_license_new_rejects_missing_key_file(workdir, capsys):
    """Applications would reject a license that a new key has signed."""
    assert cli.main(f"{LICENSE_NEW_COMMAND} --sign typo.pem".split()) == 2
    assert "palclient license keygen" in capsys.readouterr().err
    assert {path.name for path in workdir.iterdir()} == {"key.pem", "request.json"}


@pytest.mark.usefixtures("workdir")
def test_license_new_reports_missing_output_directory(capsys):
    assert (
        cli.main(
            f"{LICENSE_NEW_COMMAND} --key key.pem".replace("out.dat", "orders/out.dat").split()
        )
        == 2
    )
    assert "existing, writable directory" in capsys.readouterr().err


def test_license_new_add_writes_increment_line_for_requesting_server(workdir, capsys):
    assert cli.main(f"{LICENSE_NEW_COMMAND} --add --key key.pem".split()) == 0
    assert capsys.readouterr().err == "CAM 1.0: 5 seats added, permanent\n"
    [line] = read_verified_features(workdir / "out.dat")
    assert line.kind == "INCREMENT"
    assert bool(line.attribute("SN")) is True
    assert read_license_file("out.dat").servers[0].key == SERVER.key


@pytest.mark.parametrize(
    "flags, message",
    [
        ("", "without --sign"),
        ("--key key.pem --feature CAM=2", "CAM has several FEATURE lines"),
    ],
)
def test_license_new_warns_about_suspicious_flags(workdir, capsys, flags, message):
    assert cli.main(f"{LICENSE_NEW_COMMAND} {flags}".split()) == 0
    assert message in capsys.readouterr().err
    assert (workdir / "out.dat").exists()


@pytest.mark.parametrize(
    "flag, first, second",
    [("--expires", "permanent", "2091-01-01"), ("--version", "1", "2"), ("--borrow", "1", "2")],
)
def test_license_new_rejects_different_values_of_single_option(
    workdir, capsys, flag, first, second
):
    command = f"{LICENSE_NEW_COMMAND} --key key.pem {flag} {first} --feature FEA=1 {flag}"
    with pytest.raises(SystemExit, match="2"):
        cli.main([*command.split(), second])
    assert f"{flag} was given different values." in capsys.readouterr().err
    assert not (workdir / "out.dat").exists()

    assert cli.main([*command.split(), first]) == 0


def test_license_new_rejects_seat_count_above_limit(workdir, capsys):
    assert cli.main(f"{LICENSE_NEW_COMMAND} --feature BIG=99999999 --key key.pem".split()) == 2
    assert "10,000,000" in capsys.readouterr().err
    assert sorted(path.name for path in workdir.iterdir()) == ["key.pem", "request.json"]


TEMPLATE = """\
# Order 17
SERVER lic1 0A0027000001 27000
VENDOR acme
PACKAGE SUITE acme 1.0 COMPONENTS="A \\
    B" \\
    SIGN=0123

# The suite
INCREMENT SUITE acme 1.0 permanent 2 SIGN="AB CD" NOTICE="not a SIGN=" sort=3
USE_SERVER
FEATURE C acme 1.0 permanent 1 \\
"""


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_license_sign_preserves_template_and_is_idempotent(workdir, newline):
    (workdir / "template").write_bytes(TEMPLATE.replace("\n", newline).encode())
    assert cli.main("license sign template once --key key.pem".split()) == 0
    assert cli.main("license sign once twice --key key.pem".split()) == 0

    # The template has a comment, and a NOTICE value that looks like a signature.
    suite, _ = read_verified_features(workdir / "once")
    assert suite.attribute("NOTICE") == "not a SIGN="
    assert suite.attribute("SORT") == "3"
    assert "\n\n# The suite\n" in (workdir / "once").read_text()
    assert (workdir / "twice").read_text() == (workdir / "once").read_text()


@pytest.mark.parametrize(
    "template, key", [(TEMPLATE, "typo.pem"), (TEMPLATE.replace("permanent", "never"), "key.pem")]
)
def test_license_sign_writes_nothing_for_bad_key_or_template(workdir, template, key):
    (workdir / "template").write_text(template)
    assert cli.main(f"license sign template out --key {key}".split()) == 2
    assert {path.name for path in workdir.iterdir()} == {"key.pem", "request.json", "template"}


def test_injected_lowercase_attributes_do_not_override_signed_ones():
    """Signatures do not cover lowercase attributes, so anyone could add them to extend a trial."""
    text = make_license(servers=None, add=True, features=[Feature("CAM", trial_days=14)])
    [original] = read_verified_features(text.encode())
    [tampered] = read_verified_features(
        text.replace(" HOSTID", " trial_days=9999 sn=1 HOSTID").encode()
    )
    assert tampered.attribute("TRIAL_DAYS") == "14"
    assert tampered.attribute("SN") == original.attribute("SN")


def test_new_licenses_have_today_as_issue_date(workdir):
    before = datetime.now(UTC).date()
    assert cli.main(f"{LICENSE_NEW_COMMAND} --key key.pem".split()) == 0
    trial = make_license(
        servers=None, features=[Feature("CAM", trial_days=9, starts=date(2090, 1, 1))]
    )
    for source in (make_license().encode(), trial.encode(), workdir / "out.dat"):
        assert before <= read_verified_features(source)[0].issued <= datetime.now(UTC).date()


def test_license_sign_adds_no_issue_date(workdir):
    (workdir / "template").write_text(TEMPLATE)
    assert cli.main("license sign template signed --key key.pem".split()) == 0
    assert "ISSUED" not in (workdir / "signed").read_text()


def test_future_license_uses_start_date_as_issue_date(workdir):
    """Otherwise a SUPERSEDE line issued before the start date would cancel the license."""
    assert cli.main(f"{LICENSE_NEW_COMMAND} --key key.pem --starts 2090-01-01".split()) == 0
    [line] = read_verified_features(workdir / "out.dat")
    assert line.attribute("START") == "01-jan-2090"
    assert line.issued == date(2090, 1, 1)


def test_license_new_rejects_expiry_before_start(workdir, capsys):
    with pytest.raises(SystemExit):
        cli.main(
            f"{LICENSE_NEW_COMMAND} --key key.pem --starts 2090-01-02 --expires 2090-01-01".split()
        )
    assert "before --starts" in capsys.readouterr().err
    assert not (workdir / "out.dat").exists()


@pytest.mark.parametrize("terms", [{"trial_id": "a"}, {"trial_id": "a SN=1", "trial_days": 9}])
def test_trial_id_must_be_one_word_and_requires_trial_days(terms):
    with pytest.raises(ConfigError, match="trial_id"):
        Feature("CAM", **terms)


def test_from_pem_accepts_reencoded_or_single_line_key(workdir):
    pem = (workdir / "key.pem").read_text()
    for text in (pem, pem.encode("utf-16"), pem.replace("\n", "\\n"), pem.replace("\n", " ")):
        assert PublisherKey.from_pem(text).public == PUBLISHER_KEY.public


def test_key_loading_errors_do_not_leak_private_key(workdir):
    pem = (workdir / "key.pem").read_text()
    secret = pem.splitlines()[1]
    for load_key, text, message in (
        (PublisherKey.load, pem, "from_pem"),
        (PublisherKey.load, pem.encode(), "from_pem"),
        (PublisherKey.load, secret, "from_pem"),
        (PublisherKey.from_pem, pem[:-9], "cut off"),
        (PublisherKey.from_pem, secret, "END lines are missing"),
        (PublisherKey.from_pem, "", "PEM or DER key"),
        (PublisherKey.from_pem, None, "str or bytes"),
    ):
        with pytest.raises(ConfigError, match=message) as caught:
            load_key(text)
        error_texts = [*traceback.format_exception(caught.value), str(vars(caught.value))]
        assert secret[-30:] not in "".join(error_texts)


@pytest.mark.parametrize(
    "hostid", ["INTERNET=127.0.0.1", "internet=::1", "HOSTNAME=localhost", "005056c00008"]
)
def test_non_unique_hostid_in_request_is_accepted_with_warning(workdir, capsys, hostid):
    request = json.dumps(json.loads(SERVER.as_request()) | {"hostid": hostid})
    with pytest.warns(UserWarning, match="many machines"):
        assert Server.from_request(request.encode()).hostid == hostid

    (workdir / "request.json").write_text(request)
    assert cli.main(f"{LICENSE_NEW_COMMAND} --key key.pem".split()) == 0
    assert capsys.readouterr().err.count("many machines") == 1


@pytest.mark.parametrize("hostid", [None, "HOSTNAME=localhost", "005056c00008"])
def test_missing_or_shared_hostid_is_rejected_unless_all_features_are_trials(hostid):
    features = [Feature("CAM", trial_days=9), Feature("FEA", expires=date(2090, 1, 1))]
    with pytest.raises(ConfigError, match=r"would work on (every computer|all of them)"):
        make_license(servers=None, hostid=hostid, features=features)


@pytest.mark.parametrize(
    "terms, arguments", [({"trial_days": 9}, {"hostid": None}), ({"expires": date(2090, 1, 1)}, {})]
)
def test_trial_without_hostid_runs_on_any_computer(terms, arguments):
    text = make_license(servers=None, features=[Feature("CAM", **terms)], **arguments)
    assert read_verified_features(text.encode())[0].hostid == "DEMO"


def test_floating_license_accepts_hostid_none():
    assert make_license(hostid=None) == make_license()


def test_trial_for_localhost_warns_at_call_site():
    features = [Feature("CAM", trial_days=9)]
    with pytest.warns(UserWarning, match="many machines") as caught:
        make_license(servers=None, hostid="HOSTNAME=localhost", features=features)
    assert caught[0].filename == __file__


def test_replacement_that_starts_later_keeps_its_issue_date():
    """With only START, it would also end the orders that are issued while it waits."""
    features = [Feature("CAM", seats=5, starts=date(2090, 1, 1))]
    text = make_license(features=features, replace=True, drop=["FEA"], issued=date(2089, 12, 1))
    [line] = read_verified_features(text.encode())
    assert line.issued == date(2089, 12, 1)
    assert line.attribute("SUPERSEDE") == "CAM FEA"


REPLACE = {"replace": True, "issued": date(2030, 1, 1)}


@pytest.mark.parametrize(
    "arguments, message",
    [
        ({"replace": True}, "requires issued"),
        ({"drop": ["FEA"]}, "drop requires replace"),
        ({"issued": "2030-01-01"}, "must be a datetime.date"),
        (REPLACE | {"add": True}, "mutually exclusive"),
        (REPLACE | {"drop": "FEA"}, "list of feature names"),
        (REPLACE | {"drop": ["CAM"]}, "both licensed and dropped"),
        (REPLACE | {"drop": ['A" OVERDRAFT="9']}, "must be a name"),
        (REPLACE | {"servers": None, "features": [Feature("CAM", trial_days=9)]}, "with servers"),
    ],
)
def test_invalid_replacement_is_rejected(arguments, message):
    with pytest.raises(ConfigError, match=message):
        make_license(**arguments)


def test_oversized_hostid_is_rejected_with_short_message():
    request = json.loads(SERVER.as_request()) | {"hostid": "7" * 900_000}
    with pytest.raises(ConfigError, match="too long") as caught:
        Server.from_request(json.dumps(request).encode())
    assert len(str(caught.value)) < 1000


@pytest.mark.parametrize(
    "invalid_keys", [PUBLISHER_KEY, [PUBLISHER_KEY], PUBLISHER_KEY._pair.private.public_key(), 5]
)
@pytest.mark.parametrize(
    "api_function", [partial(checkout, "CAM"), partial(install_license, ""), Client]
)
def test_wrong_publisher_keys_type_raises_with_usage_example(tmp_path, api_function, invalid_keys):
    with pytest.raises(ConfigError, match=r"publisher_keys=\[key\.public\]"):
        api_function(license_file=tmp_path / "a.lic", publisher_keys=invalid_keys)


def test_key_constructor_rejects_path_or_text_without_leaking_key(tmp_path):
    PUBLISHER_KEY.save(path := tmp_path / "key.pem")
    for argument in (path, path.read_text(), path.read_bytes(), PUBLISHER_KEY.public):
        with pytest.raises(ConfigError, match=r"load\(path\).*from_pem\(text\)") as caught:
            PublisherKey(argument)
        # Every PEM-encoded Ed25519 private key starts with these characters.
        assert "MC4CAQ" not in str(caught.value)
