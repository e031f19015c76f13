"""The web console for administrators, rendered on the server with no external assets.

Modules:
    app            routing, origin and CSRF checks, and the login handlers
    login          login throttling and session cookies
    page_request   the request object passed to handlers, and template rendering
    visitor_queue  fair turns at costly pages, also used for the metrics
    overview       the home page
    holders        the cached, searchable list of checkouts
    named_users    who is licensed, idle or left out on a list of named users
    reports        the events and usage pages
    actions        the pages that release seats and reread the configuration
    submissions    one action for each form, however often it is submitted
"""
