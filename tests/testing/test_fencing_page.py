"""The snippets of docs/using/fencing.md, with real task tokens."""

import asyncio
import re
import sqlite3
import subprocess
import sys
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import pytest
from programs import JAVA, TESTS
from support import Server
from support.long_suite import long
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import Worker

SNIPPETS = dict(re.findall(r"```(\w+)\n(.*?)```", (TESTS.parent / "docs/using/fencing.md").read_text(), re.S))
# Temporal's tokens have a shard and its clock near their end. Those of shard 122 have our two marker bytes there.
LIKE_TEMPORAL = "4a08087a10808040180120" + "01" * 10
# Each prints the fencing token of each argument, or a dash.
PROGRAMS = {
    "python": ([sys.executable, "main.py"], """import sys\n@\nfor text in sys.argv[1:]:
        try: print(fencing_token(bytes.fromhex(text)).hex())
        except ValueError: print("-")"""),
    "go": (["go", "run", "main.go"], """package main; import ("encoding/hex"; "errors"; "fmt"; "os")\n@
        func main() { for _, text := range os.Args[1:] { bytes, _ := hex.DecodeString(text)
        if token, err := fencingToken(bytes); err == nil { fmt.Printf("%x\\n", token) } else { fmt.Println("-") } } }"""),
    "typescript": (["node", "main.ts"], """@ for (const text of process.argv.slice(2))
        try { console.log(Buffer.from(fencingToken(Buffer.from(text, 'hex'))).toString('hex')) } catch { console.log('-') }"""),
    "java": ([*JAVA, "Main.java"], """import java.util.*; class Main { @ public static void main(String[] all) { for (String text : all)
        try { System.out.println(HexFormat.of().formatHex(fencingToken(HexFormat.of().parseHex(text)))); }
        catch (IllegalStateException refused) { System.out.println("-"); } } }"""),
}


@activity.defn
async def token() -> str:
    return activity.info().task_token.hex()


@workflow.defn(sandboxed=False)
class Tokens:
    @workflow.run
    async def run(self) -> list[str]:
        ways = workflow.execute_activity, workflow.execute_activity, workflow.execute_local_activity
        return [await execute(token, start_to_close_timeout=timedelta(seconds=10)) for execute in ways]


@pytest.mark.parametrize("language", ["python", "go", pytest.param("typescript", marks=long), pytest.param("java", marks=long)])
async def test_snippet_takes_only_real_tokens_and_fences_the_older(source: Server, tmp_path: Path, language: str) -> None:
    client, (command, program) = await Client.connect(source.address), PROGRAMS[language]
    async with Worker(client, task_queue=language, workflows=[Tokens], activities=[token]):
        tokens = await client.execute_workflow(Tokens.run, id=language, task_queue=language)
    (tmp_path / command[-1]).write_text(program.replace("@", SNIPPETS[language]))
    printed = await asyncio.to_thread(subprocess.check_output, [*command, *tokens, LIKE_TEMPORAL, ""], cwd=tmp_path, text=True, timeout=200)
    older, newer, *others = printed.split()
    assert others == ["-"] * 3
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE documents AS SELECT 1 AS id, '' AS text, x'' AS token")
        rows = [database.execute(SNIPPETS["sql"], {"id": 1, "text": "a", "token": bytes.fromhex(it)}).rowcount for it in (older, newer, older, newer)]
    assert rows == [1, 1, 0, 1]
