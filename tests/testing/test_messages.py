"""A mistake in a file for the testing tools gets a message that names its cause."""

from pathlib import Path

import pytest
from programs import mainstay, python, start_workflow
from support.long_suite import long

FENCE = "this line belongs to a page about the file"
NO_BREAK_SPACE = "it has an invisible character (U+00A0)"
NOT_UTF8 = "a character is not UTF-8; save the file as UTF-8"


def test_an_exception_that_matches_nothing_is_a_warning(tmp_path: Path) -> None:
    (tmp_path / "mainstay-test.toml").write_text('spare.print_label = "a"\nspare.PrintLabel = "b"\nmay-differ.Auction = "c"\n')
    ran = mainstay("test", "--seeds", 1, "--may-fail", "Flaky", "--", "sh", "-c", start_workflow("PrintLabel"), cwd=tmp_path)

    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert 'warning: spare.print_label matches no type that the tests ran; did you mean "PrintLabel"?' in ran.stdout
    assert "warning: no effect, since the tests ran no such type: may-fail.Flaky, may-differ.Auction\n" in ran.stdout
    assert "spare.PrintLabel" not in ran.stdout


@long
def test_an_exception_is_compared_with_activities_too(tmp_path: Path) -> None:
    flags = ["--seeds", 1, "--spare", "Reserve", "--spare", "reserve", "--may-fail", "reserve"]
    said = mainstay("test", *flags, "--", *python("endless"), "counts", cwd=tmp_path).stdout

    assert 'spare.Reserve matches no type that the tests ran; did you mean "reserve"?' in said and "spare.reserve" not in said, said
    assert "may-fail.reserve names an activity, and has no effect" in said


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ('spare.a =\u00a0"b"', NO_BREAK_SPACE),
        ('spare.a\u00a0= "b"', NO_BREAK_SPACE),
        ('```toml\nspare.a = "b"\n```', FENCE),
        ("spare.a = \u201cb\u201d", "is a quote of a word processor"),
        ('spare.mail.send = "b"', 'a type with a dot needs quotes; write spare."mail.send"'),
        ('spar.a = "it\u2019s"', "unknown field `spar`"),
    ],
)
def test_a_mistake_in_the_project_file(tmp_path: Path, line: str, cause: str) -> None:
    (tmp_path / "mainstay-test.toml").write_text(f"# ours\n{line}\n", encoding="utf-8")
    ran = mainstay("test", "--", "true", cwd=tmp_path)
    assert ran.returncode == 2 and "mainstay-test.toml, line 2: " in ran.stderr and cause in ran.stderr, ran.stderr


@pytest.mark.parametrize(("content", "cause"), [(b"\nagain | caf\xe9 | p\n", NOT_UTF8), (b"\n```\nagain | w | p\n```\n", FENCE)])
def test_a_mistake_in_a_file_of_faults(tmp_path: Path, content: bytes, cause: str) -> None:
    (tmp_path / "faults.txt").write_bytes(content)
    ran = mainstay("test", "--faults", "faults.txt", "--", "true", cwd=tmp_path)
    assert ran.returncode == 2 and f"line 2: {cause}" in ran.stderr, ran.stderr


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b'{"events": [\n{"eventId": "caf\xe9"}]}', f"line 2: {NOT_UTF8}"),
        (b'```json\n{"events": []}\n```\n', FENCE),
        (b'{"events":\xc2\xa0[]}', NO_BREAK_SPACE),
    ],
)
def test_a_mistake_in_a_history(tmp_path: Path, content: bytes, cause: str) -> None:
    (tmp_path / "history.json").write_bytes(content)
    ran = mainstay("view", "--no-browser", "history.json", cwd=tmp_path, within_s=60)
    assert ran.returncode == 1 and cause in ran.stderr, ran.stderr
