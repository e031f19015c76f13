"""Run the ``openssl`` command of "Renew the CA" with a company's two-tier CA."""

import os
import re
import shutil
import subprocess

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, pkcs7

from tests.support.systems import needs_linux
from tools.markdown import ROOT

pytestmark = [
    needs_linux("OpenSSL's own command, whereas macOS has LibreSSL's"),
    pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl"),
]


@pytest.mark.parametrize(
    "form, is_accepted", [("root", True), ("issuer", True), ("p7b", False), ("der", False)]
)
def test_command_accepts_only_file_that_has_new_ca(tmp_path, form, is_accepted):
    root = trustme.CA()
    issuer = root.create_child_ca()
    issuer.issue_cert("lic1").private_key_and_cert_chain_pem.write_to_path(tmp_path / "tls.pem")
    new_ca = (issuer if form == "issuer" else root).cert_pem.bytes()
    if form == "p7b":
        new_ca = pkcs7.serialize_certificates(x509.load_pem_x509_certificates(new_ca), Encoding.PEM)
    if form == "der":
        new_ca = x509.load_pem_x509_certificate(new_ca).public_bytes(Encoding.DER)
    (tmp_path / "both.pem").write_bytes(trustme.CA().cert_pem.bytes() + new_ca)
    # The administrator's computer often trusts the company's root already.
    system_store = tmp_path / "system"
    system_store.mkdir()
    root.cert_pem.write_to_path(system_store / "root.pem")
    subprocess.run([shutil.which("openssl"), "rehash", system_store], check=True, timeout=60)

    guide = (ROOT / "docs/howto/server-maintenance.md").read_text(encoding="utf-8")
    [command] = re.findall(r"`(openssl verify .*?)`", guide)
    result = subprocess.run(
        command.split(),
        cwd=tmp_path,
        env=os.environ | {"SSL_CERT_DIR": str(system_store)},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (result.returncode == 0) == is_accepted, result.stderr
