"""Choose the page that the license dialog shows in each state.

The pages on which the user enters a license, buys one or gets help are also built here.
"""

from __future__ import annotations

import os

from palclient.dialog import lease_pages, start_pages
from palclient.dialog.page import Action, Page, Row, State
from palclient.dialog.situation import Situation, join, rank, take_license
from palclient.keys.shop import BY_MAIL, NO_KEY
from palclient.product import Product, find_support_link
from palclient.text.excerpt import printable
from palclient.translation import translate
from palclient.values import replace

# After these the user orders a license for the ID of this computer.
_ORDERS = frozenset({Action.BUY, Action.RENEW, Action.UPGRADE, Action.ACTIVATE, Action.COPY_ID})
_TO_SERVER_FORM = (Action.USE_SERVER, Action.CHANGE_SERVER)


def compose(now: Situation) -> Page:
    """Return the page that the license dialog shows for the facts in ``now``. Does no I/O."""
    page = _COMPOSERS[now.state](now)
    if not now.product.offers_servers or now.obstacle is not None:
        page = _drop_server_links(page)
    if now.obstacle and now.obstacle.path and now.state in (State.REFUSED, State.NO_ANSWER):
        file = Row(label=translate("Check this file:"), value=printable(now.obstacle.path))
        page = replace(page, facts=(file,))
    if now.is_outdated and page.field is not None and not now.can_go_back:
        status = translate("The license settings have changed, but there is still no license.")
        page = replace(page, status=join(page.status, status))
        page = rank(page, page.default, Action.RETRY, *page.offers)
    if translate(BY_MAIL) in f"{page.text} {page.note} {now.problem}":
        page = replace(page, contacts=now.name_computer())
    notes = join(now.damage, page.note, _warn_of_weak_id(page, now)).splitlines()
    if now.address:
        address = Row(label=translate("Address:"), value=now.address, action=Action.COPY_ADDRESS)
        page = replace(page, contacts=(*page.contacts, address))
    aids: tuple[Action, ...] = (Action.BACK, Action.HELP) if now.can_go_back else (Action.HELP,)
    return replace(
        page,
        logo=os.fsdecode(now.product.icon or ""),
        # A server and a license file can be refused in the same words.
        note=join(*(each for each in notes if each not in (page.text, now.problem))),
        is_busy=page.is_busy or bool(now.task),
        status=now.task or (now.notice if now.notice != page.text else "") or page.status,
        problem=now.problem,
        aids=() if page.goes_back or now.state is State.THANKS else aids,
        cancel=now.cancel,
        is_unrequested=now.is_reminder and now.state is State.LEASE,
        turn=now.turn,
    )


def _drop_server_links(page: Page) -> Page:
    """Return the page without the buttons that lead to the form for typing a server's name."""
    main = Action.RETRY if page.default in _TO_SERVER_FORM else page.default
    return rank(page, main, *(each for each in page.offers if each not in _TO_SERVER_FORM))


def _warn_of_weak_id(page: Page, now: Situation) -> str:
    if not (now.has_file and now.seen.is_id_weak) or _ORDERS.isdisjoint(page.buttons):
        return ""
    return translate(
        "The ID of this computer may change, and a license for it would then stop working."
        " Tell your supplier before you order."
    )


def _compose_entry(now: Situation) -> Page:
    text = translate("Choose the license file that you got, or paste its text.")
    if now.product.activate is not None:
        text = translate(NO_KEY)
    if now.servers and not now.may_buy:
        text = translate("With a license of its own, this computer needs no license server.")
    page = Page(state=now.state, heading=translate("Enter your license"), text=text)
    # The pages with a key field or a failed renewal leave their link to the server to this page.
    has_come_for_more = (now.error is not None or now.renewal is not None) and not now.servers
    return take_license(page, now, Action.USE_SERVER if has_come_for_more else None)


def _compose_purchase(now: Situation) -> Page:
    page = Page(state=now.state, heading=translate("Finish your purchase"))
    if now.has_file and now.renewal is None:
        text = translate("When you have your license, enter it here.")
        return take_license(replace(page, text=text), now)
    text = translate("When you have paid, try again to get the new license.")
    if now.renewal is not None:
        page = replace(page, status=translate("The program also keeps asking by itself."))
    return rank(replace(page, text=text), Action.RETRY, now.offer_entry())


def _compose_deactivation(now: Situation) -> Page:
    return Page(
        state=now.state,
        icon="warning",
        heading=translate("Deactivate {feature} here?", feature=now.product.name),
        text=translate(
            "This removes the license from this computer, so that you can use your key on another."
        ),
        default=Action.CONFIRM_DEACTIVATION,
        goes_back=True,
    )


def _compose_help(now: Situation) -> Page:
    return Page(
        state=now.state,
        heading=translate("Help with your license"),
        text=translate("When you ask for help, send the details along."),
        contacts=(*now.name_computer(), *_name_support(now.product)),
        default=Action.COPY_DETAILS,
        goes_back=True,
    )


def _name_support(product: Product) -> tuple[Row, ...]:
    if not product.support:
        return ()
    action = Action.CONTACT if find_support_link(product) else None
    shown = product.support
    if shown.lower().startswith("mailto:"):
        shown = shown[len("mailto:") :].partition("?")[0]
    return (Row(label=translate("Support:"), value=shown, action=action),)


_COMPOSERS = {
    State.CONNECTING: start_pages.compose_connecting,
    State.SERVER: start_pages.compose_form,
    State.NO_LICENSE: start_pages.compose_no_license,
    State.NO_ANSWER: start_pages.compose_no_answer,
    State.QUEUED: start_pages.compose_taken,
    State.TAKEN: start_pages.compose_taken,
    State.REFUSED: start_pages.compose_refused,
    State.NOT_SAVED: start_pages.compose_not_saved,
    State.LEASE: lease_pages.compose_lease,
    State.THANKS: lease_pages.compose_thanks,
    State.OWN_LICENSE: _compose_entry,
    State.PURCHASE: _compose_purchase,
    State.DEACTIVATION: _compose_deactivation,
    State.HELP: _compose_help,
}
