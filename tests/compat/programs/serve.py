"""Run a fake triad with the settings in the argument (JSON), and write the INI file ``t.ini``.

Prints the publisher's keys when it serves. A line of input kills the primary.
"""

import json
import sys

from fakeserver import FakeTriad

settings = json.loads(sys.argv[1])
with FakeTriad({"F": 3}, heartbeat_s=0.3, ttl_s=8, in_process=True, **settings) as triad:
    triad.wait_until_serving(60)
    triad.write_ini("t.ini")
    sys.stdout.write(" ".join(getattr(triad, "publisher_keys", ())) + "\n")
    sys.stdout.flush()
    for _ in sys.stdin:
        triad.primary.kill()
