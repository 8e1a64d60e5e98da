"""Flags whose bare number has a unit take durations too."""

from pathlib import Path

from support import Server
from test_settings import check, mainstay


def test_the_threshold_of_slow_calls(tmp_path: Path) -> None:
    for value in ("500", '"500"', '"1.5s"', '"1m 30s"'):
        assert check(tmp_path, f"log-slow-ms = {value}")[0] == 0, value
    status, said = check(tmp_path, 'log-slow-ms = "500us"')
    assert status == 1 and "whole milliseconds" in said


def test_the_times_of_a_benchmark(tmp_path: Path, server: Server) -> None:
    ended = mainstay(tmp_path, "bench", "--address", server.address, "--clients", "1", "--count", "1", "--duration", "1m", "--warmup", "10ms",
                     "--open", "1", "--open-delay", "14d")
    assert ended.returncode == 0, ended.stderr
    for flag, value in (("--open-delay", "1.5s"), ("--open-delay", "4294967296"), ("--warmup", "inf")):
        ended = mainstay(tmp_path, "bench", "--address", server.address, flag, value)
        assert ended.returncode == 2 and flag in ended.stderr
