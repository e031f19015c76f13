"""A customer site whose settings, servers and network change. Its methods are history steps.

The files, licenses and certificates are real. A backend, `SimulatedServerBackend` or
`SubprocessServerBackend`, runs the servers and the network. Initially, server 1 has the address
127.0.0.12 and the name lic1-0.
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
from palclient.issuing import Feature, Order, PublisherKey, Server, format_license
from palclient.licenses.computer import computer_id
from palclient.licenses.file.text_signing import sign_license

SERVERS = (0, 1, 2)
# INI files by descending priority. "referring" is the user's file with LICENSE_SITE_SETTINGS.
INI_RANKS = ("app", "user", "referring", "site")
DOMAIN = "site.invalid"
LONG_AGO = date(2020, 1, 1)
# F is the application and M an add-on. B is only borrowed, so that no lease uses its seats.
LICENSES = {
    "all": {"F": {}, "M": {}, "B": {}},
    "no add-on": {"F": {}, "B": {}},
    "only add-on": {"M": {}},
    "one seat": {"F": {"seats": 1}, "M": {"seats": 1}, "B": {}},
    "add-on expired": {"F": {}, "M": {"expires": LONG_AGO}, "B": {}},
    "expired": {name: {"expires": LONG_AGO} for name in "FMB"},
}
# Each unrelated service's response to any request. The "silent" service never responds.
SERVICE_RESPONSES = {
    "web": (200, "text/html", b"<html>Welcome</html>"),
    "missing": (404, "text/html", b"<html>Not found</html>"),
    "json": (200, "application/json", b'{"node": "n", "cluster": "c", "term": "none"}'),
    "gateway": (503, "text/html", b"<html>No server is available</html>"),
}
UNRELATED_SERVICES = (*SERVICE_RESPONSES, "silent")
PROXIES = ("127.0.0.31", "127.0.0.32")
ADDRESSES = {
    **{server: f"127.0.0.{11 + server}" for server in SERVERS},
    "foreign": "127.0.0.19",
    **{service: f"127.0.0.{21 + index}" for index, service in enumerate(UNRELATED_SERVICES)},
}


def format_response(status, content_type, body, headers=()):
    """Return the bytes of an HTTP response that keeps the connection open."""
    lines = [f"HTTP/1.1 {status} -", f"Content-Length: {len(body)}", *headers]
    lines += [f"Content-Type: {content_type}"] * bool(content_type)
    return "\r\n".join([*lines, "", ""]).encode() + body


def _issue_license(publisher, **fields):
    """Return a signed license. Unlike ``issue_license``, this accepts a past expiry date."""
    return sign_license(format_license(Order(issued=None), **fields), publisher._pair)


@cache
def get_authority(name):
    """Return a test CA, and a certificate from it for all of the site's host names."""
    authority = trustme.CA(organization_name=name)
    return authority, authority.issue_cert(f"*.{DOMAIN}", "127.0.0.1")


@cache
def get_server_context(name):
    """Return a server TLS context with a certificate from the named CA."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    get_authority(name)[1].configure_cert(context)
    return context


@dataclass(eq=False)
class ServerMachine:
    """A license server's settings. ``authority`` names its CA, or is None without TLS."""

    directory: Path
    address: str
    name: str
    vendor: str
    license_name: str = "all"
    authority: str | None = None
    access_key: str | None = None
    is_running: bool = False


class ReconfigurableDeployment:
    """A site's servers, DNS and client settings. Initially no server runs, and no INI file exists.

    Attributes:
        dns: The address of each host name.
        listeners: What listens at each address: a `ServerMachine`, the name of an unrelated
            service, or "proxy".
        key_hosts: Every pair of access key and host that the settings have ever contained.
        tls_writes: How often an INI file was written for a server with TLS.
    """

    def __init__(self, backend, directory, patch):
        """Create a customer site with stopped servers, private DNS and no INI files yet.

        The "foreign" server belongs to another publisher.
        """
        self.backend = backend
        self.directory = directory
        self.publisher = PublisherKey.generate()
        self.machines = {
            key: ServerMachine(
                directory / f"server-{key}",
                ADDRESSES[key],
                f"lic{key}-0.{DOMAIN}",
                f"v{uuid.uuid4().hex[:9]}",
            )
            for key in (*SERVERS, "foreign")
        }

        # The network.
        self.dns = {machine.name: machine.address for machine in self.machines.values()}
        self.dns |= {f"proxy{index}.{DOMAIN}": address for index, address in enumerate(PROXIES)}
        self.listeners = {}
        self.key_hosts = set()
        self.proxy = None
        self.authority = "a"
        self.network_fault = ""
        self.network_fault_until = 0.0
        self.tls_writes = 0
        self.was_rolled_back = False

        # The clients' files. "named" is the INI file that clients pass as ``ini=``.
        self.paths = {
            "named": directory / "named" / "client.ini",
            "app": directory / "app" / "palclient.ini",
            "user": directory / "user" / "palclient" / "palclient.ini",
            "site": directory / "site" / "palclient" / "palclient.ini",
        }
        self.ca_file = directory / "ca.pem"
        self.license_file = directory / "local.lic"
        self.trial_file = directory / "trial.lic"
        # For each valid INI file: its server, and whether it refers to the site file.
        self._ini_targets = {}
        self._counter = count(1)
        self._dead_names = []

        self._patch_directories_and_dns(patch)
        backend.attach(self)
        self.trust_ca("a")
        self._write_local_license(self.trial_file, None, trial_days=30)

    def _patch_directories_and_dns(self, patch):
        """Make the client search this site's directories, and resolve only its host names."""
        locations = (("user", "user"), ("site", "site"))
        app_dir = str(self.directory / "app")
        patch("palclient.config.environment.find_application_directory", lambda: app_dir)
        config_dirs = [
            (f"config directory of the {owner}", str(self.paths[location].parent))
            for owner, location in locations
        ]
        patch("palclient.config.environment.list_config_directories", lambda _: tuple(config_dirs))
        original_getaddrinfo = socket.getaddrinfo

        def resolve(host, port, family=0, type=0, proto=0, flags=0):  # noqa: A002, PLR0917
            name = os.fsdecode(host)
            # An IP address must be local, and resolves normally. A host name raises ValueError.
            with suppress(ValueError):
                assert ipaddress.ip_address(name).is_loopback
                return original_getaddrinfo(host, port, family, type, proto, flags)
            if name not in self.dns or family == socket.AF_INET6 or flags & socket.AI_NUMERICHOST:
                raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
            return [(socket.AF_INET, type, proto, "", (self.dns[name], port))]

        patch(socket, "getaddrinfo", resolve)

    def current_network_fault(self):
        """Return the application's current network fault, or an empty string."""
        return self.network_fault if self.backend.now < self.network_fault_until else ""

    # --- Client files ---

    def redirect(self, rank, server):
        """Start a server, and point the clients to it in two INI files.

        One is the file that clients pass as ``ini=``. ``rank`` selects the other: "app", "user",
        "site", "top" (the one in effect), or "referring" (the user's, inheriting site settings).
        """
        if not self.machines[server].is_running:
            self.start(server)
        location = self._resolve_rank(rank)
        self._ini_targets["named"] = (server, False)
        self._ini_targets[location] = (server, rank == "referring")
        self._write_ini_files("named", location)

    def break_ini(self, rank, damage):
        """Delete an INI file, remove its SERVERNAME, or make that invalid."""
        location = self._resolve_rank(rank)
        self._ini_targets.pop(location, None)
        texts = {
            "deleted": None,
            "empty": "[License]\n",
            "invalid": "[License]\nSERVERNAME=a;b;c\n",
        }
        self._write(self.paths[location], texts[damage])
        self._record_key_hosts()

    def add_unreachable_triad_members(self):
        """From now on, list a triad in the INI files, of which only the first server exists."""
        self._dead_names = [f"dead{number}.{DOMAIN}" for number in (1, 2)]
        self.dns |= dict.fromkeys(self._dead_names, "127.0.0.41")
        self._update_ini_files()

    def trust_ca(self, authority):
        """Write a CA's certificate to the clients' CA file, or delete the file for None."""
        self._write(
            self.ca_file, authority and get_authority(authority)[0].cert_pem.bytes().decode()
        )

    def install_local_license(self, state):
        """Install a "valid" or "expired" node-locked license, or delete it for None."""
        if state is None:
            self._write(self.license_file, None)
        else:
            expires = LONG_AGO if state == "expired" else None
            self._write_local_license(self.license_file, computer_id(), expires=expires)

    def _write_local_license(self, path, hostid, **terms):
        features = [Feature("F", **terms)]
        text = _issue_license(self.publisher, vendor="acme", features=features, hostid=hostid)
        self._write(path, text)

    def _resolve_rank(self, rank):
        """Return the key in ``paths`` for an INI rank. "top" is the first valid file."""
        if rank == "top":
            return next(
                (location for location in ("app", "user") if location in self._ini_targets), "site"
            )
        return "user" if rank == "referring" else rank

    def _write_ini_files(self, *locations):
        """Rewrite these INI files, or all valid ones, with the settings of the server in each."""
        for location in locations or tuple(self._ini_targets):
            server, uses_site_settings = self._ini_targets[location]
            machine = self.machines[server]
            names = [machine.name, *self._dead_names]
            servername = ",".join(f"{self.backend.port}@{name}" for name in names)
            lines = ["[License]", f"SERVERNAME={servername}"]
            # Such a file inherits the CA file, access key and proxy from the site's file.
            if uses_site_settings:
                lines.append("LICENSE_SITE_SETTINGS=yes")
            if machine.authority and not uses_site_settings:
                lines.append(f"CAFILE={self.ca_file}")
            if machine.access_key and not uses_site_settings:
                lines.append(f"LICENSE_ACCESS_KEY={machine.access_key}")
            if self.proxy is not None and not uses_site_settings:
                lines.append(f"PROXY=http://proxy{self.proxy}.{DOMAIN}:{self.backend.port}")
            self.tls_writes += bool(machine.authority)
            self._write(self.paths[location], "\n".join([*lines, ""]))
            self._record_key_hosts()

    def _record_key_hosts(self):
        """Record the hosts to which the current settings allow an access key to be sent."""
        for ini in (None, self.paths["named"]):
            with suppress(ConfigError):
                config = find_servername(ini=ini)
                if config.access_key:
                    key = config.access_key.header[1]
                    endpoints = config.servername.endpoints
                    self.key_hosts |= {(key, endpoint.host) for endpoint in endpoints}

    def _write(self, path, text):
        """Replace a file atomically, or delete it for None, with a timestamp from the backend."""
        # Keep timestamps distinct even if the clock has not moved.
        mtime = self.backend.wall_s + next(self._counter) / 1e5
        path.parent.mkdir(parents=True, exist_ok=True)
        if text is None:
            path.unlink(missing_ok=True)
        else:
            temp_path = path.with_suffix(".new")
            temp_path.write_text(text)
            os.utime(temp_path, (mtime, mtime))
            temp_path.replace(path)
        os.utime(path.parent, (mtime, mtime))

    # --- Servers ---

    def start(self, server):
        """Write a server's license and keys, and (re)start it, taking over its address."""
        machine = self.machines[server]
        self.stop(server)
        directory = machine.directory
        key_file = machine.directory / "server.pem"
        if not key_file.exists():
            directory.mkdir(parents=True, exist_ok=True)
            PublisherKey.generate().save(key_file)
        key = PublisherKey.load(key_file).public
        servers = [Server(name="127.0.0.1", hostid="ANY", port=27000, key=key)]
        features = [
            Feature(name, **{"seats": 50, "borrow_hours": 9} | terms)
            for name, terms in LICENSES[machine.license_name].items()
        ]
        # The "foreign" server belongs to another publisher.
        publisher = PublisherKey.generate() if server == "foreign" else self.publisher
        (directory / "license.dat").write_text(
            _issue_license(publisher, vendor=machine.vendor, servers=servers, features=features)
        )
        (directory / "keys").write_text(f"{machine.access_key}\n")
        self.backend.start(machine)
        machine.is_running = True
        self._set_listener(machine.address, machine)

    def stop(self, server):
        """Stop a server, or the unrelated service at its address."""
        machine = self.machines[server]
        self._set_listener(machine.address, None)
        if machine.is_running:
            machine.is_running = False
            self.backend.stop(machine)

    def lose_state(self, server):
        """Restart a server with an empty disk, which makes it another cluster."""
        self.stop(server)
        shutil.rmtree(self.machines[server].directory / "state", ignore_errors=True)
        self.start(server)

    def snapshot(self, server):
        """Save a server's state directory for `roll_back`, and restart the server."""
        self._copy_state(server, "state", "snapshot")

    def restore_backup(self, server):
        """Restart a server as if from a backup of its database, which skips many terms."""
        self.stop(server)
        (self.machines[server].directory / "state" / "seats.mark").unlink(missing_ok=True)
        self.start(server)

    def roll_back(self, server):
        """Roll a server back to its snapshot: the same cluster, usually in a lower term."""
        self._copy_state(server, "snapshot", "state")
        self.was_rolled_back = True

    def _copy_state(self, server, source, target):
        """Stop a server, copy its ``source`` subdirectory over ``target``, and start it again."""
        directory = self.machines[server].directory
        self.stop(server)
        if (directory / source).exists():
            shutil.rmtree(directory / target, ignore_errors=True)
            sockets = [path.name for path in (directory / source).rglob("*") if path.is_socket()]
            shutil.copytree(directory / source, directory / target, ignore=lambda *_: sockets)
        self.start(server)

    def set_license(self, server, license_name):
        """Give a server one of `LICENSES`."""
        self._reconfigure(server, license_name=license_name)

    def set_certificate(self, server, authority, update_clients):
        """Give a server a certificate from this CA, or disable its TLS for None."""
        self._reconfigure(server, authority=authority)
        self.authority = authority or self.authority
        if update_clients:
            self.trust_ca(self.authority)
            self._update_ini_files()

    def require_access_key(self, server, number, update_clients):
        """Make a server require the access key with this number, or no key for None."""
        self._reconfigure(server, access_key=number and f"key-{server}-{number:026}")
        if update_clients:
            self._update_ini_files()

    def _reconfigure(self, server, **settings):
        """Change a server's settings, and restart it if it is running."""
        machine = self.machines[server]
        vars(machine).update(settings)
        if machine.is_running:
            self.start(server)

    def _update_ini_files(self):
        """Rewrite the INI files. Unchanged ones keep their timestamps, to avoid a reload."""
        originals = {
            path: (path.read_text(), path.stat()) for path in map(self.paths.get, self._ini_targets)
        }
        self._write_ini_files()
        for path, (text, stat) in originals.items():
            if path.read_text() == text:
                os.utime(path, ns=(stat.st_atime_ns, stat.st_mtime_ns))

    # --- Network ---

    def point_dns(self, server, target):
        """Resolve a server's name to a server, an unrelated service, "foreign" or "nowhere".

        "foreign" is another publisher's license server.
        """
        name = self.machines[server].name
        if target == "foreign" and not self.machines[target].is_running:
            self.start(target)
        if target in UNRELATED_SERVICES and ADDRESSES[target] not in self.listeners:
            self._set_listener(ADDRESSES[target], target)
        if target == "nowhere":
            self.dns.pop(name, None)
        else:
            self.dns[name] = (
                ADDRESSES[target] if target in UNRELATED_SERVICES else self.machines[target].address
            )

    def relocate(self, server, renames):
        """Move a server and its state to a new address, optionally under a new host name."""
        machine = self.machines[server]
        self.stop(server)
        number = next(self._counter)
        machine.address = f"127.0.{1 + number % 250}.{11 + server}"
        self.start(server)
        if renames:
            self.dns.pop(machine.name, None)
            machine.name = f"lic{server}-{number}.{DOMAIN}"
            self._update_ini_files()
        self.point_dns(server, server)

    def replace_with_service(self, server, service):
        """Stop a server, and start an unrelated service at its address."""
        self.stop(server)
        self._set_listener(self.machines[server].address, service)

    def set_proxy(self, proxy, update_clients):
        """Run only the proxy with this index, or no proxy for None."""
        self.proxy = proxy
        for index, address in enumerate(PROXIES):
            if (index == proxy) != (address in self.listeners):
                self._set_listener(address, "proxy" if index == proxy else None)
        if update_clients:
            self._update_ini_files()

    def _set_listener(self, address, listener):
        """Replace whatever listens at an address. None leaves the port closed."""
        if self.listeners.pop(address, None) is not None:
            self.backend.stop_listening(address)
        if listener is not None:
            self.listeners[address] = listener
            self.backend.listen(address)

    def set_network_fault(self, network_fault, seconds):
        """Start a temporary fault of the application's network: "offline" or "drop-responses"."""
        self.network_fault = network_fault
        self.network_fault_until = self.backend.now + self.backend.scale_duration(seconds)

    def wait(self, seconds):
        """Let time pass while the application runs."""
        self.backend.advance(self.backend.scale_duration(seconds))

    def sleep(self, seconds):
        """Suspend the application's computer."""
        self.backend.suspend_clients(seconds)

    def repair(self, server):
        """Repair only what a new process needs to reach a server: DNS, CA file and INI files."""
        machine = self.machines[server]
        if not machine.is_running:
            self.start(server)
        self.point_dns(server, server)
        if machine.authority:
            self.trust_ca(machine.authority)

        # Find the first valid INI file in the search order, deleting broken ones that hide it.
        for location in ("app", "user", "site"):
            if location in self._ini_targets:
                break
            if self.paths[location].exists():
                self.break_ini(location, "deleted")
        self._update_ini_files()

        # That file and the ``ini=`` file must name this server, without inheriting site settings.
        if self._ini_targets.get(location) != (server, False) or self._ini_targets.get("named") != (
            server,
            False,
        ):
            self.redirect(location, server)
