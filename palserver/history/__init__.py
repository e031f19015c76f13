"""Usage history: recording, daily storage and reports.

recorder.py       record the master's activity in the background
denials.py        aggregate repeated denials
usage_counter.py  count usage by day, feature and user
file.py           the ``history.db`` and ``hosts.db`` databases
clones.py         avoid counting the history of cloned servers twice
report.py         build reports, and format them as text or CSV
groups.py         usage by GROUP and HOST_GROUP
page.py           format reports as HTML
"""
