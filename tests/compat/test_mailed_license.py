"""Released clients check the text of a license that today's server has repaired."""

import textwrap

import pytest

from palclient.licenses.file.signing import new_key, write_key
from palclient.licenses.file.text_signing import sign_license
from tests.support.processes.servers import ServerProcess
from tests.support.releases import RELEASES, release_source

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_released_clients_accept_the_repaired_text(tmp_path):
    publisher, own = new_key(), new_key()
    write_key(str(tmp_path / "own.pem"), own)
    with ServerProcess(tmp_path) as server:
        head = (
            f"SERVER {server.host} ANY {server.port} KEY={own.public.hex()}\nVENDOR {server.vendor}"
        )
        for name, kind, codec in (
            ("license.dat", "FEATURE", "cp1252"),
            ("b.lic", "INCREMENT", "utf-16"),
        ):
            line = f'{kind} F {server.vendor} 1.0 permanent 2 NOTICE="Fine \u0153uvre Ltd"'
            lines = (
                sign_license(f"{head}\n{line}", publisher).replace("    ", "\xa0" * 4).split("\n")
            )
            wrapped = "\r\n".join(textwrap.fill(each, 60) for each in lines)
            (tmp_path / name).write_bytes(f"Here\u2019s your order:\n\n{wrapped}".encode(codec))
        server.start("--license", tmp_path, "--server-key", tmp_path / "own.pem")
        for commit in RELEASES[1:]:
            asked = server.servername, publisher.public.hex(), 4
            assert release_source(commit).run("signed_seats", *asked) == "4"
