"""The one way to wait for a condition: `until` blocks, and `eventually` is awaited.

    until(lambda: status(address)["spans"])
    until(log.read_text, lambda text: "ready" in text)
    await eventually(handle.describe, lambda described: described.attempt > 5, what="a sixth attempt")

A failure names the condition, by `what` or else by its source text, and shows the last value. So prefer a `look` that returns what it
saw, and leave the comparison to `holds`.
"""

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable
from typing import cast

Errors = type[Exception] | tuple[type[Exception], ...]

WITHIN_S = 60.0
"""Enough for an unoptimised server on a busy machine. Pass a shorter deadline only if it is the behaviour under test."""

PAUSE_MIN_S, PAUSE_MAX_S = 0.02, 0.5
SHOWN_CHARS = 4_000


class WaitTimeoutError(AssertionError):
    """A condition did not hold by its deadline."""


def until[T](
    look: Callable[[], T],
    holds: Callable[[T], object] = bool,
    *,
    what: str = "",
    within_s: float = WITHIN_S,
    ignoring: Errors = (),
    pause_max_s: float = PAUSE_MAX_S,
) -> T:
    """Repeats `look` until `holds` accepts its value, and returns that value. An error in `ignoring` counts as "not yet"."""
    __tracebackhide__ = True
    wait = _Wait(what or (look if holds in (bool, succeeds) else holds), within_s, pause_max_s)
    while True:
        try:
            seen = look()
        except ignoring as error:
            time.sleep(wait.pause_after(error))
            continue
        if holds(seen):
            return seen
        time.sleep(wait.pause_after(seen))


async def eventually[T](
    look: Callable[[], Awaitable[T] | T],
    holds: Callable[[T], object] = bool,
    *,
    what: str = "",
    within_s: float = WITHIN_S,
    ignoring: Errors = (),
    pause_max_s: float = PAUSE_MAX_S,
) -> T:
    """As `until`. A `look` that is not `async` is called in a thread, so it may block while workers go on; it may return a coroutine."""
    __tracebackhide__ = True
    wait = _Wait(what or (look if holds in (bool, succeeds) else holds), within_s, pause_max_s)
    while True:
        try:
            called = look() if inspect.iscoroutinefunction(look) else await asyncio.to_thread(look)
            # SDK calls have no deadline of their own.
            seen = cast("T", await asyncio.wait_for(called, max(within_s, WITHIN_S)) if inspect.isawaitable(called) else called)
        except ignoring as error:
            await asyncio.sleep(wait.pause_after(error))
            continue
        except TimeoutError as error:
            raise wait.failure("no answer") from error
        if holds(seen):
            return seen
        await asyncio.sleep(wait.pause_after(seen))


def succeeds(_: object) -> bool:
    """A `holds` that accepts any value: with `ignoring`, the wait is for a call that raises nothing."""
    return True


class _Wait:
    def __init__(self, what: str | Callable[..., object], within_s: float, pause_max_s: float) -> None:
        self._what, self._within_s, self._pause_max_s = what, within_s, pause_max_s
        self._began = time.monotonic()

    def pause_after(self, seen: object) -> float:
        """A tenth of the time so far, so that short waits end promptly and long ones cost little CPU. Fails after the deadline."""
        __tracebackhide__ = True
        waited_s = time.monotonic() - self._began
        if waited_s >= self._within_s:
            raise self.failure(seen)
        return min(max(waited_s / 10, PAUSE_MIN_S), self._pause_max_s, self._within_s - waited_s)

    def failure(self, seen: object) -> WaitTimeoutError:
        shown = seen if isinstance(seen, str) and seen else repr(seen)
        if len(shown) > SHOWN_CHARS:
            shown = f"{shown[: SHOWN_CHARS // 2]} [...] {shown[-SHOWN_CHARS // 2 :]}"
        what = self._what if isinstance(self._what, str) else _source(self._what)
        return WaitTimeoutError(f"not within {self._within_s:g} s: {what}\nlast seen: {shown}")


def _source(function: Callable[..., object]) -> str:
    try:
        return inspect.getsource(function).strip()
    except (OSError, TypeError):
        return repr(function)
