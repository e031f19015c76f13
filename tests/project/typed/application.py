"""A sample application that is never run, only checked by mypy and pyright in strict mode.

It uses ``assert_type`` to verify the types that ``api.md`` documents.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import assert_type

import httpx
import httpx2

import palclient
from fakeserver import answer
from palclient import (
    Acquired,
    AsyncClient,
    AsyncLease,
    CheckoutDenied,
    CheckoutTimeout,
    Client,
    ClientClosed,
    Config,
    ConfigError,
    Counters,
    Endpoint,
    FeatureUsage,
    Grant,
    Holder,
    IniDocument,
    Lease,
    LeaseForked,
    LeaseLost,
    LeaseState,
    Lost,
    MasterChanged,
    NodeStatus,
    NoQuorum,
    PalError,
    Probe,
    Reacquired,
    Recovered,
    Resumed,
    RetryPolicy,
    Returned,
    SeatsTaken,
    ServerName,
    ServerNameError,
    Suspect,
    TriadStatus,
    TriadUnavailable,
    Waiting,
    acheckout,
    checkout,
    find_servername,
    install_signal_handlers,
    parse_servername,
    read_ini,
)
from palclient.events import Event


def describe_event(event: Event) -> str:
    """Match every event, so that a type checker finds a missing case."""
    match event:
        case Acquired(grant=grant) | Reacquired(grant=grant):
            return assert_type(grant, Grant).granted_at
        case Waiting(position=position, of=of):
            return f"{position} of {of}"
        case Suspect(expires_in_s=left_s) | Resumed(gap_s=left_s):
            return f"{left_s:.1f}"
        case Lost(reason=reason):
            return reason
        case MasterChanged(old=old, new=new):
            return f"{assert_type(old, Endpoint | None)} {assert_type(new, Endpoint)}"
        case Recovered(lease_id=lease_id) | Returned(lease_id=lease_id):
            return lease_id


EVENT_LOG: list[str] = []


def log_event(event: Event) -> None:
    """A sample ``on_event`` callback."""
    EVENT_LOG.append(describe_event(event))


def check_sync_api_types(ini: Path) -> None:
    install_signal_handlers()
    with checkout(
        "RISK_IND80",
        version="2.0",
        count=2,
        ini=ini,
        timeout=5,
        wait=None,
        reacquire="never",
        on_event=log_event,
    ) as lease:
        assert_type(lease, Lease)
        assert_type(lease.state, LeaseState)
        assert_type(lease.valid, bool)
        assert_type(lease.expires_in(), float)
        assert_type(lease.master, Endpoint | None)
        assert_type(lease.grant.seq, int)
        assert_type(lease.wait_lost(1.0), bool)
        lease.ensure_held()
    client = Client(
        "27000@lic1", retry=RetryPolicy(stagger_s=0.1), holder=Holder(user="ann", host="pc7")
    )
    with client.with_options(timeout=1) as quick_client:
        assert_type(quick_client, Client)
        assert_type(quick_client.counters, Counters)
        assert_type(quick_client.config, Config)
        assert_type(quick_client.usage(), tuple[FeatureUsage, ...])
        status = assert_type(quick_client.status(), TriadStatus)
        assert_type(status.master, NodeStatus | None)


async def check_async_api_types() -> None:
    async with acheckout("RISK_IND80", servers="27000@lic1", on_event=log_event) as lease:
        assert_type(lease, AsyncLease)
        assert_type(await lease.wait_lost(1.0), bool)
        assert_type(lease.state, LeaseState)
    held = await acheckout("RISK_IND80")
    await held.checkin()
    async with AsyncClient(ini="palclient.ini") as client:
        assert_type(await client.checkout("RISK_IND80"), AsyncLease)
        assert_type(await client.usage(), tuple[FeatureUsage, ...])
        assert_type(client.counters, Counters)
        task = asyncio.create_task(client.checkout("RISK_IND80"))
        assert_type(await task, AsyncLease)


def check_transport_argument_types() -> None:
    """Type checkers must accept the transports and clients of both httpx and httpx2."""
    transport = httpx.MockTransport(answer({"RISK_IND80": 1}))
    Client("27000@lic1", transport=transport)
    Client("27000@lic1", transport=httpx.Client(transport=transport))
    AsyncClient("27000@lic1", transport=transport)
    AsyncClient("27000@lic1", transport=httpx.AsyncClient(transport=transport))
    Client("27000@lic1", transport=httpx2.HTTPTransport())
    Client("27000@lic1", transport=httpx2.Client())
    AsyncClient("27000@lic1", transport=httpx2.AsyncHTTPTransport())
    AsyncClient("27000@lic1", transport=httpx2.AsyncClient())


def check_error_attribute_types(error: PalError) -> object:
    if isinstance(error, SeatsTaken):
        return assert_type(error.in_use, int | None), assert_type(error.retry_after_s, float | None)
    if isinstance(error, CheckoutDenied):
        return assert_type(error.feature, str)
    if isinstance(error, CheckoutTimeout | NoQuorum | TriadUnavailable):
        return assert_type(error.probes, tuple[Probe, ...])
    if isinstance(error, LeaseForked | LeaseLost):
        return assert_type(error.last_confirmed_s_ago, float)
    if isinstance(error, ServerNameError):
        return assert_type(error.suggestion, str | None)
    if isinstance(error, ConfigError):
        return assert_type(error.line, int | None)
    return (
        isinstance(error, ClientClosed),
        assert_type(error.code, int | None),
        assert_type(error.advice, str),
    )


def check_config_api_types(path: Path) -> None:
    name = assert_type(parse_servername("27000@lic1"), ServerName)
    assert_type(name.secondary, Endpoint | None)
    assert_type(find_servername(ini=path).source, str)
    assert_type(read_ini(path), IniDocument)
    assert_type(palclient.__version__, str)
