"""A publisher issues licenses from code, and with ``license new`` and ``license sign``."""

import json
import traceback
from datetime import UTC, date, datetime

import pytest

from palclient import ConfigError, cli, read_license_file
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from palclient.licenses.file.signing import SignatureStatus, check_signature

KEY = PublisherKey.generate()
SERVER = Server(name="lic1", hostid="0A0027000001", port=27000, key="ab" * 32)
CAM = Feature("CAM", seats=5)


def issue(**more):
    usual = {"vendor": "acme", "servers": [SERVER], "features": [CAM]}
    return issue_license(KEY, **usual | more)


def signed_lines(content):
    """Return the FEATURE lines, after checking all signatures."""
    read = read_license_file(content)
    assert read.errors == ()
    for line in (*read.features, *read.packages):
        assert check_signature(read, line, by=bytes.fromhex(KEY.public)) is SignatureStatus.VALID
    return read.features


def test_each_feature_has_its_own_terms():
    module = Feature(
        "5AXIS",
        seats=2,
        version="3.1",
        starts=date(2090, 1, 1),
        expires=date(2090, 12, 31),
        borrow_hours=72,
        dup_group="uh",
        vendor_string="Müller & Söhne # SIGN=1 \\",
    )
    first, second = signed_lines(issue(features=[CAM, module]).encode())
    assert first.kind == "FEATURE"
    assert first.count == 5
    assert first.expiry is None
    assert second.version == "3.1"
    assert second.expiry == date(2090, 12, 31)
    terms = map(second.attribute, ("START", "BORROW", "DUP_GROUP", "VENDOR_STRING"))
    assert list(terms) == ["01-jan-2090", "72", "UH", module.vendor_string]


def test_two_equal_orders_differ():
    [one], [other] = (signed_lines(issue(add=True).encode()) for _ in range(2))
    assert one.kind == "INCREMENT"
    assert one.sign != other.sign


def test_a_key_is_saved_once_and_never_shown(tmp_path):
    KEY.save(tmp_path / "key.pem")
    assert repr(PublisherKey.load(tmp_path / "key.pem")) == f"<PublisherKey {KEY.public}>"
    with pytest.raises(ConfigError, match="cannot be written"):
        PublisherKey.generate().save(tmp_path / "key.pem")


@pytest.mark.parametrize(
    "members",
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
def test_an_invalid_feature_is_refused(members):
    with pytest.raises(ConfigError):
        Feature(**{"name": "CAM", "seats": 1} | members)


@pytest.mark.parametrize(
    "arguments, words",
    [
        ({"features": []}, "at least one Feature"),
        ({"servers": []}, "at least one Server"),
        ({"servers": [SERVER, SERVER]}, "2 SERVER lines"),
        ({"servers": [SERVER] * 3}, "listed twice"),
        ({"features": [CAM, Feature("CAM", seats=2)]}, "CAM has no effect"),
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
def test_a_license_that_would_not_work_is_refused(arguments, words):
    with pytest.raises(ConfigError, match=words):
        issue(**arguments)


@pytest.mark.parametrize(
    "hostid",
    ["ANY", "any", "DEMO", "", " ", None, 7, "INTERNET=10.*.*.*", "0A 0B", "0A,0B", "0A\n", '"0A"'],
)
def test_a_customer_gets_a_license_for_one_machine_only(hostid):
    request = json.loads(SERVER.as_request()) | {"hostid": hostid}
    with pytest.raises(ConfigError, match="one machine"):
        Server.from_request(json.dumps(request).encode())
    with pytest.raises(ConfigError):
        issue(servers=None, hostid=hostid, features=[Feature("CAM")])


@pytest.mark.parametrize(
    "change, words",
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
def test_a_changed_request_is_refused(change, words):
    with pytest.raises(ConfigError, match=words):
        Server.from_request(json.dumps(json.loads(SERVER.as_request()) | change).encode())


@pytest.mark.parametrize("codec", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_request_survives_a_windows_editor(codec):
    text = SERVER.as_request().decode().replace("\n", "\r\n")
    assert Server.from_request(text.encode(codec)) == SERVER


@pytest.mark.parametrize("codec", ["utf-8", "cp1252"])
def test_a_request_survives_the_body_of_a_mail(codec):
    text = SERVER.as_request().decode().replace("  ", "\N{NO-BREAK SPACE} ")
    assert Server.from_request(text.encode(codec)) == SERVER


@pytest.fixture
def office(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    KEY.save("key.pem")
    (tmp_path / "request.json").write_bytes(SERVER.as_request())
    return tmp_path


NEW = "license new out.dat --request request.json --feature CAM=5"


def test_a_failed_license_leaves_no_new_key_that_the_next_try_would_take(office, capsys):
    (office / "out.dat").write_text("the first order")
    assert cli.main(f"{NEW} --key key.pem".split()) == 2
    assert cli.main(f"{NEW} --key typo.pem".split()) == 2
    assert [each.name for each in office.glob("*.pem")] == ["key.pem"]
    assert "a new key was created" not in capsys.readouterr().err


@pytest.mark.usefixtures("office")
def test_a_missing_folder_is_not_taken_for_an_existing_file(capsys):
    assert cli.main(f"{NEW} --key key.pem".replace("out.dat", "orders/out.dat").split()) == 2
    assert "existing, writable directory" in capsys.readouterr().err


def test_license_new_takes_a_request_and_adds(office, capsys):
    assert cli.main(f"{NEW} --add --key key.pem".split()) == 0
    assert capsys.readouterr().err == "CAM 1.0: 5 seats added, permanent\n"
    [line] = signed_lines(office / "out.dat")
    assert line.kind == "INCREMENT"
    assert bool(line.attribute("SN")) is True
    assert read_license_file("out.dat").servers[0].key == SERVER.key


@pytest.mark.parametrize(
    "flags, words",
    [
        ("", "without --key"),
        ("--key key.pem --expires 2090-01-01 --expires 2091-01-01", "last value (2091-01-01)"),
        ("--key key.pem --version 1 --version 2", "--version is repeated"),
        ("--key key.pem --feature CAM=2", "CAM has no effect"),
    ],
)
def test_license_new_warns_of_a_probable_mistake(office, capsys, flags, words):
    assert cli.main(f"{NEW} {flags}".split()) == 0
    assert words in capsys.readouterr().err
    assert (office / "out.dat").exists()


def test_license_new_refuses_more_seats_than_a_server_takes(office, capsys):
    assert cli.main(f"{NEW} --feature BIG=99999999 --key new.pem".split()) == 2
    assert "10,000,000" in capsys.readouterr().err
    assert sorted(each.name for each in office.iterdir()) == ["key.pem", "request.json"]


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


@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_license_sign_signs_each_line_and_can_sign_again(office, end):
    (office / "template").write_bytes(TEMPLATE.replace("\n", end).encode())
    assert cli.main("license sign template once --key key.pem".split()) == 0
    assert cli.main("license sign once twice --key key.pem".split()) == 0
    suite, _ = signed_lines(office / "once")
    assert suite.attribute("NOTICE") == "not a SIGN="
    assert suite.attribute("SORT") == "3"
    assert "\n\n# The suite\n" in (office / "once").read_text()
    assert (office / "twice").read_text() == (office / "once").read_text()


@pytest.mark.parametrize(
    "template, key", [(TEMPLATE, "typo.pem"), (TEMPLATE.replace("permanent", "never"), "key.pem")]
)
def test_license_sign_writes_nothing_after_a_slip(office, template, key):
    (office / "template").write_text(template)
    assert cli.main(f"license sign template out --key {key}".split()) == 2
    assert {each.name for each in office.iterdir()} == {"key.pem", "request.json", "template"}


def test_only_signed_keywords_count():
    text = issue(servers=None, add=True, features=[Feature("CAM", trial_days=14)])
    [honest] = signed_lines(text.encode())
    [line] = signed_lines(text.replace(" HOSTID", " trial_days=9999 sn=1 HOSTID").encode())
    assert line.attribute("TRIAL_DAYS") == "14"
    assert line.attribute("SN") == honest.attribute("SN")


def test_issued_lines_have_their_day_and_a_template_gets_none(office):
    before = datetime.now(UTC).date()
    assert cli.main(f"{NEW} --key key.pem".split()) == 0
    trial = issue(servers=None, features=[Feature("CAM", trial_days=9, starts=date(2090, 1, 1))])
    for source in (issue().encode(), trial.encode(), office / "out.dat"):
        assert before <= signed_lines(source)[0].issued <= datetime.now(UTC).date()
    (office / "template").write_text(TEMPLATE)
    assert cli.main("license sign template signed --key key.pem".split()) == 0
    assert "ISSUED" not in (office / "signed").read_text()


def test_an_order_that_starts_later_is_dated_by_its_start(office):
    """Otherwise a SUPERSEDE line of the time in between would void it."""
    assert cli.main(f"{NEW} --key key.pem --starts 2090-01-01".split()) == 0
    [line] = signed_lines(office / "out.dat")
    assert line.attribute("START") == "01-jan-2090"
    assert line.issued == date(2090, 1, 1)


def test_license_new_refuses_an_end_before_the_start(office, capsys):
    with pytest.raises(SystemExit):
        cli.main(f"{NEW} --key key.pem --starts 2090-01-02 --expires 2090-01-01".split())
    assert "before --starts" in capsys.readouterr().err
    assert not (office / "out.dat").exists()


@pytest.mark.parametrize("terms", [{"trial_id": "a"}, {"trial_id": "a SN=1", "trial_days": 9}])
def test_a_trial_id_is_one_word_and_needs_trial_days(terms):
    with pytest.raises(ConfigError, match="trial_id"):
        Feature("CAM", **terms)


def test_a_key_is_read_from_its_text_and_no_error_shows_it(office):
    pem = (office / "key.pem").read_text()
    secret = pem.splitlines()[1]
    for text in (pem, pem.encode("utf-16"), pem.replace("\n", "\\n"), pem.replace("\n", " ")):
        assert PublisherKey.from_pem(text).public == KEY.public
    for read, text, words in (
        (PublisherKey.load, pem, "from_pem"),
        (PublisherKey.load, pem.encode(), "from_pem"),
        (PublisherKey.load, secret, "from_pem"),
        (PublisherKey.from_pem, pem[:-9], "cut off"),
        (PublisherKey.from_pem, secret, "END lines are missing"),
        (PublisherKey.from_pem, "", "PEM or DER key"),
        (PublisherKey.from_pem, None, "str or bytes"),
    ):
        with pytest.raises(ConfigError, match=words) as caught:
            read(text)
        shown = [*traceback.format_exception(caught.value), str(vars(caught.value))]
        assert secret[-30:] not in "".join(shown)


@pytest.mark.parametrize(
    "hostid", ["INTERNET=127.0.0.1", "internet=::1", "HOSTNAME=localhost", "005056c00008"]
)
def test_a_host_id_of_every_machine_is_signed_with_a_warning(office, capsys, hostid):
    request = json.dumps(json.loads(SERVER.as_request()) | {"hostid": hostid})
    with pytest.warns(UserWarning, match="many machines"):
        assert Server.from_request(request.encode()).hostid == hostid
    (office / "request.json").write_text(request)
    assert cli.main(f"{NEW} --key key.pem".split()) == 0
    assert capsys.readouterr().err.count("many machines") == 1


def test_a_local_license_for_every_machine_is_signed_with_a_warning():
    with pytest.warns(UserWarning, match="many machines") as caught:
        issue(servers=None, hostid="HOSTNAME=localhost", features=[Feature("CAM")])
    assert caught[0].filename == __file__


def test_an_endless_host_id_is_refused():
    request = json.loads(SERVER.as_request()) | {"hostid": "7" * 900_000}
    with pytest.raises(ConfigError, match="too long") as caught:
        Server.from_request(json.dumps(request).encode())
    assert len(str(caught.value)) < 1000
