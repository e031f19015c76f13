"""The diagnostic checks behind ``palclient doctor``.

Belongs here: the checks, the facts that they judge, the bundle for a support request.
Does not: how a terminal shows them (`cli`).

The package is not called ``doctor``, because ``palclient.doctor`` is the function.
"""
