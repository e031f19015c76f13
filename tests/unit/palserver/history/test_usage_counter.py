"""Daily usage totals over several changes."""

from palserver.history.usage_counter import UsageCounter

NOW_S = 1_900_000_000.0


def test_later_smaller_checkout_does_not_lower_peak():
    counter = UsageCounter()
    for delta in (+3, -3, +1):
        counter.adjust_seats("F", "ann", delta, NOW_S)
    (row,) = counter.pop_rows()
    assert row.peak == 3


def test_seats_held_for_several_days_count_toward_peak_of_each_day():
    counter = UsageCounter()
    counter.adjust_seats("F", "ann", delta=+2, at_s=NOW_S)
    counter.adjust_seats("F", "ann", delta=-2, at_s=NOW_S + 2 * 86_400)
    assert [row.peak for row in counter.pop_rows()] == [2, 2, 2]
