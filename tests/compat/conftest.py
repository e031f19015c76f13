"""Enable pytest's detailed assertion messages in the shared helpers."""

import pytest

pytest.register_assert_rewrite("tests.support.processes.released_servers")
