"""The checks of ``palclient doctor``: their codes, and each thing that they can find.

The codes and the names of the reasons are stable, for programs. The reference page is written from
this table.
"""

from __future__ import annotations

from enum import Enum

from palclient.core.identity import Mismatch
from palclient.values import Value


class Verdict(Enum):
    """The result of a check."""

    OK = "ok"
    WARNING = "warning"  #: works, but may behave unexpectedly
    FAILURE = "failure"  #: must be fixed, even if another server is covering for it
    SKIPPED = "skipped"  #: not needed here, or not possible after an earlier failure


class Reason(Value):
    """Something that a check can find: how bad it is, and what to do.

    A special case with its own advice is reported under the stable name in ``case_of``.
    """

    verdict: Verdict
    advice: str
    case_of: str = ""


class CheckKind(Value):
    """A row of the catalog: the code, a short name, what is checked, and what can be found."""

    code: str
    name: str
    subject: str
    reasons: dict[str, Reason]


def _failure(advice: str, *, case_of: str = "") -> Reason:
    return Reason(verdict=Verdict.FAILURE, advice=advice, case_of=case_of)


def _warning(advice: str) -> Reason:
    return Reason(verdict=Verdict.WARNING, advice=advice)


_CORRECT_NAMES = "Correct SERVERNAME in the place that `palclient config` names."
_NEW_LICENSE = "Install a new license file on each server."
_OVERLOADED = "The master is overloaded. Check its load; the network works."
_ACCESS_KEY = (
    "Ask the administrator of the servers for an access key, and write it as LICENSE_ACCESS_KEY"
    " beside SERVERNAME. `palclient config` shows which key counts."
)

CONFIGURATION = CheckKind(
    code="PAL-D01",
    name="configuration",
    subject="SERVERNAME is set and valid",
    reasons={
        "invalid": _failure("Correct the configuration as the message says."),
        "ini-warning": _warning("Correct the INI file: other programs may read it differently."),
        "lmstat-warning": _warning("Save the output of `lmstat` again, straight to a new file."),
    },
)
OUTRANKING = CheckKind(
    code="PAL-D02",
    name="other settings",
    subject="no other setting on this computer lists different servers",
    reasons={
        "overridden": _warning(
            "A variable or the user's own file counts, not this INI file. If this file has the"
            " right servers, remove the variable or the user's SERVERNAME line."
        ),
        "hidden": _failure(
            "A variable or the user's own file counts, not this INI file, and none of its servers"
            " answers. Remove the variable or the user's SERVERNAME line, or correct it."
        ),
        "outranked": _warning(
            "palclient ignores this setting, but FLEXnet programs obey it before any INI file."
            " Remove it, or name the same servers; on Windows, `palclient redirect --registry"
            " VENDOR` does that."
        ),
    },
)
NAMES = CheckKind(
    code="PAL-D03",
    name="names",
    subject="this computer can resolve the host names in SERVERNAME",
    reasons={
        "name-unknown": _failure(
            "Check the spelling, the DNS settings, and whether a VPN is needed."
        ),
        "other-name": _failure(_CORRECT_NAMES),
    },
)
PORTS = CheckKind(
    code="PAL-D04",
    name="ports",
    subject="each server accepts connections on its port",
    reasons={
        "refused": _failure(
            "The computer is up, but no program listens at this port. Start the license server"
            " there, or correct the port. If it runs, see whether its log says that it listens on"
            " a loopback address only."
        ),
        "no-connection": _failure(
            "Check that the computer is on, and that no firewall between it and this one drops"
            " connections to this port."
        ),
        "no-proxy": _failure(
            "Check that the proxy runs, and its address (`palclient config`). It is never bypassed."
        ),
        "too-soon": _failure(
            "Windows takes about 2 s to report a stopped server. Repeat this with --timeout 10."
        ),
        "other-name": _failure(_CORRECT_NAMES),
    },
)
TLS = CheckKind(
    code="PAL-D05",
    name="TLS",
    subject="each server has a certificate that this computer trusts",
    reasons={
        "no-tls": _failure(
            "Enable TLS on this server. Set TLS=no only if none of the servers uses TLS."
        ),
        "not-trusted": _failure(
            "Renew an expired certificate. If the name differs, write the server in SERVERNAME as"
            " in its certificate. If its issuer is unknown, add it to CAFILE."
        ),
    },
)
ANSWERS = CheckKind(
    code="PAL-D06",
    name="answers",
    subject="each server responds within half a second, using the palclient protocol",
    reasons={
        "silent": _failure(
            "The program accepts connections and does not answer: it is frozen or overloaded, or a"
            " FLEXnet server. Restart it, or see --lmstat."
        ),
        "cut-off": _failure(
            "The connection ends without an answer. A server that wants TLS does so (set TLS=yes),"
            " and so do firewalls and FLEXnet servers (see --lmstat)."
        ),
        "other-service": _failure(
            "Another program answers at this port, or a proxy in place of the server. Correct the"
            " port, or exempt the servers from the proxy."
        ),
        "gateway": _failure(
            "A proxy or load balancer answers in place of the server. Check the user name and"
            " password in PROXY, that it admits this computer, and that it reaches the server."
        ),
        "refuses": _failure("Compare the versions of client and servers."),
        "slow": _failure(
            "Checkouts take several times as long, and failovers may fail. Check the network path"
            " and the load of the server."
        ),
    },
)
SIGNATURES = CheckKind(
    code="PAL-D07",
    name="signatures",
    subject="each server can prove that it is licensed by the application's publisher",
    reasons={
        "not-signed": _failure(
            "Check that SERVERNAME names your company's servers, and that they have the newest"
            " license file from the publisher."
        ),
    },
)
ORDER = CheckKind(
    code="PAL-D08",
    name="order",
    subject="SERVERNAME lists the three servers of one triad: primary, secondary, tertiary",
    reasons={
        Mismatch.OTHER_TRIAD.value: _failure(
            f"{_CORRECT_NAMES} If it is right, start that server with the license of this triad,"
            " or remove the cause that it warns of."
        ),
        Mismatch.SAME_SERVER.value: _failure(_CORRECT_NAMES),
        Mismatch.PART_OF_TRIAD.value: _failure(
            "Name all three servers, or clients stop when this one does."
        ),
        Mismatch.ONE_ADDRESS.value: _warning(
            "A load balancer should send all requests to the master. Without one, name all three"
            " servers, or clients stop when this one does."
        ),
        Mismatch.WRONG_PLACE.value: _warning(
            "palclient copes with it, but FLEXnet programs may not. Write the servers in the order"
            " of the SERVER lines in the license file."
        ),
    },
)
LICENSE_FILE = CheckKind(
    code="PAL-D09",
    name="license file",
    subject="the --license file is valid and lists the same servers as SERVERNAME",
    reasons={
        "error": _failure("`palclient license lint` shows the line, and what to write."),
        "other-servers": _failure("Write the same servers, in the same order, in both."),
        "warning": _warning("`palclient license lint` shows the line, and what to write."),
    },
)
AGREEMENT = CheckKind(
    code="PAL-D10",
    name="agreement",
    subject="the servers have the same settings and the same version",
    reasons={
        "settings": _failure(
            "Install the same license and options files on all three servers, and restart them one"
            " by one."
        ),
        "versions": _warning("Install the same version on all three servers."),
    },
)
QUORUM = CheckKind(
    code="PAL-D11",
    name="quorum",
    subject="each server can reach the others",
    reasons={
        "no-quorum": _failure(
            "The server reaches no other server. Start those, or open the network between the"
            " three."
        ),
        "named-cause": _failure(
            "Fix the cause that the server reports. Its log has the details.", case_of="no-quorum"
        ),
        "not-ready": _warning(
            "The server is not ready to serve. Repeat this in a minute, and then see its warnings."
        ),
        "cut-link": _warning(
            "Open the network between these two servers, in both directions: see both firewalls."
            " Until then nobody gets a seat if the other server fails."
        ),
        "down": _failure("`lmutil` does not reach this FLEXnet server. Start `lmgrd` there."),
        "vendor-daemon": _failure("See the debug log on this server, and restart the daemon."),
    },
)
MASTER = CheckKind(
    code="PAL-D12",
    name="master",
    subject="one server is the master and the others follow it",
    reasons={
        "no-master": _failure("Repair what the other checks report."),
        "too-few": _failure(
            "Repair what is reported above. Two of the three servers must run.", case_of="no-master"
        ),
        "unreachable-master": _failure(
            "The servers have a master that this computer does not reach. Repair what is reported"
            " above."
        ),
        "two-masters": _failure(
            "One of them is outdated or cut off. Restart the one with the lower term."
        ),
    },
)
CLOCKS = CheckKind(
    code="PAL-D13",
    name="clocks",
    subject="the server clocks are within 5 minutes of this computer's",
    reasons={
        "server-clock": _failure(
            "Set the clock of this server: licenses begin and end by it, and logs mislead."
        ),
        "own-clock": _warning(
            "Set the clock of this computer: certificates seem invalid, and logs mislead."
        ),
    },
)
FEATURES = CheckKind(
    code="PAL-D14",
    name="features",
    subject="the feature exists, has not expired, and has a free seat",
    reasons={
        "overloaded": _failure(_OVERLOADED),
        "unauthorized": _failure(_ACCESS_KEY),
        "no-answer": _failure("The master answers its status only. Check its load, and its log."),
        "unknown": _failure(
            "Check the spelling, and the license file of the servers. Their log names the lines"
            " that they do not serve."
        ),
        "expired": _failure(_NEW_LICENSE),
        "full": _failure(
            "Wait until a seat is returned. `palclient status --usage` shows who holds the seats."
        ),
        "some-full": _warning("`palclient status --usage` shows who holds the seats."),
    },
)
SEAT = CheckKind(
    code="PAL-D15",
    name="seat",
    subject="a seat can be checked out and returned",
    reasons={
        "overloaded": _failure(_OVERLOADED),
        "cannot-store": _failure(
            "The server cannot store seats. Free space on its disk or in its database; its log has"
            " the details.",
            case_of="overloaded",
        ),
        "expired": _failure(_NEW_LICENSE),
        "excluded": _failure(
            "Change the options file of the servers. Another user or computer may be let in: repeat"
            " this where the problem is."
        ),
        "unauthorized": _failure(_ACCESS_KEY),
        "denied": _failure("Correct the license file or the options file of the servers."),
        "no-seat": _failure("Set PALCLIENT_LOG=debug to see each request."),
        "late": _failure("Repeat this with a longer --timeout."),
    },
)
TTL = CheckKind(
    code="PAL-D16",
    name="lease time",
    subject="the lease TTL is long enough to survive a failover",
    reasons={
        "short": _failure(
            "Clients lose their seats when the master fails. Set a longer ttl, or a shorter"
            " HEARTBEAT_INTERVAL, on the servers."
        ),
    },
)
WARNINGS = CheckKind(
    code="PAL-D17",
    name="warnings",
    subject="no server reports a storage problem, or a license or certificate that expires soon",
    reasons={"warning": _warning("Tell the administrator of this server. Its log has more.")},
)
