"""Operate the license window of a simulated subscriber."""

from datetime import timedelta

from palclient import (
    ActivationRefused,
)
from palclient.client.sources.local.license import read_today
from palclient.dialog.controller.dialog_controller import ButtonAction, DialogController

UNPAID = ActivationRefused("Your card was declined.")


def day(days):
    return read_today() + timedelta(days)


def facts(page):
    return {row.label: row.value for row in page.facts}


def advance(dialog):
    return [dialog.advance() for _ in range(5)][-1]


def show_license(computer, program):
    return DialogController.for_lease(program.lease, None, computer.product)


def read_window(computer):
    program = computer.start()
    program.dismiss()
    with show_license(computer, program) as window:
        return advance(window)


def deactivate(computer, program):
    with show_license(computer, program) as window:
        assert ButtonAction.DEACTIVATE in advance(window).offers
        window.press(ButtonAction.DEACTIVATE)
        window.press(ButtonAction.CONFIRM_DEACTIVATION)
        return advance(window)
