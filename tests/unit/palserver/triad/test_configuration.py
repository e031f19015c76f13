"""The timeouts, etcd client and TLS files that follow from the settings and the license."""

import asyncio
import ssl
import sys
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from palclient.errors import ConfigError
from palclient.issuing import PublisherKey
from palserver.config.settings import DEFAULT_TTL_S, Settings
from palserver.triad import configuration
from palserver.triad.configuration import _read_login
from palserver.triad.etcd.ca_monitor import EtcdCaMonitor
from palserver.triad.etcd.certificates import (
    PEM,
    build_subject,
    private_pem,
    write_missing_certificates,
)
from palserver.triad.etcd.member_config import CA_FILE, build_members
from palserver.triad.node import open_store


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("trailing", ["", " \r\n", "\n  \n"])
def test_login_file_ignores_bom_and_trailing_whitespace(tmp_path, encoding, trailing):
    """Spaces and colons inside the password are preserved."""
    (tmp_path / "login").write_bytes(f"pal:gr\xfcn a:b{trailing}".encode(encoding))
    assert _read_login(tmp_path / "login") == ("pal", "gr\xfcn a:b")


@pytest.mark.parametrize(
    "content, cause",
    [
        (b"a:secret\nb:secret", "2 lines"),
        (b"a:secret\xfc", "encoding"),
        (b"secret", "name or password"),
        (b":secret", "name or password"),
    ],
)
def test_malformed_login_file_is_rejected_without_leaking_password(tmp_path, content, cause):
    """Otherwise etcd would only report that authentication failed."""
    (tmp_path / "login").write_bytes(content)
    with pytest.raises(ConfigError, match=cause) as exc_info:
        _read_login(tmp_path / "login")
    assert "secret" not in str(exc_info.value)


HOSTS = ["127.0.0.3", "127.0.0.2", "127.0.0.1"]
HTTP_URL = "http://127.0.0.1:2379"
HTTPS_URL = "https://127.0.0.1:2379"
EXTERNAL = {"etcd": HTTPS_URL}
MANAGED = {"etcd": None, "with_etcd": True, "etcd_program": sys.executable}


@pytest.fixture
def load(tmp_path):
    """A function that loads the secondary's files with the given settings. Nothing connects."""

    def load(hosts=HOSTS, interval=None, vendors=("acme",), **settings):
        lines = [f"SERVER {host} ANY {27000 + index}" for index, host in enumerate(hosts)]
        if interval:
            lines[0] += f" HEARTBEAT_INTERVAL={interval}"
        lines += [f"VENDOR {vendor}" for vendor in vendors]
        lines += [f"FEATURE {name}F {name} 1.0 permanent 5 SIGN=0123ABCD" for name in vendors]
        path = tmp_path / "license.dat"
        path.write_text("\n".join(lines))
        settings = {"node": "secondary", "etcd": HTTP_URL} | settings
        return configuration.read_triad_files(
            Settings(license=path, state_dir=tmp_path, **settings)
        )

    return load


def write_certificates(directory, hosts=HOSTS):
    """Write the files of ``palserver etcd-certificates``. Return the CA's and the secondary's."""
    directory.mkdir(exist_ok=True)
    members = build_members(hosts)
    list(write_missing_certificates(directory, members))
    return directory / CA_FILE, directory / members[1].certificate_file


def create_client(files):
    return configuration.create_etcd_client(files.settings, files)


def test_single_server_needs_no_etcd_settings(load):
    assert load(HOSTS[-1:], node=None, etcd=None).etcd_tls is None


@pytest.mark.parametrize(
    "interval, lease_s", [(None, configuration.DEFAULT_LEASE_S), (1, 3), (60, 239)]
)
def test_heartbeat_interval_sets_etcd_lease_timeout_and_default_ttl(load, interval, lease_s):
    files = load(interval=interval)
    assert configuration.etcd_lease_ttl_s(files.license) == lease_s
    assert create_client(files).timeout_s == min(lease_s, configuration.MAX_ETCD_TIMEOUT_S)
    ttl_s = configuration.with_default_ttl(files.settings, files.license).ttl
    assert ttl_s >= max(DEFAULT_TTL_S, lease_s)


@pytest.mark.parametrize(
    "interval, ttl, expected", [(None, None, 120), (60, None, 387), (60, 30, 30)]
)
def test_ttl_in_digest_stays_that_of_earlier_releases(load, interval, ttl, expected):
    files = load(interval=interval, ttl=ttl)
    assert configuration.ttl_for_digest_s(files.settings, files.license) == expected


def test_explicit_ttl_is_kept_even_if_too_short(load):
    files = load(ttl=5)
    assert configuration.with_default_ttl(files.settings, files.license).ttl == 5


def test_server_record_has_license_order_and_order_by_host(load):
    info = configuration.build_server_info(load())
    assert info.server == info.servers[1]
    assert info.alphabetical == info.servers[::-1]


@pytest.mark.parametrize(
    "url",
    [
        "127.0.0.1:2379",
        "http://127.0.0.1",
        "http://127.0.0.1:0",
        "http://127.0.0.1:65536",
        "http://pal:secret@127.0.0.1:2379",
    ],
)
def test_invalid_etcd_url_is_named_without_credentials(load, url):
    with pytest.raises(ConfigError, match=r"127\.0\.0\.1.* not a valid") as exc_info:
        load(etcd=url)
    assert "secret" not in str(exc_info.value)


@pytest.mark.parametrize(
    "settings, flag, cause",
    [
        ({"etcd": HTTP_URL}, "etcd_ca", HTTP_URL),
        ({"etcd": HTTP_URL}, "etcd_cert", HTTP_URL),
        ({"etcd": HTTP_URL}, "etcd_key", HTTP_URL),
        ({"etcd": HTTP_URL}, "etcd_login", "--etcd-login"),
        ({"etcd": HTTPS_URL}, "etcd_cert", "--etcd-cert"),
        ({"etcd": HTTPS_URL}, "etcd_key", "--etcd-key"),
        (MANAGED, "etcd_program", "--etcd-program"),
    ],
)
def test_unusable_etcd_file_setting_is_rejected(load, tmp_path, settings, flag, cause):
    with pytest.raises(ConfigError, match=cause):
        load(**settings | {flag: tmp_path / "missing"})


def test_client_lists_each_member_once_and_local_one_first(load):
    files = load(etcd="http://127.0.0.1:1/, http://127.0.0.2:65535,http://127.0.0.1:1")
    assert create_client(files).urls == ("http://127.0.0.2:65535", "http://127.0.0.1:1")
    assert files.etcd_tls is None


@pytest.mark.parametrize("scheme, is_warned", [("http", True), ("https", False)])
def test_only_remote_member_without_tls_causes_warning(load, caplog, scheme, is_warned):
    files = load(etcd=f"{HTTP_URL},{scheme}://etcd.invalid:2379")
    create_client(files)
    assert ("without TLS" in caplog.text) is is_warned
    assert (files.etcd_tls is None) is is_warned
    assert "None" not in files.implicit_paths


def test_client_logs_in_with_login_file(load, tmp_path):
    async def post(request):
        bodies.append(request.body)
        return {"token": "1"}

    bodies = []
    (tmp_path / "login").write_text("pal:secret")
    client = create_client(load(etcd_login=tmp_path / "login"))
    client.gateway.post = post
    asyncio.run(client.call_member(HTTP_URL, "kv/range", {}))
    assert bodies[0] == {"name": "pal", "password": "secret"}


@pytest.mark.parametrize("settings", [{"etcd": HTTPS_URL}, MANAGED], ids=["external", "managed"])
@pytest.mark.parametrize("flags", [[], ["etcd_cert"], ["etcd_ca", "etcd_cert"]], ids=str)
def test_certificate_settings_override_files_next_to_license(load, tmp_path, settings, flags):
    names = "etcd_ca", "etcd_cert"
    defaults = dict(zip(names, write_certificates(tmp_path), strict=True))
    others = dict(zip(names, write_certificates(tmp_path / "other"), strict=True))
    explicit = {flag: others[flag] for flag in flags}
    files = load(**settings, **explicit)
    ca, cert = (defaults | explicit).values()
    assert {str(ca), str(cert)} <= {*files.implicit_paths}
    assert files.etcd_tls.current.get_ca_certs(binary_form=True) == [
        ssl.PEM_cert_to_DER_cert(ca.read_text())
    ]
    assert "etcd" in files.certificates


NOW = datetime(2040, 6, 15, 12, tzinfo=UTC)


class Identity:
    """A name and a key, for which certificates can be issued repeatedly."""

    def __init__(self, name, issuer=None):
        self.name = build_subject(name)
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.issuer = issuer or self

    def issue(self, days):
        """Return a PEM certificate that expires ``days`` after `NOW`."""
        builder = x509.CertificateBuilder(
            self.issuer.name,
            self.name,
            self.key.public_key(),
            x509.random_serial_number(),
            NOW - timedelta(days=1000),
            NOW + timedelta(days=days),
        ).add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        return builder.sign(self.issuer.key, hashes.SHA256()).public_bytes(PEM)


@pytest.fixture
def list_ca_warnings(load, tmp_path):
    """A function that returns the warnings at `NOW` for a CA file and a member of ``issuer``."""
    ca, cert = write_certificates(tmp_path)

    def list_ca_warnings(ca_content, issuer, intermediates=b"", settings=MANAGED):
        member = Identity("member", issuer)
        ca.write_bytes(ca_content)
        cert.write_bytes(member.issue(900) + intermediates + private_pem(member.key))
        alerts = load(**settings).alerts_at(NOW.timestamp())
        return [alert.text.partition(".")[0] for alert in alerts if alert.kind == "certificate"]

    return list_ca_warnings


@pytest.mark.parametrize("settings", [{"etcd": HTTPS_URL}, MANAGED], ids=["external", "managed"])
@pytest.mark.parametrize(
    "issuer_days, other_days, warnings",
    [
        ([3], [], ["The etcd CA certificate expires on 2040-06-18"]),
        ([-3], [900], ["The etcd CA certificate expired on 2040-06-12"]),
        ([-3, 3], [], ["The etcd CA certificate expires on 2040-06-18"]),
        ([900], [-3], []),
        ([-3, 900], [], []),
        ([900, -3], [], []),
    ],
)
def test_only_latest_copy_of_issuing_ca_causes_expiry_warning(
    list_ca_warnings, settings, issuer_days, other_days, warnings
):
    """Every CA from ``palserver etcd-certificates`` has the same name, so only the keys differ."""
    issuer = Identity("CA")
    content = b"".join([*map(Identity("CA").issue, other_days), *map(issuer.issue, issuer_days)])
    assert list_ca_warnings(content, issuer, settings=settings) == warnings


def test_expiry_warning_covers_root_and_intermediate_ca(list_ca_warnings):
    root = Identity("root")
    issuer = Identity("intermediate", root)
    warnings = ["The etcd CA certificate expires on 2040-06-18"]
    assert list_ca_warnings(root.issue(3), issuer, intermediates=issuer.issue(900)) == warnings
    assert list_ca_warnings(root.issue(3) + issuer.issue(900), issuer) == warnings
    assert list_ca_warnings(root.issue(900) + issuer.issue(3), issuer) == warnings


def test_expiry_warning_covers_ca_that_did_not_issue_client_certificate(list_ca_warnings):
    warnings = list_ca_warnings(Identity("etcd").issue(3), Identity("clients"), settings=EXTERNAL)
    assert warnings == ["The etcd CA certificate expires on 2040-06-18"]


@pytest.mark.parametrize("days, count", [([3], 1), ([-3], 1), ([3, 900], 0)])
def test_expiry_warning_covers_ca_without_client_certificate(load, tmp_path, days, count):
    ca = tmp_path / "ca.pem"
    ca.write_bytes(b"".join(map(Identity("CA").issue, days)))
    alerts = load(**EXTERNAL, etcd_ca=ca).alerts_at(NOW.timestamp())
    assert sum("etcd CA" in alert.text for alert in alerts) == count


def receive_certificates(tls, chain_file):
    """Begin a handshake in memory, until ``tls`` has seen the server's certificates."""
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    server_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server_context.load_cert_chain(chain_file)
    client = tls.wrap_bio(to_client, to_server, server_hostname="lic1")
    server = server_context.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server, client):
        with suppress(ssl.SSLError):
            side.do_handshake()


@pytest.mark.parametrize("etcd_days, other_days, count", [(3, 900, 1), (900, 3, 0)])
def test_monitor_warns_about_ca_that_members_present(load, tmp_path, etcd_days, other_days, count):
    root = Identity("root")
    issuer = Identity("intermediate", root)
    member = Identity("member", issuer)
    chain_file = tmp_path / "member.pem"
    chain_file.write_bytes(member.issue(900) + issuer.issue(900) + private_pem(member.key))
    ca = tmp_path / "ca.pem"
    ca.write_bytes(Identity("other").issue(other_days) + root.issue(etcd_days))
    tls = load(**EXTERNAL, etcd_ca=ca).etcd_tls
    monitor = EtcdCaMonitor(tls)
    period = NOW.timestamp(), timedelta(days=30).total_seconds()
    assert list(monitor.alerts(*period)) == []

    receive_certificates(tls, chain_file)
    assert len(list(monitor.alerts(*period))) == count
    tls.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_hostname="lic1")
    assert len(list(monitor.alerts(*period))) == count

    ca.write_bytes(root.issue(900))
    tls.current = load(**EXTERNAL, etcd_ca=ca).etcd_tls.current
    assert list(monitor.alerts(*period)) == []


def test_ca_file_in_openssl_trusted_format_is_accepted(list_ca_warnings):
    issuer = Identity("CA")
    content = issuer.issue(900).replace(b" CERTIFICATE", b" TRUSTED CERTIFICATE")
    assert list_ca_warnings(content, issuer) == []


def test_ca_with_version_that_only_openssl_reads_is_accepted(list_ca_warnings):
    issuer = Identity("CA")
    der = ssl.PEM_cert_to_DER_cert(issuer.issue(900).decode())
    version_field = bytes.fromhex("a0030201")
    content = der.replace(version_field + b"\x02", version_field + b"\x01", 1)
    assert list_ca_warnings(content, issuer) == []


def test_ca_with_issuer_name_that_only_openssl_reads_is_accepted(list_ca_warnings):
    issuer = Identity("intermediate", Identity("root"))
    der = ssl.PEM_cert_to_DER_cert(issuer.issue(900).decode())
    # Replace the UTF8String with a T61String that is not valid UTF-8.
    content = der.replace(b"\x0c\x04root", b"\x14\x04r\xf6ot", 1)
    assert list_ca_warnings(content, issuer) == []


def test_ca_digest_changes_with_ca_file_of_managed_etcd_only(load, tmp_path):
    ca, cert = write_certificates(tmp_path)
    digest = load(**MANAGED).etcd_ca_digest
    cert.unlink()
    write_certificates(tmp_path)
    assert load(**MANAGED).etcd_ca_digest == digest
    ca.write_bytes(ca.read_bytes() + Identity("CA").issue(900))
    assert load(**MANAGED).etcd_ca_digest != digest
    assert load(etcd=HTTPS_URL).etcd_ca_digest == ""


def test_managed_member_uses_separate_key_file_if_set(load, tmp_path):
    ca, cert = write_certificates(tmp_path)
    files = load(**MANAGED)
    assert configuration.find_member_tls_files(files.settings, files) == (ca, cert, cert)
    with pytest.raises(ConfigError, match="missing"):
        load(**MANAGED, etcd_key=tmp_path / "missing")


def test_member_summary_changes_with_etcd_port_and_heartbeat_interval(load, tmp_path):
    write_certificates(tmp_path)
    summary = load(**MANAGED).etcd_member
    assert load(**MANAGED, ttl=30).etcd_member == summary
    assert load(**MANAGED, etcd_port=2479).etcd_member != summary
    assert load(**MANAGED, interval=4).etcd_member != summary


@pytest.mark.parametrize(
    "hosts, settings, local_url",
    [
        (HOSTS, {"etcd": f"{HTTP_URL},http://127.0.0.2:1"}, "http://127.0.0.2:1"),
        (["127.0.0.1"] * 3, {}, ""),
        (["127.0.0.1"] * 3, MANAGED, "https://127.0.0.1:2381"),
    ],
)
def test_store_monitors_etcd_member_of_its_own_server(load, tmp_path, hosts, settings, local_url):
    write_certificates(tmp_path, hosts)
    files = load(hosts, **settings)
    store = open_store(files.settings, files)
    asyncio.run(store.close())
    assert store.local_member.url == store.etcd_health.local_url == local_url
    assert store.etcd_health.is_managed is (settings is MANAGED)


@pytest.mark.parametrize("etcd_keys", [(), ("aa" * 32,) * 3])
def test_health_monitor_knows_whether_etcd_uses_server_keys(load, etcd_keys):
    files = replace(load(), etcd_keys=etcd_keys)
    store = open_store(files.settings, files)
    asyncio.run(store.close())
    assert store.etcd_health.uses_server_keys is bool(etcd_keys)


@pytest.mark.parametrize("setting, prefix", [(None, None), ("/own", "/own/"), ("/own/", "/own/")])
def test_key_prefix_is_discovered_only_if_not_set(load, setting, prefix):
    files = load(etcd_prefix=setting)
    store = open_store(files.settings, files)
    asyncio.run(store.close())
    assert store.etcd.prefix == prefix
    assert (store.prefix_finder is None) is bool(setting)


def test_first_vendor_is_alphabetically_first_of_main_license(load, tmp_path):
    load(vendors=["ccc", "bbb"])
    main = (tmp_path / "license.dat").rename(tmp_path / "main.lic")
    files = load(vendors=["aaa"], more_licenses=(main,))
    assert configuration.list_vendors(files) == ["bbb", "aaa", "ccc"]


@pytest.mark.parametrize("directory", [".", "add-on"])
def test_certificates_are_found_next_to_any_license_file(load, tmp_path, directory):
    load(vendors=["other"])
    (tmp_path / "add-on").mkdir()
    add_on = (tmp_path / "license.dat").rename(tmp_path / "add-on" / "add-on.lic")
    (tmp_path / directory / CA_FILE).touch()
    files = load(more_licenses=(add_on,))
    assert configuration.find_certificate_dir(files.license) == tmp_path / directory


@pytest.mark.parametrize("flag", ["etcd_ca", "etcd_cert", "etcd_key"])
def test_any_certificate_setting_disables_keys_in_license(load, tmp_path, flag):
    settings = load().settings
    text = settings.license.read_text()
    for index in range(3):
        text = text.replace(
            f" {27000 + index}", f" {27000 + index} KEY={PublisherKey.generate().public}"
        )
    settings.license.write_text(text)
    with pytest.raises(ConfigError, match="which is missing"):
        configuration.read_triad_files(replace(settings, **MANAGED, **{flag: tmp_path / "missing"}))
