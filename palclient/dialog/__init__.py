"""The license dialog: toolkit-independent states and text, and the views that render them.

A ``DialogController`` holds the dialog's state. A loop polls it for the current ``Page``, has a
view draw that page, and forwards the user's button presses. Blocking work runs on worker threads,
which never touch a window. License keys and their renewal are in ``palclient.keys``.

``acquire`` starts with only ``startup.py``, ``loop.py``, ``headless.py``, ``services/arguments.py``
and a view. It imports the rest if the checkout fails or is slow, or a reminder is due. The
``__init__.py`` files must therefore not import anything.

    startup.py      the first checkout, which the controller takes over if necessary
    loop.py         the loop between the controller and a view, and the interface of a view
    headless.py     ``acquire`` on a thread that cannot show a window
    reminder.py     the expiry reminder that appears after ``acquire`` has returned
    controller/     the dialog's state, and the handlers of its buttons
    pages/          the text and buttons of each page
    views/          the Tk and Qt windows
    services/       calls to the servers, the shop and the file system
    local_terms.py  the terms of a node-locked license, and the time of the last reminder
"""
