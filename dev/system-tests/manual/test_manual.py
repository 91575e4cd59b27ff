"""Runs the manual's commands from their Markdown, in a copy of the checkout."""

import re
import sys
from pathlib import Path
from time import monotonic

import pytest

from harness.installation import page, until
from harness.markdown import ROOT, Step, has_lines, steps
from harness.terminal import Foreground, Terminal

README = "README.md"
DEVELOP = "docs/outbox/develop.md"
APPLICATION = "127.0.0.1:8000"


def await_lines(dev: Foreground, expected: list[str]) -> None:
    until(str(expected), lambda: has_lines(dev.output(), expected))


def follow(terminal: Terminal, all_steps: list[Step]) -> Foreground | None:
    """`brewctl dev` keeps running, as in a terminal of its own."""
    dev = None
    for step in all_steps:
        if "brewctl dev" in step.script:
            variables, _, options = step.script.partition("brewctl dev")
            dev = terminal.start_dev(f"env {variables} brewctl dev{options}")
            until("the application", lambda: page(APPLICATION, "/"))
            continue

        output = terminal.run(step.script)
        if dev and any(" <- " in line for line in step.expected):
            await_lines(dev, step.expected)
        else:
            assert has_lines(output, step.expected), output
    return dev


def test_demo(terminal: Terminal) -> None:
    terminal.avoid_docker()

    output = terminal.run("brewctl demo")

    assert has_lines(output, steps(README, "Try it")[0].expected), output
    assert max(map(len, output.splitlines())) <= 100, output


@pytest.mark.parametrize("servers", ["docker", "system"])
def test_first_event(terminal: Terminal, servers: str) -> None:
    # The programs are only where `make demo` leaves them.
    terminal.run("mkdir target && mv ../bin target/debug")
    if servers == "system":
        terminal.avoid_docker()
    first_event = steps(README, "Your first event")
    containers = "docker ps --quiet --filter name=brew-dev-"
    others = terminal.run(containers)

    dev = follow(terminal, first_event)

    assert dev and dev.output().count("in Docker") == (2 if servers == "docker" else 0)
    assert dev.press_ctrl_c() == 130
    assert (dev.survivors(), terminal.run(containers)) == ([], others)

    started = monotonic()
    follow(terminal, [first_event[1], Step(first_event[2].script.replace("r-1", "r-2"), first_event[2].expected)])
    terminal.logs.joinpath("second-start.txt").write_text(f"{monotonic() - started:.1f} s to the first event\n")
    assert page(APPLICATION, "/points/customer-7") == "200 20\n"


def test_tutorial(terminal: Terminal) -> None:
    follow(terminal, steps("docs/outbox/tutorial.md"))


def test_example_handler(terminal: Terminal) -> None:
    terminal.run("cd docs/outbox/handlers")
    terminal.run(f"export PATH={Path(sys.executable).parent}:$PATH")

    follow(terminal, steps("docs/outbox/receiver.md", "Example handlers"))

    assert terminal.run('psql "$DATABASE_URL" -Atc "table ratings_seen"') == "r-1\n"


def test_compose_example(terminal: Terminal) -> None:
    _build_images, *rest = steps(DEVELOP, "Compose")
    terminal.callback(terminal.run, "docker compose down --volumes")
    follow(terminal, rest)


@pytest.mark.parametrize(
    ("path", "source"),
    [
        pytest.param(README, "docs/quickstart/app.py", id="readme"),
        pytest.param(DEVELOP, "docs/quickstart/test_app.py", id="develop"),
        pytest.param("docs/outbox/change.md", "docs/outbox/change/services.py", id="change"),
    ],
)
def test_excerpts_are_from_the_example(path: str, source: str) -> None:
    example = [line.strip() for line in (ROOT / source).read_text().splitlines()]
    excerpts = re.findall(r"```python\n(.*?)```", (ROOT / path).read_text(), re.DOTALL)

    assert excerpts
    for excerpt in excerpts:
        assert "\n".join(line.strip() for line in excerpt.splitlines()) in "\n".join(example), excerpt


def test_every_command_of_the_readme_has_a_test() -> None:
    """CI itself runs the first two commands."""
    tested = [steps(README, heading) for heading in ["Try it", "The example shop", "Your first event", "Install"]]
    assert [step for section in tested for step in section] == steps(README)


@pytest.mark.timeout(3600)
def test_slow_install(terminal: Terminal) -> None:
    terminal.run('export CARGO_INSTALL_ROOT="$PWD/installed" PATH="$PWD/installed/bin:$PATH"')
    follow(terminal, steps(README, "Install") + steps(README, "Your first event"))
    assert "/installed/bin/" in terminal.run("command -v brewctl")


@pytest.mark.timeout(3600)
def test_slow_compose_example(terminal: Terminal) -> None:
    terminal.callback(terminal.run, "docker compose down --volumes")
    follow(terminal, steps(DEVELOP, "Compose"))


@pytest.mark.timeout(3600)
def test_slow_shop_in_compose(terminal: Terminal) -> None:
    compose, jaeger, _kubernetes = steps(README, "The example shop")
    terminal.callback(terminal.run, "docker compose down --volumes")
    follow(terminal, [compose, jaeger])


@pytest.mark.timeout(3600)
def test_slow_shop_in_kubernetes(terminal: Terminal) -> None:
    *_, kubernetes = steps(README, "The example shop")
    follow(terminal, [kubernetes])
