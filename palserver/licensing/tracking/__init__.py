"""The master's in-memory indexes of the seat table.

- `expiry` tracks when leases expire.
- `queue` keeps waiting checkouts in order.
- `sharing` tracks the groups that share seats (DUP_GROUP).
- `seat_counts` counts held seats per options file rule.
- `lingering` keeps checked-in seats for their last holder (LINGER).
- `removal` finds the checkouts that the administrator removes, and builds their tombstones.
"""
