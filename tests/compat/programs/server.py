"""Run ``python -m palserver`` with the wall clock shifted by $AHEAD_S seconds."""

import os
import runpy
import time

ahead_s = float(os.environ.get("AHEAD_S", "0"))
real_time = time.time
time.time = lambda: real_time() + ahead_s
runpy.run_module("palserver", run_name="__main__", alter_sys=True)
