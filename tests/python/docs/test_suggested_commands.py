"""Every ``tenure`` command line in the docs, messages, alerts and status page is a real command."""

from __future__ import annotations

import fnmatch
import functools
import re
from collections.abc import Iterator

import pytest

from paths import ROOT
from shell import tenure_command

pytestmark = pytest.mark.suite("integration")

SOURCES = (
    *("bench", "bindings", "deploy", "docs", "examples"),
    *("include", "integrations", "programs", "python", "scripts", "src"),
)
SUFFIX = re.compile(r"\.([ch](pp)?|js|md|py|rs|service|sh|ya?ml)")

# A code span may continue on the next line. Elsewhere, a command starts where a shell or a string
# literal would start one, and ends with the line or at a shell operator.
COMMAND_LINE = re.compile(
    r"""
    `tenure\s+(?P<span>[^`]+)`
    | (?: ^[ ]*(?:[$#][ ])? | (?<!b)["'(] | /bin/ | Exec\w+= | (?:until|exec|--|&&|[;*])[ ] )
      tenure[ ](?P<line>[a-z-][^\n"'`|;&)\#]*)
    """,
    re.MULTILINE | re.VERBOSE,
)
# Alerts and the page pass the arguments to a function that adds the program and its --connect.
PREFIXING_CALL = re.compile(r"""\b(?:command\(\s*status,\s*(?:&format!\(\s*)?|tenure\(\s*)["`]""")
JS_CHOICE = re.compile(r'\$\{[\w.]+ \? "([^"]*)" : "([^"]*)"\}')
PLACEHOLDER = re.compile(r"[A-Z\[{$]|\.\.\.")


def suggestions() -> Iterator[tuple[str, list[str]]]:
    """Yields the file and the arguments of each command line."""
    paths = [*ROOT.rglob("*.md"), *(path for name in SOURCES for path in (ROOT / name).rglob("*"))]
    for path in paths:
        if SUFFIX.fullmatch(path.suffix):
            text = re.sub(r"\\\n\s*", "", path.read_text())
            text = PREFIXING_CALL.sub('"tenure ', text)
            for variant in {JS_CHOICE.sub(r"\1", text), JS_CHOICE.sub(r"\2", text)}:
                for match in COMMAND_LINE.finditer(variant):
                    yield str(path.relative_to(ROOT)), (match["span"] or match["line"]).split()


@functools.cache
def grammar(*command: str) -> tuple[set[str], dict[str, bool]]:
    """Returns a command's subcommands, and for each option whether it takes a value."""
    result = tenure_command(*command, "-h")
    assert result.returncode == 0, result
    # The top level lists its commands under several headings.
    sections = re.findall(
        r"^(?!\w* ?[Oo]ptions|Arguments|Ex)[\w ]+:\n(?:  .*\n)+", result.stdout, re.M
    )
    listing = "".join(sections)
    options = {
        name: bool(value)
        for names, value in re.findall(r"^ {2,6}(-[\w-]+(?:, -[\w-]+)?)( <)?", result.stdout, re.M)
        for name in names.split(", ")
    }
    return set(re.findall(r"^  ([a-z-]+)", listing, re.MULTILINE)), options


def mistake(arguments: list[str]) -> str | None:
    """Returns why the parser would reject the subcommands or options, if it would."""
    command: list[str] = []
    words = iter(arguments)
    for word in words:
        subcommands, options = grammar(*command)
        name = word.strip("[],").partition("=")[0]
        if word == "--" or (subcommands and PLACEHOLDER.match(word)):
            break
        if re.match(r"--?[a-zA-Z]", name):
            # A format string may leave part of the option open, as in `--no-{}`.
            known = fnmatch.filter(options, name.replace("{}", "*"))
            if not known:
                return f"unknown option {name}"
            if options[known[0]] and "=" not in word:
                next(words, None)
        elif word in subcommands:
            command.append(word)
        elif subcommands:
            return f"unknown subcommand {word}"
    return None


@pytest.mark.suite("variants")
def test_suggested_commands_exist() -> None:
    found = list(suggestions())
    # Guards against a pattern that no longer matches one kind of source.
    assert {
        ("README.md", "group", "create"),
        ("deploy/tenure@.service", "node", "--config"),
        ("src/status/configuration_alerts.rs", "group", "alter"),
        ("src/http/page/work.js", "schedule", "resume"),
    } <= {(file, *arguments[:2]) for file, arguments in found}
    assert [
        f"{file}: tenure {' '.join(arguments)}: {reason}"
        for file, arguments in found
        if (reason := mistake(arguments))
    ] == []


@pytest.mark.parametrize(
    "stale", ["members", "group orders", "locks --waiters", "member list --remove c"]
)
def test_stale_command_is_detected(stale: str) -> None:
    assert mistake(stale.split())
