"""An application that configures logging receives palclient's records."""

import pytest

from tests.support.processes.children import PythonProcess

PROGRAM = """
import logging.config
from palclient import Client
from palclient.messages import logs
handler = {"class": "logging.StreamHandler", "stream": "ext://sys.stdout"}
settings = {"version": 1, "handlers": {"out": handler}, "root": {"handlers": ["out"]}}
logging.config.dictConfig(settings)
logs.write("warning", "result: delivered")
print("result: dropped")
"""


@pytest.mark.long
def test_dict_config_after_import_does_not_disable_logger():
    """By default, ``dictConfig`` disables every logger that already exists."""
    with PythonProcess(PROGRAM) as child:
        assert child.wait_for_line("result").strip() == "result: delivered"
