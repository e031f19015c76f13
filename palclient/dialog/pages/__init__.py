"""The dialog's pages, as pure functions from a `PageRenderState` to a `Page`.

``builder.py`` is the entry point:

    model.py           ``Page`` and its parts, which the views draw
    context.py         ``PageRenderState``, and helpers that several pages share
    builder.py         page selection, and the license entry, purchase and help pages
    checkout_pages.py  the pages shown before the application has a license
    lease_pages.py     the pages that describe an existing lease
    announcements.py   what a screen reader says when the page changes
"""
