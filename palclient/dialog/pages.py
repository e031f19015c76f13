"""The texts and buttons of each state of the license dialog. Nothing here has an effect."""

from __future__ import annotations

from datetime import date, datetime

from palclient.dialog.page import Action, Field, Page, Row, State
from palclient.dialog.standing import Kind, Standing, format_end, tell
from palclient.dialog.work import Surroundings
from palclient.errors import CheckoutDenied, ConfigError, PalError, SeatsTaken
from palclient.events import Waiting
from palclient.models import SeatHolder
from palclient.product import Product, find_support_link
from palclient.text.excerpt import printable
from palclient.translation import mark, translate
from palclient.values import Value, replace

MAX_HOLDERS, MAX_NAME, MAX_TEXT = 200, 60, 200
USUAL_LOAN_DAYS = 7
# The denials with which a site says that it has not bought the feature, or not this version.
_NOT_BOUGHT = ("feature-unknown", "version-not-covered")
# In place of the messages that send the user to the supplier, if the site may have the feature.
_WITHOUT_SALE = {
    "trial-ended": mark("The trial of {feature} has ended."),
    "ended": mark("The license of this computer for {feature} has ended."),
    "version": mark("The license of this computer covers only older versions of {feature}."),
}


class Situation(Value):
    """All that a page depends on.

    Attributes:
        product: Without one from the publisher, it has only the name of the feature.
        has_file: Whether there is a ``license_file``.
        servers: Those that are typed, or else those in force.
        draft: A text for the field that is not in force, such as a correction.
        standing: The lease, once the dialog shows one.
        cancel: The button that ends the dialog.
        task: What is being done for the user.
        notice: What has been done for the user.
        site_has_feature: What the servers have said; None if they have not.
    """

    state: State
    product: Product
    has_file: bool
    seen: Surroundings
    servers: str
    draft: str | None
    error: PalError | None
    place: Waiting | None
    holders: tuple[SeatHolder, ...]
    standing: Standing | None
    site_has_feature: bool | None
    can_go_back: bool
    cancel: Action
    task: str
    notice: str
    problem: str
    turn: int

    @property
    def may_buy(self) -> bool:
        """Whether it is known that no server of the user's site has the feature."""
        if isinstance(self.error, CheckoutDenied):
            return self.error.reason in _NOT_BOUGHT
        if isinstance(self.error, ConfigError) and self.error.reason == "no-server":
            return True
        return self.error is None and self.site_has_feature is False


def compose(now: Situation) -> Page:
    """Return the page for a situation."""
    match now.state:
        case State.CONNECTING | State.NO_ANSWER:
            page = _compose_connecting(now)
        case State.SERVER:
            page = _compose_form(now)
        case State.QUEUED | State.TAKEN:
            page = _compose_taken(now)
        case State.NO_LICENSE | State.OWN_LICENSE:
            page = _compose_no_license(now)
        case State.LEASE:
            page = _compose_lease(now)
        case _:
            page = _compose_error(now)
    if now.state not in (State.LEASE, State.NO_LICENSE, State.OWN_LICENSE, State.NOT_SAVED):
        page = _add_local_license(page, now)
    return replace(
        page,
        is_busy=page.is_busy or bool(now.task),
        status=now.task or now.notice or page.status,
        problem=now.problem,
        contacts=(*page.contacts, *filter(None, (_name_computer(now), _name_support(now.product)))),
        aids=(*[Action.BACK] * now.can_go_back, *page.aids, Action.COPY_DETAILS),
        cancel=now.cancel,
        turn=now.turn,
    )


def _name_computer(now: Situation) -> Row | None:
    if not (now.has_file and now.seen.computer_id) or now.state is State.NOT_SAVED:
        return None
    return Row(label=translate("Computer ID:"), value=now.seen.computer_id, action=Action.COPY_ID)


def _name_support(product: Product) -> Row | None:
    if not product.support:
        return None
    action = Action.CONTACT if find_support_link(product) else None
    shown = product.support
    if shown.lower().startswith("mailto:"):
        shown = shown[len("mailto:") :].partition("?")[0]
    return Row(label=translate("Support:"), value=shown, action=action)


def _offer_purchase(now: Situation, action: Action = Action.BUY) -> Action | None:
    return action if now.product.buy_url and now.may_buy else None


def _offer_server(now: Situation) -> Action:
    return Action.CHANGE_SERVER if now.servers else Action.USE_SERVER


def _add_ways_in(page: Page, now: Situation, *more: Action) -> Page:
    """Add the key field, and the other ways in which a local license reaches this computer."""
    if not now.has_file:
        return replace(page, offers=more)
    page = replace(page, offers=(Action.CHOOSE_FILE, Action.PASTE, *more))
    if now.seen.is_id_weak:
        warning = translate(
            "The ID of this computer may change, and a license for it would then stop working."
            " Tell your supplier before you order."
        )
        page = replace(page, note=warning)
    if now.product.activate is None:
        return page
    field = Field(label=translate("License key:"), action=Action.ACTIVATE)
    return replace(page, field=field, default=Action.ACTIVATE)


# ----------------------------------------------------------------------------- on the way to a seat


def _add_local_license(page: Page, now: Situation) -> Page:
    """On a page about servers, say why the license file is not used, and offer another."""
    if now.state is State.SERVER and now.can_go_back:
        return page
    if now.state is not State.CONNECTING:
        page = replace(page, purchase=_offer_purchase(now))
    if not now.has_file:
        return page
    refusal = None if now.error is None else now.error.local_license
    name = now.product.name
    note = ""
    # Most users of a server have no file, and need not hear of that.
    if refusal and refusal.cause not in ("missing", "no-line"):
        plain = None if now.may_buy else _WITHOUT_SALE.get(refusal.cause)
        note = translate(plain, feature=name) if plain else tell(refusal, name)
    # Who waits in the queue has left the trial behind.
    if refusal and refusal.cause == "trial-ended" and isinstance(now.error, SeatsTaken):
        note = ""
    offer = Action.CHOOSE_FILE if now.product.activate is None else Action.ENTER_LICENSE
    own = Row(label=translate("Own license:"), value=translate("none in use"), action=offer)
    is_in_use = now.standing is not None and now.standing.kind in (Kind.TRIAL, Kind.LOCAL)
    return replace(page, note=note, contacts=() if is_in_use else (own,))


def _compose_connecting(now: Situation) -> Page:
    servers = now.servers.replace(",", ", ")
    page = Page(
        state=now.state,
        heading=translate("Getting a license"),
        text=servers and translate("Waiting for the license server to answer."),
        is_busy=True,
        status=servers and translate("Connecting to {servers}", servers=servers),
        aids=(Action.CHANGE_SERVER,),
    )
    if now.error is None:
        return page
    return replace(
        page,
        icon="warning",
        heading=translate("The license server is not available"),
        text=tell(now.error, now.product.name),
        status=servers and translate("Still trying {servers}", servers=servers),
        default=Action.RETRY,
    )


def _warn_unsaved(now: Situation) -> str:
    if now.seen.can_save:
        return ""
    return translate(
        "The server of this computer is set elsewhere. What you enter here is not saved."
    )


def _compose_form(now: Situation) -> Page:
    text = translate(
        "Your administrator knows its name, such as 27000@lic1. If there are three servers,"
        " separate them with commas."
    )
    first = now.servers if now.draft is None else now.draft
    return Page(
        state=now.state,
        heading=translate("Enter your license server"),
        text=text,
        field=Field(label=translate("License server:"), text=first),
        status=_warn_unsaved(now),
        default=Action.CONNECT,
    )


def _compose_taken(now: Situation) -> Page:
    assert isinstance(now.error, SeatsTaken)
    page = Page(
        state=now.state,
        heading=translate("No license is free"),
        text=tell(now.error, now.product.name),
        columns=(translate("User"), translate("Computer"), translate("Since")),
        holders=_tabulate(now.holders),
        aids=(Action.CHANGE_SERVER,),
    )
    if now.state is State.TAKEN:
        return replace(page, default=Action.WAIT)
    if now.error.reason == "seats-taken":
        text = translate(
            "All licenses for {feature} are in use. The program continues as soon as one is"
            " free for you.",
            feature=now.product.name,
        )
        page = replace(page, text=text)
    status = translate("Waiting for a license")
    if (place := now.place) is not None:
        status = translate(
            "You are number {place} of {all} in the queue.", place=place.position, all=place.of
        )
    return replace(page, is_busy=True, status=status)


def _compose_error(now: Situation) -> Page:
    assert now.error is not None
    page = Page(
        state=now.state,
        icon="error",
        heading=translate("You cannot get a license"),
        text=tell(now.error, now.product.name),
        aids=(Action.CHANGE_SERVER,),
        default=Action.RETRY,
    )
    if now.state is State.NOT_SAVED:
        heading = translate("You have a license, but will be asked again")
        return replace(page, icon="warning", heading=heading, aids=(), default=now.cancel)
    if wants_access_key(now.error):
        return replace(
            page,
            icon="information",
            heading=translate("The license server asks for an access key"),
            field=Field(label=translate("Access key:"), is_secret=True),
            status=_warn_unsaved(now),
            default=Action.USE_ACCESS_KEY,
        )
    return page


def wants_access_key(error: PalError) -> bool:
    """Return whether the server has refused because of a missing or wrong access key."""
    return isinstance(error, CheckoutDenied) and error.reason == "unauthorized"


def _compose_no_license(now: Situation) -> Page:
    name = now.product.name
    if now.state is State.OWN_LICENSE:
        text = translate("With a license of its own, this computer needs no license server.")
        page = Page(state=now.state, heading=translate("Enter your license"), text=text)
        return _add_ways_in(replace(page, purchase=_offer_purchase(now)), now)
    assert now.error is not None
    cause = now.error.local_license.cause if now.error.local_license else ""
    heading, text = translate("You need a license"), tell(now.error, name)
    if cause == "trial-ended":
        heading = translate("Your trial has ended")
    if now.product.buy_url and cause in ("missing", "trial-ended"):
        text = translate("Buy {feature}, or enter a license that you have.", feature=name)
    purchase = _offer_purchase(now, Action.RENEW if cause == "ended" else Action.BUY)
    page = Page(state=now.state, heading=heading, text=text, purchase=purchase)
    page = _add_ways_in(page, now, Action.USE_SERVER)
    if page.default is None:
        return replace(page, offers=page.offers[1:], default=page.offers[0])
    return page


def _tabulate(holders: tuple[SeatHolder, ...]) -> tuple[tuple[str, ...], ...]:
    rows = [
        (
            printable(each.holder.user, limit=MAX_NAME),
            printable(each.holder.host, limit=MAX_NAME),
            _describe_time(each),
        )
        for each in holders[:MAX_HOLDERS]
    ]
    if (more := len(holders) - MAX_HOLDERS) > 0:
        rows.append((translate("and {number} more", number=more), "", ""))
    return tuple(rows)


def _describe_time(holder: SeatHolder) -> str:
    since = _format_time(holder.since)
    return translate("{time}, borrowed", time=since) if holder.borrowed_until else since


def _format_time(text: str) -> str:
    """Return a time of the usage report as the user's clock shows it."""
    try:
        moment = datetime.fromisoformat(text).astimezone()
    except (ValueError, OverflowError, OSError):
        return printable(text, limit=MAX_NAME)
    if moment.date() == datetime.now().astimezone().date():
        return translate("today, {time}", time=f"{moment:%H:%M}")
    return f"{moment:%Y-%m-%d %H:%M}"


# ---------------------------------------------------------------------------------- a running lease


def _compose_lease(now: Situation) -> Page:
    assert now.standing is not None
    match now.standing.kind:
        case Kind.TRIAL | Kind.LOCAL:
            return _compose_local(now, now.standing)
        case Kind.SEAT | Kind.LOAN:
            return _compose_seat(now, now.standing)
        case Kind.LOST:
            return _compose_lost(now, now.standing)
    return Page(
        state=now.state,
        heading=translate("{feature} has no license", feature=now.product.name),
        text=translate("The program has given its license back. Start it again to get one."),
        default=now.cancel,
    )


def _name_last_day(label: str, day: date | None) -> Row:
    return Row(label=label, value=translate("no end") if day is None else str(day))


def _compose_local(now: Situation, standing: Standing) -> Page:
    name, days, terms = now.product.name, standing.days_left, now.seen.terms
    is_trial = standing.kind is Kind.TRIAL
    is_renewed = terms is not None and terms.outlasts(standing.last_day)
    is_ending = days is not None and days <= now.product.remind_days and not is_renewed
    heading, text = translate("{feature} is licensed on this computer", feature=name), ""
    if is_trial and days is None:
        heading = translate("Trial of {feature}", feature=name)
    elif is_trial and days == 1:
        heading = translate("Trial of {feature}: 1 day left", feature=name)
    elif is_trial:
        heading = translate("Trial of {feature}: {days} days left", feature=name, days=days)
    elif is_ending and days == 1:
        heading = translate("Your license for {feature} ends within a day", feature=name)
    elif is_ending:
        heading = translate(
            "Your license for {feature} ends in {days} days", feature=name, days=days
        )
    if is_trial or is_ending:
        text = _describe_future(now, is_trial=is_trial, is_renewed=is_renewed)
    facts = [_name_last_day(translate("Valid until:"), standing.last_day)]
    if terms is not None and terms.licensee and not is_trial:
        licensee = printable(terms.licensee, limit=MAX_TEXT)
        facts.insert(0, Row(label=translate("Licensed to:"), value=licensee))
    if terms is not None and is_renewed:
        facts.append(_name_last_day(translate("Renewed until:"), terms.last_day))
    is_for_sale = is_trial or (days is not None and not is_renewed)
    purchase = _offer_purchase(now, Action.BUY if is_trial else Action.RENEW)
    page = Page(
        state=now.state,
        icon="warning" if is_ending else "information",
        heading=heading,
        text=text,
        facts=tuple(facts),
        purchase=purchase if is_for_sale else None,
        default=now.cancel,
    )
    return _add_ways_in(page, now, _offer_server(now))


def _describe_future(now: Situation, *, is_trial: bool, is_renewed: bool) -> str:
    name = now.product.name
    if is_renewed:
        return translate("Afterwards the program goes on with the license that you have entered.")
    if now.site_has_feature:
        return translate("Afterwards the program gets its license from your license server.")
    if not now.may_buy:
        return translate("Afterwards the program needs your license server.")
    if not is_trial:
        return translate("Renew it to go on using {feature}.", feature=name)
    return translate("To go on afterwards, buy {feature}, or enter a license.", feature=name)


def _compose_seat(now: Situation, standing: Standing) -> Page:
    name, until = now.product.name, standing.borrowed_until
    facts = [_name_last_day(translate("License valid until:"), standing.last_day)]
    if now.seen.lease_servers:
        servers = now.seen.lease_servers.replace(",", ", ")
        facts.insert(0, Row(label=translate("License server:"), value=servers))
    choices = tuple(dict.fromkeys(map(format_end, standing.loan_ends)))
    field = None
    if choices:
        field = Field(
            label=translate("Borrow until:") if until is None else translate("Extend until:"),
            text=choices[min(USUAL_LOAN_DAYS, len(choices) - 1)],
            choices=choices,
            action=Action.BORROW if until is None else Action.EXTEND,
        )
    if until is not None:
        return Page(
            state=now.state,
            heading=translate("You have borrowed {feature}", feature=name),
            text=translate(
                "The program works without the network. If you return the license early, others"
                " can use it."
            ),
            facts=(Row(label=translate("Borrowed until:"), value=format_end(until)), *facts),
            field=field,
            offers=(Action.RETURN,),
            default=now.cancel,
        )
    text = translate("This license cannot be borrowed for work without the network.")
    if choices:
        text = translate("To work without the network, borrow it until a day of your choice.")
    late = translate("The license server is not answering. The program keeps trying.")
    return Page(
        state=now.state,
        heading=translate("{feature} has a license from your server", feature=name),
        text=text,
        facts=tuple(facts),
        field=field,
        note=late if standing.is_suspect else "",
        offers=(Action.CHANGE_SERVER, *[Action.ENTER_LICENSE] * now.has_file),
        default=now.cancel,
    )


def _compose_lost(now: Situation, standing: Standing) -> Page:
    name, text = now.product.name, standing.loss
    if standing.has_run_out and not now.may_buy:
        text = translate(_WITHOUT_SALE["ended"], feature=name)
    status = translate("The program does not try again by itself.")
    if standing.is_claimed and standing.is_idle:
        status = translate("The program asks for a license again as soon as you use it.")
    elif standing.is_claimed:
        status = translate("The program keeps trying, and goes on as soon as it has a license.")
    page = Page(
        state=now.state,
        icon="warning",
        heading=translate("{feature} has no license", feature=name),
        text=text,
        status=status,
        offers=(_offer_server(now), *[Action.ENTER_LICENSE] * now.has_file),
        purchase=_offer_purchase(now),
        default=Action.RETRY,
    )
    return _add_ways_in(page, now, _offer_server(now)) if now.may_buy else page
