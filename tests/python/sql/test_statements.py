"""Administrative statements through ``node.admin.execute`` and ``tenure exec``."""

from __future__ import annotations

import pty
import signal
import subprocess
import threading

import pytest

import tenure
from shell import LONG_TIMEOUTS, start, tenure_command
from tenure import _core
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")


def run_exec(address, *statements):
    return tenure_command("exec", "--connect", address, *LONG_TIMEOUTS, *statements)


def start_exec(address, *statements):
    return start("exec", "--connect", address, *LONG_TIMEOUTS, *statements, stdin=subprocess.PIPE)


def test_transaction_block_is_scoped_to_one_command(member):
    node, address = member
    create = "CREATE COLLECTION orders AS 'a'"
    unfinished = run_exec(address, "BEGIN", create)
    assert unfinished.returncode == 1
    assert "COMMIT is missing" in unfinished.stderr
    assert node.admin.execute("SHOW OBJECTS").rows == ()
    committed = run_exec(address, "BEGIN", create, "COMMIT")
    assert committed.returncode == 0
    assert "no catalog host is running to validate this object kind" in committed.stderr
    assert [row["name"] for row in node.admin.execute("SHOW OBJECTS").dicts()] == ["orders"]
    with pytest.raises(tenure.MisuseError, match=r"node.admin.statements\(\)"):
        node.admin.execute("BEGIN")


def test_statement_needs_no_shell_quotes(member):
    _, address = member

    def show_members():
        shown = run_exec(address, "SHOW", "MEMBERS", "LIMIT", "1")
        assert shown.returncode == 0
        return shown.stdout

    # A member that responds late is listed as unreachable.
    wait_until(lambda: "healthy" in show_members())


def objects(node):
    return {row["name"]: row["payload"] for row in node.admin.execute("SHOW OBJECTS").dicts()}


def test_statements_of_a_script_may_span_or_share_lines(member):
    node, address = member
    script = """-- of the shop

        CREATE COLLECTION orders AS 'a;
        b'
        CREATE INDEX by_day ON orders AS 'c'; CREATE COLLECTION bills
          AS 'd'
        DROP COLLECTION orders
          -- with its index
          CASCADE
        DROP COLLECTION missing
        DROP COLLECTION bills
    """
    command = start_exec(address)
    out, err = command.communicate(script, LIMIT)
    assert (command.returncode, out) == (1, "CREATE\nCREATE\nCREATE\nDROP\n")
    assert "stopped at this statement: DROP COLLECTION missing\n" in err
    assert objects(node) == {"bills": "d"}


@pytest.mark.parametrize("rest", ["DORP COLLECTION a", "DRY RUN", "DROP COLLECTION 'a", "BEGIN"])
def test_script_with_a_mistake_executes_nothing(member, rest):
    node, address = member
    create = "CREATE COLLECTION a AS 'a'"
    piped = start_exec(address)
    assert piped.communicate(f"{create}\n{rest}\n", LIMIT)[0] == ""
    assert piped.returncode == run_exec(address, create, rest).returncode != 0
    assert objects(node) == {}


def test_terminal_executes_at_each_semicolon_until_a_signal(member):
    ours, theirs = pty.openpty()
    with (
        open(ours, "w") as keyboard,
        open(theirs) as terminal,
        start("exec", "--connect", member[1], *LONG_TIMEOUTS, stdin=terminal) as command,
    ):
        try:
            print("BEGIN\nREAD ONLY;\nSHOW transaction_read_only;", file=keyboard, flush=True)
            assert [command.stdout.readline() for _ in range(3)][::2] == ["BEGIN\n", "on\n"]
        finally:
            command.terminate()
        assert command.wait(LIMIT) == -signal.SIGTERM


def test_long_ddl_wait_names_the_lagging_hosts(member):
    node, address = member
    blocked = threading.Event()

    def apply(batch):
        if batch.effects:
            blocked.wait(LIMIT)

    with node.catalog(kinds=["collection"], apply=apply):
        wait = f"SET tenure.ddl_wait = {LIMIT:.0f}"
        with start_exec(address, wait, "CREATE COLLECTION orders AS 'a'") as command:
            try:
                message = command.stderr.readline()
            finally:
                blocked.set()
            assert message.startswith("tenure: waiting for a to apply a catalog change")
            assert command.wait(LIMIT) == 0


def test_every_table_is_shown(member):
    node, address = member
    with tenure.connect(address, node_id="b", request_timeout=LIMIT) as client:
        for process in (node, client):
            for name, *_ in _core.tables():
                # A client cannot list the gates if the member responds late.
                tag = wait_until(lambda p=process, n=name: p.admin.execute(f"SHOW {n}").tag)
                assert tag == "SHOW"
        (peer,) = client.admin.execute("SHOW PEERS").dicts()
    assert (peer["node"], peer["peer"], peer["address"]) == ("b", "a", address)


def test_like_matches_a_binary_lease_key(member):
    node, _ = member
    with node.granter("controller", ttl=600, timeout=LIMIT) as granter:
        for key in (b"other", b"primary", b"p\xff", b"q\xff"):
            granter.promote(key, "a")

        def keys(statement):
            return [row["lease_key"] for row in node.admin.execute(statement).dicts()]

        assert keys("SHOW LEASES") == ["other", "primary", r"\x70ff", r"\x71ff"]
        assert keys("SHOW LEASES LIKE 'o%'") == ["other"]
        assert keys("SHOW LEASES LIKE 'p%'") == ["primary", r"\x70ff"]


def test_like_matches_a_name_that_is_shown_in_hex(member):
    node, _ = member
    node.admin.execute(r"""CREATE COLLECTION "\xy" AS 'a'""")

    def names(statement):
        return [row["name"] for row in node.admin.execute(statement).dicts()]

    assert names("SHOW OBJECTS") == [r"\x5c7879"]
    assert names(r"SHOW OBJECTS LIKE '\xy%'") == [r"\x5c7879"]
    assert names(r"SHOW OBJECTS LIKE '\x5%'") == []


def test_host_that_cannot_apply_a_change_is_named_with_its_error(member):
    node, _ = member

    def apply(batch):
        if batch.effects:
            raise ValueError("no definition")

    with node.catalog(kinds=["collection"], apply=apply):
        statements = node.admin.statements()
        statements.execute("SET tenure.ddl_wait = 0")
        statements.execute("CREATE COLLECTION orders AS '?'")

        def error_message():
            try:
                statements.execute("ALTER COLLECTION orders AS '!'")
            except tenure.errors.NotConvergedError as error:
                return "no definition" in str(error) and str(error)

        assert "cannot apply a change" in wait_until(error_message, "the host reports its error")

        def alerts():
            items = node.admin.execute("SHOW ALERTS").dicts()
            return [item["text"] for item in items if item["id"] == "host_stalled"]

        assert "no definition" in wait_until(alerts, "the alert is raised")[0]


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("RELEASE LOCK orders/mastre", 'did you mean "orders/master"?'),
        ("REVOKE LOCK order/master", 'did you mean "orders/master"?'),
        ("RELEASE LOCK backup", 'lock "backup" is not held ('),
        ("PAUSE SCHEDULE nigthly", 'did you mean "nightly"?'),
        ("RESUME SCHEDULE nightli", 'did you mean "nightly"?'),
        ("RUN SCHEDULE nightlyy", 'did you mean "nightly"?'),
        ("DROP SCHEDULE nihtly", 'did you mean "nightly"?'),
        ("DROP COLLECTION bils", 'did you mean "bills"?'),
        ("ALTER COLLECTION bill AS 'b'", 'did you mean "bills"?'),
        ("TRANSFER LEADER TO nobody", "nobody is not a member"),
        ("DRAIN NODE nobody", "nobody is not registered"),
        ("UNDRAIN NODE nobody", "nobody is not registered"),
        ("DECOMMISSION NODE nobody", "nobody is not registered"),
        ("DECOMMISSION NODE nobody DRY RUN", "nobody is not registered"),
        ("MOVE SHARD 1 TO nowhere", '"nowhere" does not exist'),
        ("ABORT MIGRATION 7", "migration does not exist"),
    ],
)
def test_unknown_name_is_an_error(member, statement, message):
    node, address = member
    run = '{"tasks": [{"kind": "t"}], "every_ms": 60000, "scope": "singleton"}'
    node.admin.execute("CREATE COLLECTION bills AS 'a'")
    node.admin.execute(f"CREATE SCHEDULE nightly AS '{run}'")
    with node.shards() as shards:
        shards.define(4)
    with node.lock("orders/master"):
        result = run_exec(address, statement)
        assert result.returncode in (1, 64)
        assert message in result.stderr
        assert node.holder("orders/master") is not None


def test_if_exists_ignores_missing_objects(member):
    node, address = member
    for verb in ("RELEASE", "REVOKE"):
        result = run_exec(address, f"{verb} LOCK IF EXISTS gone")
        assert (result.returncode, result.stdout) == (0, "no rows\n")
    node.admin.execute("CREATE COLLECTION bills AS 'a'")
    for _ in range(2):
        assert run_exec(address, "DROP COLLECTION IF EXISTS bills").returncode == 0
