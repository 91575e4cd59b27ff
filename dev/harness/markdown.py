"""Reads the commands of the manual, and their expected output."""

import re
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


@dataclass
class Step:
    """A shell block, and the lines of the text block that follows it."""

    script: str
    expected: list[str] = field(default_factory=list)


def steps(path: str, heading: str = "") -> list[Step]:
    text = (ROOT / path).read_text()
    if heading:
        text = text.split(f"\n## {heading}\n")[1].split("\n## ")[0]

    found: list[Step] = []
    for language, body in re.findall(r"^```(\w+)\n(.*?)^```", text, re.MULTILINE | re.DOTALL):
        if language == "sh":
            found.append(Step(body))
        elif language == "text" and found:
            found[-1].expected = body.splitlines()
    assert found
    return found


def has_lines(output: str, expected: list[str]) -> bool:
    """Durations and counts of attempts may differ."""
    varying = re.compile(r"\d+(?= ms| attempt)")
    lines = iter(varying.sub("N", output).splitlines())
    return all(varying.sub("N", line) in lines for line in expected)
