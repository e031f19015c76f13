"""Which events are logged."""

import logging

from palclient import Lost, Waiting
from palclient.client.sessions.event_log import EventLogger


def test_same_queue_position_is_logged_again_after_another_event(caplog):
    """A repeated queue position is normally logged once, but any other event resets that."""
    event_logger = EventLogger()
    event_logger.add("a", "CAM")
    waiting = Waiting(lease_id="a", position=1, of=1)
    with caplog.at_level(logging.INFO, logger="palclient"):
        for event in (waiting, Lost(lease_id="a", reason="it was idle"), waiting):
            event_logger.write(event)

    assert caplog.text.count("position 1 of 1") == 2
