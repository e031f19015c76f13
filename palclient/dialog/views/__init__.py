"""The views that draw a `Page` in Tk or Qt.

colors.py      the light and dark palettes
icons.py       icon rendering and logo loading
screen_fit.py  calculations that keep the buttons on the screen
tk/, qt/       one package per toolkit, each with these modules:
    view.py      the ``DialogView``, which connects the dialog to the event loop
    window.py    the widgets, imported only when a page is shown
    style.py     their appearance
    stacking.py  keeps the dialog above splash screens

Tk also has ``viewport.py``, which scrolls a long page. Qt has ``placement.py``, which keeps the
window on the screen, and ``announcer.py`` for screen readers.

Borderless windows on X11 and ``QSplashScreen`` on macOS always stay on top, so palclient moves them
off screen until the dialog closes.
"""
