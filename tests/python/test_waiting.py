"""The shared wait returns what it saw, and its failure says what was awaited."""

import asyncio
import itertools
import threading
from collections.abc import Awaitable, Callable
from functools import partial

import pytest
from support import eventually, succeeds, until, waiting

Wait = Callable[..., Awaitable[object]]
both_forms = pytest.mark.parametrize("wait", [partial(asyncio.to_thread, until), eventually], ids=["until", "eventually"])


@both_forms
async def test_the_first_accepted_value_is_returned(wait: Wait) -> None:
    assert await wait(itertools.count().__next__) == 1
    assert await wait(itertools.count().__next__, lambda number: number > 2) == 3


@both_forms
async def test_a_failure_has_the_condition_and_the_last_value(wait: Wait) -> None:
    with pytest.raises(AssertionError, match=r"not within 0.05 s: .*state == .ready.*\nlast seen: starting"):
        await wait(lambda: "starting", lambda state: state == "ready", within_s=0.05)
    with pytest.raises(AssertionError, match=r"a number\nlast seen: ValueError"):
        await wait(lambda: int("x"), what="a number", ignoring=ValueError, within_s=0)


@both_forms
async def test_only_the_named_errors_are_ignored(wait: Wait) -> None:
    texts = iter("x0x")
    assert await wait(lambda: int(next(texts)), succeeds, ignoring=ValueError) == 0
    with pytest.raises(ValueError, match="invalid literal"):
        await wait(lambda: int(next(texts)), ignoring=OSError)


async def test_a_look_may_block_or_return_a_coroutine() -> None:
    assert await eventually(threading.get_ident) != threading.get_ident()
    assert await eventually(lambda: asyncio.to_thread(int, "7")) == 7


async def test_a_call_that_hangs_ends_the_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waiting, "WITHIN_S", 0)
    with pytest.raises(AssertionError, match="last seen: no answer"):
        await eventually(asyncio.Event().wait, within_s=0.05)
