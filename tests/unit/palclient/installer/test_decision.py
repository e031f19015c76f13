"""Which settings an installation writes, depending on what has happened before."""

import configparser
import random
import ssl
from codecs import BOM_UTF8

import pytest
import truststore

from palclient import plan_redirect, undo_redirect
from palclient.installer.decision import TargetState, decide, format_record, parse_record
from tests.support.installation import KEY, NEW, OLD, OTHER_KEY, certificate, copy_name, digest

RECORD = "LICENSE_INSTALLER_HASHES"
OLD_INPUT = f"SERVERNAME={OLD}\nCAFILE=old.pem\nLICENSE_ACCESS_KEY={KEY}"


def test_record_has_promised_format(site):
    site.install("PROXY=System", source=OLD_INPUT.replace("lic1", "LIC1"))
    assert site.get(RECORD) == (
        f"cafile:{digest(copy_name())},license_access_key:{digest(KEY)},proxy:{digest('System')},"
        f"servername:{digest(OLD)},tls:8a798890"
    )


@pytest.mark.parametrize("content", [None, b"\xff\xfe\0\0 unreadable"])
def test_empty_input_leaves_target_alone(site, content):
    if content:
        site.write_target(content)
    site.install("SERVERNAME=", source="SERVERNAME=")
    assert "No settings were given" in site.log
    assert (site.target.read_bytes() if site.target.exists() else None) == content


def test_old_input_keeps_redirect_which_can_still_be_undone(site, tmp_path):
    site.install(source=OLD_INPUT)
    plan_redirect(site.target, to=NEW).apply(journal=tmp_path / "journal")
    site.install(source=OLD_INPUT)
    assert f"Kept SERVERNAME {NEW}: the input is for the same servers" in site.log
    assert "use palclient redirect" in site.log
    assert undo_redirect(tmp_path / "journal").is_complete
    assert site.get("SERVERNAME") == OLD


def test_redirected_client_gets_neither_certificate_nor_key_of_old_servers(site):
    site.install(source=OLD_INPUT)
    site.edit("SERVERNAME", NEW)
    content = site.target.read_bytes()
    site.install("CAFILE=new.pem", "PROXY=system", source=OLD_INPUT.replace(KEY, OTHER_KEY))
    assert site.target.read_bytes() == content
    assert copy_name("new") not in site.list_files()


def test_source_with_only_key_applies_to_redirected_client(site):
    site.install(source=OLD_INPUT)
    site.edit("SERVERNAME", NEW)
    site.install(source=f"SERVERNAME=\nLICENSE_ACCESS_KEY={OTHER_KEY}")
    site.install(source=OLD_INPUT)
    assert (site.get("SERVERNAME"), site.get("LICENSE_ACCESS_KEY")) == (NEW, OTHER_KEY)


def test_corrected_value_takes_effect_and_other_edits_stay(site):
    site.install("PROXY=none", source=OLD_INPUT)
    site.edit("PROXY", "system")
    site.install("PROXY=none", source=OLD_INPUT.replace(KEY, OTHER_KEY))
    assert (site.get("PROXY"), site.get("LICENSE_ACCESS_KEY")) == ("system", OTHER_KEY)


@pytest.mark.parametrize("servers", ["27000@typo", "a;b", ""])
def test_input_for_other_servers_overwrites_every_given_setting(site, servers):
    site.install("SERVERNAME=27000@typo", source=OLD_INPUT)
    site.edit("LICENSE_ACCESS_KEY", OTHER_KEY)
    site.edit("SERVERNAME", servers)
    site.install(source=OLD_INPUT)
    assert (site.get("SERVERNAME"), site.get("LICENSE_ACCESS_KEY")) == (OLD, KEY)


@pytest.mark.parametrize("servers", ["a;b", ""])
def test_old_input_repairs_invalid_servername(site, servers):
    site.install(source=OLD_INPUT)
    site.edit("SERVERNAME", servers)
    site.install(source=OLD_INPUT)
    assert site.get("SERVERNAME") == OLD


def test_input_without_servers_is_applied_again_to_file_with_invalid_servername(site):
    site.install(f"SERVERNAME={OLD}", "PROXY=system")
    site.edit("SERVERNAME", "a;b")
    site.edit("PROXY", "none")
    site.install("PROXY=system")
    assert (site.get("SERVERNAME"), site.get("PROXY")) == ("a;b", "system")


def test_ca_file_is_written_again_after_input_without_tls(site):
    site.install(source=OLD_INPUT)
    site.edit("CAFILE", "")
    site.install("TLS=no")
    site.install(source=OLD_INPUT)
    assert site.get("CAFILE") == copy_name()


def test_old_input_does_not_reformat_record(site):
    site.install(source=OLD_INPUT)
    site.edit(RECORD, site.get(RECORD).upper().replace(",", ", "))
    content = site.target.read_bytes()
    site.install(source=OLD_INPUT)
    assert site.target.read_bytes() == content


def test_omitted_settings_stay_for_new_servers(site):
    site.install(source=OLD_INPUT)
    site.install(f"SERVERNAME={NEW}")
    assert (site.get("TLS"), site.get("CAFILE")) == ("yes", copy_name())
    assert site.get("LICENSE_ACCESS_KEY") == KEY


@pytest.mark.parametrize(
    "properties, ca_file",
    [(["TLS=no"], ""), ([f"SERVERNAME={NEW}", "TLS=yes"], ""), (["TLS=yes"], None)],
)
def test_ca_file_is_blanked_only_without_tls_or_for_new_servers(site, properties, ca_file):
    site.install(source=OLD_INPUT)
    site.install(*properties)
    expected = copy_name() if ca_file is None else ca_file
    assert site.get("CAFILE") == expected
    assert f"cafile:{digest(expected)}" in site.get(RECORD)


def test_tls_stays_on_if_blanked_ca_file_had_implied_it(site):
    site.write_target(f"SERVERNAME=\nCAFILE={site.source.with_name('old.pem')}")
    site.install(f"SERVERNAME={NEW}", "TLS=yes")
    assert (site.config.tls.wanted, site.config.tls.ca_file) == (True, None)


def test_new_ca_file_turns_tls_on_again(site):
    site.install(source=OLD_INPUT)
    site.edit("TLS", "no")
    site.install("CAFILE=new.pem", source=OLD_INPUT)
    assert (site.get("TLS"), site.get("CAFILE")) == ("yes", copy_name("new"))


@pytest.mark.parametrize("record", ["", f"{RECORD}=", f"{RECORD}=servername:12", f"{RECORD}=tls"])
def test_file_without_record_keeps_servers_until_input_changes(site, record):
    site.write_target(f"SERVERNAME={NEW}\n{record}")
    site.install(source=OLD_INPUT)
    assert (site.get("SERVERNAME"), site.get("TLS")) == (NEW, None)
    assert site.get(RECORD) == f"servername:{digest(OLD)}"
    assert f"Kept SERVERNAME {NEW}: the file was set up without a record" in site.log
    site.install("SERVERNAME=27000@third")
    assert site.get("SERVERNAME") == "27000@third"


@pytest.mark.parametrize("servers", [OLD, ""])
@pytest.mark.parametrize("ca_file", ["other.pem", "gone.pem", "Sketch.ini"])
def test_file_without_record_takes_key_ca_file_and_tls_but_keeps_proxy(site, servers, ca_file):
    settings = f"TLS=no\nCAFILE={ca_file}\nPROXY=none\nLICENSE_ACCESS_KEY={OTHER_KEY}"
    site.write_target(f"SERVERNAME={OLD.upper()}\n{settings}")
    site.target.with_name("other.pem").write_bytes(certificate("new"))
    site.install("PROXY=system", source=OLD_INPUT.replace(OLD, servers))
    assert (site.get("SERVERNAME"), site.get("PROXY")) == (OLD.upper(), "none")
    assert (site.get("TLS"), site.get("CAFILE")) == ("yes", copy_name())
    assert site.get("LICENSE_ACCESS_KEY") == KEY
    assert (f"The previous CAFILE was {ca_file}." in site.log) == (ca_file != "gone.pem")


@pytest.mark.parametrize("setting", ["TLS=yes", "CAFILE=Sketch.ini", r"CAFILE=Z:\unmapped.pem"])
def test_file_without_record_keeps_tls(site, setting):
    site.write_target(f"SERVERNAME={OLD}\n{setting}")
    for _ in range(2):
        site.install("TLS=no")
        assert site.config.tls.wanted is True


def test_file_without_record_keeps_ca_file_with_all_given_certificates(site, tmp_path):
    central = tmp_path / "central.pem"
    central.write_text((certificate("new") + certificate()).decode(), "utf-16")
    site.source.with_name("old.pem").write_bytes(ssl.PEM_cert_to_DER_cert(certificate().decode()))
    site.write_target(f"SERVERNAME={OLD}\nTLS=no\nCAFILE={central}")
    site.install(source=OLD_INPUT)
    assert f"Kept CAFILE {central}: it has all of the input's certificates." in site.log
    site.install(source=OLD_INPUT)
    assert (site.get("TLS"), site.get("CAFILE")) == ("yes", str(central))
    assert site.list_files() == ["Sketch-setup.log", "Sketch.ini"]


def as_der(*names):
    return b"".join(ssl.PEM_cert_to_DER_cert(certificate(name).decode()) for name in names)


def as_trusted_certificate(name):
    """Imitate ``openssl x509 -addtrust serverAuth``."""
    der = as_der(name) + bytes.fromhex("300c300a06082b06010505070301")
    return ssl.DER_cert_to_PEM_cert(der).replace("CERTIFICATE", "TRUSTED CERTIFICATE").encode()


def with_label(label, name):
    return certificate(name).replace(b"CERTIFICATE", label)


# OpenSSL silently stops reading at this.
EMPTY_BLOCK = b"-----BEGIN CERTIFICATE-----\n-----END CERTIFICATE-----\n"


def commented_out(name):
    return b"".join(b"# " + line for line in certificate(name).splitlines(keepends=True))


@pytest.mark.parametrize(
    "existing, given, is_kept",
    [
        pytest.param(certificate("new") + certificate("old"), certificate("old"), True, id="more"),
        pytest.param(certificate("old"), certificate("new"), False, id="other"),
        pytest.param(certificate("new") + certificate("old"), as_der("old", "new"), True, id="der"),
        pytest.param(as_der("old"), as_der("old", "new"), False, id="fewer-der"),
        pytest.param(certificate("old"), as_trusted_certificate("old"), True, id="trusted"),
        pytest.param(certificate("old"), as_trusted_certificate("new"), False, id="other-trusted"),
        pytest.param(
            as_trusted_certificate("old").replace(b"\n", b"\r\n"),
            certificate("old"),
            True,
            id="crlf",
        ),
        pytest.param(
            as_trusted_certificate("old") + b"> " + certificate("new").replace(b"\n", b"\n> "),
            certificate("new"),
            False,
            id="quoted-after-trusted",
        ),
        pytest.param(
            certificate("old"), BOM_UTF8 + as_trusted_certificate("new"), False, id="bom-in-input"
        ),
        pytest.param(
            BOM_UTF8 + as_trusted_certificate("old"), certificate("old"), True, id="bom-in-target"
        ),
        pytest.param(
            certificate("old"),
            as_trusted_certificate("old") + BOM_UTF8 + certificate("new"),
            False,
            id="bom-after-block",
        ),
        pytest.param(
            as_trusted_certificate("old") + b"\n" + BOM_UTF8 + certificate("new"),
            certificate("new"),
            False,
            id="bom-after-empty-line",
        ),
        pytest.param(
            certificate("old"),
            as_trusted_certificate("new").replace(b"-\n", b"-\f\n"),
            False,
            id="invisible-character-after-label",
        ),
        pytest.param(
            certificate("old") + EMPTY_BLOCK + certificate("new"),
            certificate("new"),
            False,
            id="after-empty-block",
        ),
        pytest.param(certificate("old"), with_label(b"X509 CERTIFICATE", "new"), False, id="x509"),
        pytest.param(
            certificate("old") + with_label(b"PKCS7", "new"), certificate("new"), False, id="p7b"
        ),
        pytest.param(
            certificate("old") + commented_out("new"), certificate("new"), False, id="comment"
        ),
        pytest.param(
            certificate("old") + certificate("new")[:200], certificate("old"), False, id="damaged"
        ),
    ],
)
def test_ca_files_are_compared_when_truststore_is_injected(
    site, monkeypatch, existing, given, is_kept
):
    """pip-system-certs injects it into every process, before the installer is imported."""
    monkeypatch.setattr("palclient.installer.inputs.SSLContext", truststore.SSLContext)
    central = site.source.with_name("central.pem")
    central.write_bytes(existing)
    site.source.with_name("given.pem").write_bytes(given)
    site.write_target(f"SERVERNAME={OLD}\nCAFILE={central}")
    site.install("CAFILE=given.pem")
    assert (site.get("CAFILE") == str(central)) == is_kept


def test_ca_file_with_some_given_certificates_is_replaced_until_it_is_set_back(site):
    both = certificate() + certificate("new")
    site.source.with_name("both.pem").write_bytes(both)
    central = str(site.source.with_name("old.pem"))
    site.write_target(f"SERVERNAME={OLD}\nCAFILE={central}")
    site.install("CAFILE=both.pem")
    assert site.get("CAFILE") == f"license-ca-{digest(both)}.pem"
    site.edit("CAFILE", central)
    site.install("CAFILE=both.pem")
    assert site.get("CAFILE") == central


def test_input_without_servers_does_not_let_old_input_undo_redirect(site):
    site.write_target(f"SERVERNAME={NEW}")
    for key in (KEY, OTHER_KEY):
        site.install(source=f"SERVERNAME=\nLICENSE_ACCESS_KEY={key}")
        assert site.get(RECORD) == f"license_access_key:{digest(key)},servername:00000000"
    site.install(source=OLD_INPUT)
    assert f"Kept SERVERNAME {NEW}: the file was set up without a record" in site.log
    site.install(source=OLD_INPUT)
    assert (site.get("SERVERNAME"), site.get("LICENSE_ACCESS_KEY")) == (NEW, OTHER_KEY)
    site.install("SERVERNAME=27000@third")
    assert site.get("SERVERNAME") == "27000@third"


@pytest.mark.parametrize("ca_file", ["old.pem", "new.pem"])
def test_key_and_ca_file_for_other_servers_apply_after_redirect(site, ca_file):
    own_path = str(site.source.with_name(ca_file))
    settings = f"TLS=no\nCAFILE={own_path}\nLICENSE_ACCESS_KEY={OTHER_KEY}"
    site.write_target(f"SERVERNAME={NEW}\n{settings}")
    site.install(source=OLD_INPUT)
    assert (site.get("CAFILE"), site.get("LICENSE_ACCESS_KEY")) == (own_path, OTHER_KEY)
    assert site.get(RECORD) == f"servername:{digest(OLD)}"
    site.edit("SERVERNAME", OLD)
    site.install(source=OLD_INPUT)
    assert (site.get("TLS"), site.get("CAFILE")) == ("yes", copy_name())
    assert site.get("LICENSE_ACCESS_KEY") == KEY


@pytest.mark.parametrize(
    "key, value, verb",
    [
        ("SERVERNAME", OLD, "Set"),
        ("TLS", "yes", "Set"),
        ("PROXY", "none", "Unchanged"),
        ("LICENSE_ACCESS_KEY", KEY, "Unchanged"),
    ],
)
def test_value_with_no_break_space_is_replaced_if_client_rejects_it(site, key, value, verb):
    settings = f"SERVERNAME={OLD}\nTLS=yes\nPROXY=none\nLICENSE_ACCESS_KEY={KEY}"
    site.write_target(settings.replace(f"{key}={value}", f"{key}={value}\xa0"))
    site.install(source=settings)
    assert f"{verb} {key} " in site.log
    config = site.config
    assert (str(config.servername), config.tls.wanted, config.proxy.choice) == (OLD, True, "none")
    assert config.access_key.header[1] == f"Bearer {KEY}"


def test_servername_with_only_no_break_space_is_blank(site):
    site.write_target("SERVERNAME=\xa0\nTLS=yes")
    site.install("TLS=no")
    assert (site.get("TLS"), site.get(RECORD)) == ("yes", f"tls:{digest('no')}")


def test_record_in_another_section_is_neither_read_nor_written(site):
    foreign = f"[Other]\n{RECORD}=servername:{digest(NEW)}\n".encode()
    site.write_target(foreign + f"[License]\nSERVERNAME={NEW}\n".encode())
    site.install(f"SERVERNAME={OLD}")
    assert site.get("SERVERNAME") == NEW
    assert site.target.read_bytes().startswith(foreign)


def test_record_keeps_unknown_entries_and_survives_configparser(site):
    site.install(source=OLD_INPUT)
    parser = configparser.ConfigParser()
    parser.read(site.target)
    parser["License"][RECORD] += ",zone:v2-x"
    with site.target.open("w") as file:
        parser.write(file)
    site.install(source=OLD_INPUT.replace(KEY, OTHER_KEY))
    assert site.get("LICENSE_ACCESS_KEY") == OTHER_KEY
    assert site.get(RECORD).endswith(",zone:v2-x")


# ------------------------------------------------------------------------------- random histories

CHOICES = {
    "SERVERNAME": ["1@a", "1@b", "1@c"],
    "TLS": ["yes", "no"],
    "CAFILE": ["x.pem", "y.pem"],
    "PROXY": ["none", "system"],
    "LICENSE_ACCESS_KEY": ["k1", "k2"],
}


class SimulatedClient:
    """An INI file as a dict."""

    def __init__(self):
        self.values = {}
        self.record = ""

    def install(self, given):
        """Apply an input, and return the values that it changed."""
        state = TargetState(
            values={key: value for key, value in self.values.items() if value},
            unusable=frozenset(),
            record=parse_record(self.record),
        )
        decision = decide(given, state)
        assert decision.reasons.keys() == given.keys() | state.values.keys()
        self.values |= decision.changes
        self.record = format_record(decision.record)
        return decision.changes


def choose_input(rng):
    given = {key: rng.choice(values) for key, values in CHOICES.items() if rng.random() < 0.6}
    return given | {"TLS": "yes"} if "CAFILE" in given else given or {"PROXY": "none"}


@pytest.mark.parametrize("seed", range(4))
def test_random_histories_keep_edits_and_apply_corrections(seed):
    rng = random.Random(seed)
    for _ in range(60):
        client = SimulatedClient()
        for step in range(10):
            given = choose_input(rng)
            had_tls = client.values.get("TLS") == "yes"
            client.install(given)
            if had_tls and given.get("TLS") != "no":
                assert client.values["TLS"] == "yes"
            assert client.install(given) == {}

            # Whatever an administrator changes next, the same input changes nothing back.
            is_applied = client.values.get("SERVERNAME") == given.get("SERVERNAME")
            if is_applied or "SERVERNAME" not in given:
                key = rng.choice(list(CHOICES))
                client.values[key] = rng.choice(CHOICES[key])
                assert client.install(given) == {}

            # An input with servers that were never used before takes full effect.
            if "SERVERNAME" in given and rng.random() < 0.3:
                corrected = choose_input(rng) | {"SERVERNAME": f"1@new{step}"}
                client.install(corrected)
                assert corrected.items() <= client.values.items()
            if rng.random() < 0.1:
                client.record = client.record[:-3]
