"""The values of a license server: requests, seats, problems, limits, times. Pure.

Begin with `seats`, which says who holds what, and `license_lines`, which says what may be held. A
*node* is one server, as in the protocol. Citations such as T10 or G2 refer to
docs/explanation/high-availability.md.
"""
