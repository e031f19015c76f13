"""The thread in which a standalone server commits."""

import asyncio

import pytest

from palserver.store.executor import CommitExecutor


def test_call_after_close_is_rejected():
    """No thread would run it, so its caller would wait forever."""

    async def scenario():
        loop = asyncio.get_running_loop()
        executor = CommitExecutor()
        await loop.run_in_executor(executor, lambda: None)
        executor.close()
        with pytest.raises(RuntimeError, match="closed"):
            loop.run_in_executor(executor, lambda: None)

    asyncio.run(scenario())
