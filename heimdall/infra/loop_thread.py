"""Run an event loop in a background thread, so that synchronous code can use an asynchronous client."""

import asyncio
import os
from collections.abc import Coroutine
from concurrent.futures import CancelledError
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from threading import Lock, Thread
from typing import Any

from heimdall.errors import HeimdallError
from heimdall.infra.tasks import cancel_all


class LoopThread:
    """A background event loop that runs coroutines for any thread, and keeps connection heartbeats going."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._contexts = AsyncExitStack()
        self._submitting = Lock()
        self._is_closed = False
        self._process_id = os.getpid()
        self._thread = Thread(target=self._loop.run_forever, name="heimdall-client", daemon=True)
        self._thread.start()

    def enter[Value](self, context: AbstractAsyncContextManager[Value]) -> Value:
        """Enter an asynchronous context manager, such as a client. It is exited when `close` is called."""
        return self.run(self._contexts.enter_async_context(context))

    def run[Value](self, coroutine: Coroutine[Any, Any, Value]) -> Value:
        """Run a coroutine, and wait for its result. Ctrl-C cancels it.

        Raises:
            HeimdallError: the loop was closed before the coroutine ended, or belongs to the parent of this process.
        """
        if os.getpid() != self._process_id:  # A fork copies no threads, so the call would wait for ever.
            coroutine.close()
            raise HeimdallError(
                "the client was opened before this process was forked: open a new client in each process"
            )
        with self._submitting:
            if self._is_closed:
                coroutine.close()
                raise HeimdallError("the client is closed")
            future = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        try:
            return future.result()
        except CancelledError:
            raise HeimdallError("the client was closed during the call") from None
        finally:
            future.cancel()

    def start(self, coroutine: Coroutine[Any, Any, object]) -> None:
        """Run a coroutine without waiting for it."""
        asyncio.run_coroutine_threadsafe(coroutine, self._loop)

    def close(self) -> None:
        """Exit all contexts, cancel the remaining tasks and stop the thread. In a forked child, do nothing."""
        if os.getpid() != self._process_id:
            return
        with self._submitting:
            if self._is_closed:
                return
            self._is_closed = True
        try:
            asyncio.run_coroutine_threadsafe(self._finish(), self._loop).result()
        finally:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()

    async def _finish(self) -> None:
        try:
            await self._contexts.aclose()
        finally:
            await cancel_all(asyncio.all_tasks() - {asyncio.current_task()})
