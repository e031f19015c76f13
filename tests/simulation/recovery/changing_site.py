"""A site, and what its administrator and its network do to it. Each public method is a step.

The files, licenses and certificates are real. A *world* runs the servers and carries the bytes:
`VirtualWorld` or `RealWorld`. At first, server 1 has the address 127.0.0.12 and the name lic1-0.
"""

import ipaddress
import os
import shutil
import socket
import ssl
import uuid
from contextlib import suppress
from dataclasses import dataclass
from datetime import date
from functools import cache
from itertools import count
from pathlib import Path

import trustme

from palclient import ConfigError, find_servername
from palclient.issuing import Feature, PublisherKey, Server, format_license
from palclient.licenses.computer import computer_id
from palclient.licenses.file.text_signing import sign_license

SERVERS = (0, 1, 2)
# From the highest to the lowest. "referring" is the user's file with LICENSE_SITE_SETTINGS.
RANKS = ("app", "user", "referring", "site")
DOMAIN = "site.invalid"
LONG_AGO = date(2020, 1, 1)
# F is the program and M a module. B is only borrowed, so that its loans meet no lease.
LICENSES = {
    "all": {"F": {}, "M": {}, "B": {}},
    "no module": {"F": {}, "B": {}},
    "only module": {"M": {}},
    "one seat": {"F": {"seats": 1}, "M": {"seats": 1}, "B": {}},
    "module ended": {"F": {}, "M": {"expires": LONG_AGO}, "B": {}},
    "ended": {name: {"expires": LONG_AGO} for name in "FMB"},
}
# What each stranger answers to any request, keeping the connection. "silent" answers nothing.
PAGES = {
    "web": (200, "text/html", b"<html>Welcome</html>"),
    "missing": (404, "text/html", b"<html>Not found</html>"),
    "json": (200, "application/json", b'{"node": "n", "cluster": "c", "term": "none"}'),
    "gateway": (503, "text/html", b"<html>No server is available</html>"),
}
STRANGERS = (*PAGES, "silent")
PROXIES = ("127.0.0.31", "127.0.0.32")
ADDRESSES = {
    **{server: f"127.0.0.{11 + server}" for server in SERVERS},
    "foreign": "127.0.0.19",
    **{stranger: f"127.0.0.{21 + index}" for index, stranger in enumerate(STRANGERS)},
}


def format_response(status, content_type, body, headers=()):
    """Return the bytes of an answer that keeps the connection open."""
    lines = [f"HTTP/1.1 {status} -", f"Content-Length: {len(body)}", *headers]
    lines += [f"Content-Type: {content_type}"] * bool(content_type)
    return "\r\n".join([*lines, "", ""]).encode() + body


def _issue(publisher, **order):
    """Return a signed license. ``issue_license`` would refuse one that has ended."""
    return sign_license(format_license(None, **order), publisher._pair)


@cache
def get_authority(name):
    """Return an authority, and its certificate for all names of the site."""
    authority = trustme.CA(organization_name=name)
    return authority, authority.issue_cert(f"*.{DOMAIN}", "127.0.0.1")


@cache
def get_server_context(name):
    """Return the context of a server that has the certificate of an authority."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    get_authority(name)[1].configure_cert(context)
    return context


@dataclass(eq=False)
class Machine:
    """A license server. ``authority`` has signed its certificate; None: it has no TLS."""

    folder: Path
    address: str
    name: str
    vendor: str
    sold: str = "all"
    authority: str | None = None
    access_key: str | None = None
    is_on: bool = False


class ChangingSite:
    """At first no server runs, and no INI file exists.

    Attributes:
        names: The address of each name in DNS.
        occupants: What listens at each address: a `Machine`, a stranger's name, or "proxy".
        key_hosts: Each pair of an access key and a host that settings have had together.
        tls_writes: How often a file was written that asks for TLS.
    """

    def __init__(self, world, folder, patch):
        self.world, self.folder, self.publisher = world, folder, PublisherKey.generate()
        self.machines = {
            key: Machine(
                folder / f"server-{key}",
                ADDRESSES[key],
                f"lic{key}-0.{DOMAIN}",
                f"v{uuid.uuid4().hex[:9]}",
            )
            for key in (*SERVERS, "foreign")
        }
        self.names = {each.name: each.address for each in self.machines.values()}
        self.names |= {f"proxy{index}.{DOMAIN}": each for index, each in enumerate(PROXIES)}
        self.occupants, self.key_hosts = {}, set()
        self.proxy, self.authority = None, "a"
        self.trouble, self.trouble_until = "", 0.0
        self.tls_writes = 0
        self.was_rolled_back = False
        self.paths = {
            "named": folder / "named" / "client.ini",
            "app": folder / "app" / "palclient.ini",
            "user": folder / "user" / "palclient" / "palclient.ini",
            "site": folder / "site" / "palclient" / "palclient.ini",
        }
        self.ca_file, self.license_file = folder / "ca.pem", folder / "local.lic"
        self.trial_file = folder / "trial.lic"
        # For each intact file: its server, and whether it refers to the site's file.
        self._files, self._numbers = {}, count(1)
        self._dead_names = []
        self._replace_system(patch)
        world.attach(self)
        self.trust("a")
        self._write_local(self.trial_file, None, trial_days=30)

    def _replace_system(self, patch):
        places = (("user", "user"), ("site", "site"))
        app = str(self.folder / "app")
        patch("palclient.environment.find_application_directory", lambda: app)
        folders = [
            (f"config directory of the {of}", str(self.paths[at].parent)) for of, at in places
        ]
        patch("palclient.environment.list_config_directories", lambda _: tuple(folders))
        look_up = socket.getaddrinfo

        def resolve(host, port, family=0, type=0, proto=0, flags=0):  # noqa: A002, PLR0917
            name = os.fsdecode(host)
            with suppress(ValueError):
                assert ipaddress.ip_address(name).is_loopback
                return look_up(host, port, family, type, proto, flags)
            if name not in self.names or family == socket.AF_INET6 or flags & socket.AI_NUMERICHOST:
                raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
            return [(socket.AF_INET, type, proto, "", (self.names[name], port))]

        patch(socket, "getaddrinfo", resolve)

    def get_trouble(self):
        """Return what is wrong with the program's network now; empty if nothing is."""
        return self.trouble if self.world.now < self.trouble_until else ""

    # --- files ---

    def redirect(self, rank, server):
        """Start a server, and name it in a file and in the file of ``ini=``.

        The rank "top" is that of the file in force.
        """
        if not self.machines[server].is_on:
            self.start(server)
        place = self._find_place(rank)
        self._files["named"] = (server, False)
        self._files[place] = (server, rank == "referring")
        self._publish("named", place)

    def spoil(self, rank, how):
        """Remove a file, or its SERVERNAME, or make that invalid."""
        place = self._find_place(rank)
        self._files.pop(place, None)
        texts = {"gone": None, "empty": "[License]\n", "invalid": "[License]\nSERVERNAME=a;b;c\n"}
        self._write(self.paths[place], texts[how])
        self._note_keys()

    def add_dead_names(self):
        """Let the files name a triad from now on, of which only the first server exists."""
        self._dead_names = [f"dead{number}.{DOMAIN}" for number in (1, 2)]
        self.names |= dict.fromkeys(self._dead_names, "127.0.0.41")
        self._publish_changed()

    def trust(self, authority):
        """Overwrite the CA file with the certificate of an authority; None removes the file."""
        self._write(
            self.ca_file, authority and get_authority(authority)[0].cert_pem.bytes().decode()
        )

    def install(self, state):
        """Give the computer a "valid" or an "ended" local license; None removes it."""
        if state is None:
            self._write(self.license_file, None)
        else:
            expires = LONG_AGO if state == "ended" else None
            self._write_local(self.license_file, computer_id(), expires=expires)

    def _write_local(self, path, hostid, **terms):
        features = [Feature("F", **terms)]
        text = _issue(self.publisher, vendor="acme", features=features, hostid=hostid)
        self._write(path, text)

    def _find_place(self, rank):
        if rank == "top":
            return next((each for each in ("app", "user") if each in self._files), "site")
        return "user" if rank == "referring" else rank

    def _publish(self, *places):
        """Write into these files, or all, what their servers need now."""
        for place in places or tuple(self._files):
            server, refers = self._files[place]
            machine = self.machines[server]
            names = [machine.name, *self._dead_names]
            value = ",".join(f"{self.world.port}@{name}" for name in names)
            lines = ["[License]", f"SERVERNAME={value}"]
            lines += ["LICENSE_SITE_SETTINGS=yes"] * refers
            if machine.authority and not refers:
                lines.append(f"CAFILE={self.ca_file}")
            if machine.access_key and not refers:
                lines.append(f"LICENSE_ACCESS_KEY={machine.access_key}")
            if self.proxy is not None and not refers:
                lines.append(f"PROXY=http://proxy{self.proxy}.{DOMAIN}:{self.world.port}")
            self.tls_writes += bool(machine.authority)
            self._write(self.paths[place], "\n".join([*lines, ""]))
            self._note_keys()

    def _note_keys(self):
        for ini in (None, self.paths["named"]):
            with suppress(ConfigError):
                config = find_servername(ini=ini)
                if config.access_key:
                    key, endpoints = config.access_key.header[1], config.servername.endpoints
                    self.key_hosts |= {(key, each.host) for each in endpoints}

    def _write(self, path, text):
        # No clock need move between two writes.
        written_s = self.world.wall_s + next(self._numbers) / 1e5
        path.parent.mkdir(parents=True, exist_ok=True)
        if text is None:
            path.unlink(missing_ok=True)
        else:
            (new := path.with_suffix(".new")).write_text(text)
            os.utime(new, (written_s, written_s))
            new.replace(path)
        os.utime(path.parent, (written_s, written_s))

    # --- servers ---

    def start(self, server):
        """Start or restart a server, in place of any stranger at its address."""
        machine = self.machines[server]
        self.stop(server)
        folder, key_file = machine.folder, machine.folder / "server.pem"
        if not key_file.exists():
            folder.mkdir(parents=True, exist_ok=True)
            PublisherKey.generate().save(key_file)
        key = PublisherKey.load(key_file).public
        servers = [Server(name="127.0.0.1", hostid="ANY", port=27000, key=key)]
        features = [
            Feature(name, **{"seats": 50, "borrow_hours": 9} | terms)
            for name, terms in LICENSES[machine.sold].items()
        ]
        publisher = PublisherKey.generate() if server == "foreign" else self.publisher
        (folder / "license.dat").write_text(
            _issue(publisher, vendor=machine.vendor, servers=servers, features=features)
        )
        (folder / "keys").write_text(f"{machine.access_key}\n")
        self.world.start(machine)
        machine.is_on = True
        self._occupy(machine.address, machine)

    def stop(self, server):
        """Stop a server, or the stranger at its address."""
        machine = self.machines[server]
        self._occupy(machine.address, None)
        if machine.is_on:
            machine.is_on = False
            self.world.stop(machine)

    def lose_state(self, server):
        """Restart a server with an empty disk, which makes it another cluster."""
        self.stop(server)
        shutil.rmtree(self.machines[server].folder / "state", ignore_errors=True)
        self.start(server)

    def snapshot(self, server):
        """Save a server's state folder for `revert`, and restart the server."""
        self._copy_state(server, "state", "snapshot")

    def restore_backup(self, server):
        """Restart a server as if from a backup of its database, which skips many terms."""
        self.stop(server)
        (self.machines[server].folder / "state" / "seats.mark").unlink(missing_ok=True)
        self.start(server)

    def revert(self, server):
        """Roll a server back to its snapshot: the same cluster, usually in a lower term."""
        self._copy_state(server, "snapshot", "state")
        self.was_rolled_back = True

    def _copy_state(self, server, source, target):
        folder = self.machines[server].folder
        self.stop(server)
        if (folder / source).exists():
            shutil.rmtree(folder / target, ignore_errors=True)
            sockets = [each.name for each in (folder / source).rglob("*") if each.is_socket()]
            shutil.copytree(folder / source, folder / target, ignore=lambda *_: sockets)
        self.start(server)

    def sell(self, server, sold):
        """Give a server one of `LICENSES`."""
        self._change(server, sold=sold)

    def certify(self, server, authority, tells):
        """Give a server a certificate, or None. ``tells``: the clients' files get the change."""
        self._change(server, authority=authority)
        self.authority = authority or self.authority
        if tells:
            self.trust(self.authority)
            self._publish_changed()

    def demand_key(self, server, number, tells):
        """Let a server demand an access key, or None. ``tells``: as in `certify`."""
        self._change(server, access_key=number and f"key-{server}-{number:026}")
        if tells:
            self._publish_changed()

    def _change(self, server, **settings):
        machine = self.machines[server]
        vars(machine).update(settings)
        if machine.is_on:
            self.start(server)

    def _publish_changed(self):
        """Write the files whose text changes. The others keep their times, which hides more."""
        before = {
            path: (path.read_text(), path.stat()) for path in map(self.paths.get, self._files)
        }
        self._publish()
        for path, (text, stat) in before.items():
            if path.read_text() == text:
                os.utime(path, ns=(stat.st_atime_ns, stat.st_mtime_ns))

    # --- the network ---

    def point(self, server, target):
        """Let the name of a server lead to a server, a stranger, "foreign" or "nowhere"."""
        name = self.machines[server].name
        if target == "foreign" and not self.machines[target].is_on:
            self.start(target)
        if target in STRANGERS and ADDRESSES[target] not in self.occupants:
            self._occupy(ADDRESSES[target], target)
        if target == "nowhere":
            self.names.pop(name, None)
        else:
            self.names[name] = (
                ADDRESSES[target] if target in STRANGERS else self.machines[target].address
            )

    def relocate(self, server, renames):
        """Move a server with its state to another address. Its name moves, or it gets a new one."""
        machine = self.machines[server]
        self.stop(server)
        number = next(self._numbers)
        machine.address = f"127.0.{1 + number % 250}.{11 + server}"
        self.start(server)
        if renames:
            self.names.pop(machine.name, None)
            machine.name = f"lic{server}-{number}.{DOMAIN}"
            self._publish_changed()
        self.point(server, server)

    def occupy(self, server, stranger):
        """Stop a server, and put a stranger at its address."""
        self.stop(server)
        self._occupy(self.machines[server].address, stranger)

    def route(self, proxy, tells):
        """Run this proxy, or None, and stop the other. ``tells``: as in `certify`."""
        self.proxy = proxy
        for index, address in enumerate(PROXIES):
            if (index == proxy) != (address in self.occupants):
                self._occupy(address, "proxy" if index == proxy else None)
        if tells:
            self._publish_changed()

    def _occupy(self, address, occupant):
        if self.occupants.pop(address, None) is not None:
            self.world.shut(address)
        if occupant is not None:
            self.occupants[address] = occupant
            self.world.listen(address)

    def disturb(self, trouble, seconds):
        """For a time, let the program's network be "away", or "deaf" to all answers."""
        self.trouble, self.trouble_until = trouble, self.world.now + self.world.scale(seconds)

    def wait(self, seconds):
        """Let the program run."""
        self.world.advance(self.world.scale(seconds))

    def sleep(self, seconds):
        """Let the program's computer sleep."""
        self.world.suspend_clients(seconds)

    def mend(self, server):
        """Put right all that a new process needs to reach a server, and nothing else."""
        machine = self.machines[server]
        if not machine.is_on:
            self.start(server)
        self.point(server, server)
        if machine.authority:
            self.trust(machine.authority)
        for place in ("app", "user", "site"):
            if place in self._files:
                break
            if self.paths[place].exists():
                self.spoil(place, "gone")
        self._publish_changed()
        if self._files.get(place) != (server, False) or self._files.get("named") != (server, False):
            self.redirect(place, server)
