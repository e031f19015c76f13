"""Select the seats for a checkout, and plan the records to store.

- `eligibility` finds the seats that a checkout could use if the pool were empty.
- `allocator` decides whether it gets seats now, using the next five modules.
- `pool_view` gives read access to the licenses, rules, holders and queues.
- `queue_rules` finds the queued checkouts that come first.
- `suite_queue` lets a suite's holder pass those that cannot get the suite.
- `free_seats` counts the seats that remain after reservations and queued checkouts.
- `seat_selector` picks the seat indexes, relocating other holders if necessary.
- `named_seats` gives a named user a seat, and finds the holder who must give way.
- `borrow_conversion` passes held seats to a checkout that borrows, extends or returns them.
- `write_planner` turns the result into seat table records.
- `linger_rules` frees the checked-in seats that would linger while others wait.
"""
