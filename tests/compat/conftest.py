"""Let the shared checks show their values when they fail."""

import pytest

pytest.register_assert_rewrite("tests.support.processes.released_servers")
