"""What every SDK does here: a workflow with an activity, and one with updates, queries and a signal. The programs of Go and TypeScript are
in `tests/go/secured` and `tests/typescript/src/secured.ts`, that of Java in `tests/java/secured`.
"""

import asyncio
import json
import os
import shutil
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

from secured import Way
from support import building
from temporalio import activity, workflow
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

TESTS = Path(__file__).resolve().parents[1]
WITHIN_S = 90.0
OUTCOME = ["Hello, Ada!", 3, True, 3]


@activity.defn
async def greet(name: str) -> str:
    return f"Hello, {name}!"


@workflow.defn
class Greeting:
    @workflow.run
    async def run(self, name: str) -> str:
        return await workflow.execute_activity(greet, name, start_to_close_timeout=timedelta(seconds=20))


@workflow.defn
class Counter:
    """Its update waits for an activity."""

    def __init__(self) -> None:
        self.count = 0
        self.is_closed = False

    @workflow.run
    async def run(self) -> int:
        await workflow.wait_condition(lambda: self.is_closed and workflow.all_handlers_finished())
        return self.count

    @workflow.update
    async def add(self, number: int) -> int:
        await workflow.execute_activity(greet, "counter", start_to_close_timeout=timedelta(seconds=20))
        self.count += number
        return self.count

    @workflow.query
    def now(self) -> int:
        return self.count

    @workflow.signal
    def close(self) -> None:
        self.is_closed = True


class Python:
    """The SDK for Python, in this process."""

    name = "python"

    @asynccontextmanager
    async def worker(self, way: Way, queue: str) -> AsyncIterator[None]:
        client = await way.connect()
        async with Worker(
            client, task_queue=queue, workflows=[Greeting, Counter], activities=[greet], workflow_runner=UnsandboxedWorkflowRunner()
        ):
            yield

    async def use(self, way: Way, queue: str) -> list[object]:
        client = await way.connect()
        text = await client.execute_workflow(Greeting.run, "Ada", id=f"wf-{uuid.uuid4()}", task_queue=queue)
        counter = await client.start_workflow(Counter.run, id=f"wf-{uuid.uuid4()}", task_queue=queue)
        added = await counter.execute_update(Counter.add, 3)
        queried = await counter.query(Counter.now)
        await counter.signal(Counter.close)
        return [text, added, queried == added, await counter.result()]


@dataclass(frozen=True)
class Program:
    """An SDK whose worker and client are processes of their own."""

    name: str
    command: tuple[str, ...]

    @asynccontextmanager
    async def worker(self, way: Way, queue: str) -> AsyncIterator[None]:
        pipes = {"stdin": asyncio.subprocess.PIPE, "stdout": asyncio.subprocess.PIPE}
        process = await asyncio.create_subprocess_exec(*self.command, "work", queue, env=surroundings(way), **pipes)
        try:
            said = await asyncio.wait_for(process.stdout.readline(), WITHIN_S)
            assert said == b"works\n", f"the worker said {said!r}"
            yield
        finally:
            # It ends with its input.
            process.stdin.close()
            try:
                await asyncio.wait_for(process.wait(), WITHIN_S)
            except TimeoutError:
                process.kill()
                await process.wait()

    async def use(self, way: Way, queue: str) -> list[object]:
        return json.loads(await output(*self.command, "use", queue, way=way))


async def output(*words: str, way: Way) -> str:
    """What a program prints that must succeed."""
    process = await asyncio.create_subprocess_exec(
        *words, env=surroundings(way), stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE
    )
    try:
        out, err = await asyncio.wait_for(process.communicate(), WITHIN_S)
    except TimeoutError:
        process.kill()
        await process.wait()
        raise
    assert process.returncode == 0, f"{words[:2]}: {err.decode()}"
    return out.decode()


def surroundings(way: Way) -> dict[str, str]:
    own = {name: value for name, value in os.environ.items() if not name.startswith("TEMPORAL_")}
    return {**own, **way.environment()}


async def build(*words: str, inside: Path) -> None:
    await asyncio.to_thread(building.build, *words, inside=inside)


async def go(scratch: Path) -> Program | str:
    """The program of the Go SDK, or why there is none."""
    if not shutil.which("go"):
        return "there is no Go here"
    program = scratch / "secured"
    await build("go", "build", "-o", str(program), "./secured", inside=TESTS / "go")
    return Program("go", (str(program),))


async def typescript(scratch: Path) -> Program | str:
    """The program of the TypeScript SDK, or why there is none."""
    folder = TESTS / "typescript"
    if not (folder / "node_modules/.bin/tsc").exists():
        return "the TypeScript SDK is not installed; `cargo xtask test typescript` does it"
    await build("node_modules/.bin/tsc", inside=folder)
    node = ("env", f"WORKFLOW_BUNDLE={scratch / 'bundle.js'}", "node", "--require", str(folder / "build/bundle-once.js"))
    return Program("typescript", (*node, str(folder / "build/secured.js")))


async def java(scratch: Path) -> Program | str:
    """The program of the Java SDK, or why there is none."""
    if not (shutil.which("java") and shutil.which("mvn")):
        return "there is no Java or no Maven here"
    folder, classpath = TESTS / "java/secured", scratch / "classpath"
    await build("mvn", "-q", "-B", "compile", "dependency:build-classpath", f"-Dmdep.outputFile={classpath}", inside=folder)
    # It runs for seconds, so the best code is not worth its making.
    quick = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
    return Program("java", ("java", *quick, "-cp", f"{folder / 'target/classes'}:{classpath.read_text().strip()}", "mainstay.Secured"))
