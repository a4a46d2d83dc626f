"""The command neither reinterprets the text that it is given, nor rewrites what it prints."""

from __future__ import annotations

import pytest

import tenure
from shell import LONG_TIMEOUTS, tenure_command

pytestmark = pytest.mark.suite("variants")

TICK = ["--tick", "1970-01-01T00:00Z"]


@pytest.fixture
def command(member):
    def run(verb, *arguments):
        return tenure_command(verb, "--connect", member[1], *LONG_TIMEOUTS, *arguments)

    return run


@pytest.mark.parametrize(
    ("arguments", "name"),
    [
        *(
            ([name], name)
            for name in (r"CORP\tom", r"CORP\nina", r"CORP\xavier", r"C:\users", "a\\")
        ),
        (["--literal", r"\\host\x41"], r"\\host\x41"),
        (["--escaped", r"\\host\x41\t"], "\\hostA\t"),
    ],
)
def test_lock_and_once_mean_the_same_name_as_python(member, command, arguments, name):
    node, _ = member
    with node.lock(name):
        assert command("lock", "-n", "-E", 9, *arguments, "true").returncode == 9
    node.once(name, 0)
    assert command("once", *TICK, "-E", 9, *arguments, "true").returncode == 9


@pytest.mark.parametrize("name", [r"CORP\\tom", r"it\x27s", r"a\u{200b}"])
def test_name_that_may_be_escaped_is_rejected(command, name):
    for result in command("lock", name, "echo", "ran"), command("once", *TICK, name, "echo", "ran"):
        assert (result.returncode, result.stdout) == (64, "")
        assert "pass --literal, or --escaped" in result.stderr


def test_stored_command_is_printed_as_it_is(member, command):
    text = "see `tenure status` first"
    with member[0].lock(text, metadata=text.encode()):
        for arguments in (["locks", "list"], ["exec", "SHOW LOCKS"], ["lock", "-n", text, "true"]):
            result = command(*arguments)
            assert (result.stdout + result.stderr).count(text) == 2, result


LONG_VALUES = {"long": "x" * 50_000, "lines": "x\n" * 60 + "last"}


@pytest.mark.parametrize("kind", LONG_VALUES)
def test_error_quotes_at_most_a_line(command, tmp_path, kind):
    value, file = LONG_VALUES[kind], tmp_path / "file"
    for arguments, contents in [
        *(([f"--set={name}={value}"], "") for name in ("insecure", "max_locks")),
        ([f"--set={value}=1"], ""),
        (["--connect", value], ""),
        (["--timeout", value], ""),
        ([f"--{value}"], ""),
        (["--config", file], f"insecure = {value}"),
    ]:
        file.write_text(contents)
        assert_brief(tenure_command("status", *arguments))
    for arguments, contents in [
        (["acl", "set", file], f"a * {value}"),
        (["acl", "set", file], f"a '{value}' lock"),
        (["acl", "set", file], f"{value} * lock"),
        (["acl", "set", file], f"a quota {value}%"),
        (["once", "--cron", value, "job", "true"], ""),
        (["once", "--cron", f"* * * * {value}", "job", "true"], ""),
        (["once", "--cron", "* * * * *", "--zone", value, "job", "true"], ""),
        (["exec", f"SHOW {value}"], ""),
        (["exec", f"SHOW LOCKS '{value}'"], ""),
        (["exec", f"SHOW LOCKS LIKE '{value}"], ""),
        (["exec", f'SELECT * FROM "{value}"'], ""),
        (["exec", f'SET "{value}" = 1'], ""),
        (["exec", "SHOW LOCKS", f"SET ddl_wait = '{value}'"], ""),
        (["exec", f"SET read_consistency = '{value}'"], ""),
        (["schedule", "show", value], ""),
        (["group", "status", value], ""),
    ]:
        file.write_text(contents)
        assert_brief(command(*arguments))


def assert_brief(result):
    assert result.returncode != 0, result.args
    assert len(result.stderr) < 1000, result.stderr[:200]
    assert "last" not in result.stderr


def test_cause_from_a_library_is_abridged(node):
    with node.orchestrator() as orch, pytest.raises(tenure.InvalidArgumentError) as raised:
        orch.schedule("s", "work", every=60, enabled=LONG_VALUES["long"])
    assert len(str(raised.value)) < 1000
    assert "expected a boolean" in str(raised.value)


@pytest.mark.parametrize("kind", LONG_VALUES)
def test_exception_quotes_at_most_a_line(node, kind):
    value = LONG_VALUES[kind]
    with node.orchestrator() as orch:
        for call in [
            lambda: tenure.Node(gate_mode=value),
            lambda: tenure.Node(etcd=f"ftp://{value}"),
            lambda: tenure.Node(data_dir=f"/dev/null/{value}"),
            lambda: tenure.connect(value),
            lambda: tenure.connect("localhost:1", secret_file=value),
            lambda: node.acquire("k", mode=value),
            lambda: orch.schedule(value, "work", every=60),
            lambda: orch.schedule("s", value, every=60),
            *(
                lambda field=field: orch.schedule(
                    "s", "work", **{"cron": "0 3 * * *", field: value}
                )
                for field in ("cron", "zone", "scope", "retry", "windows", "overlap")
            ),
        ]:
            with pytest.raises((tenure.Error, TypeError)) as raised:
                call()
            assert len(str(raised.value)) < 1000, str(raised.value)[:200]
            assert "last" not in str(raised.value)
