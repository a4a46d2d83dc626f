"""Discovery has the commands and the reply fields of a real Sentinel."""

from __future__ import annotations

import contextlib
import shutil

import pytest
import redis
from kvgate import TARGET
from redis_group import (
    GROUP,
    MANAGERS,
    MODULE,
    SERVER,
    Manager,
    RedisGroup,
    call,
    connect,
    parse_info,
    wait_for,
)

import native

pytestmark = pytest.mark.suite("redis")

PROGRAMS = {"system": SERVER, "redis": str(TARGET / "tools/redis/bin/redis-server")}
REQUESTS = f"""
    HELLO 2; PING; AUTH default any; ROLE; INFO; CLIENT ID; CLIENT SETNAME app; CLIENT GETNAME;
    CLIENT INFO; CLIENT SETINFO LIB-NAME test; CLIENT NO-EVICT ON; CLIENT NO-TOUCH ON;
    CLIENT TRACKING ON OPTIN; CLIENT CACHING YES; CLIENT GETREDIR; CLIENT TRACKING OFF;
    CLIENT TRACKINGINFO; CLIENT REPLY ON; SENTINEL MYID; SENTINEL MASTERS; SENTINEL MASTER {GROUP};
    SENTINEL REPLICAS {GROUP}; SENTINEL SLAVES {GROUP}; SENTINEL SENTINELS {GROUP};
    SENTINEL GET-MASTER-ADDR-BY-NAME {GROUP}; SENTINEL CKQUORUM {GROUP};
    SUBSCRIBE +sdown; UNSUBSCRIBE +sdown; PSUBSCRIBE +no*; PUNSUBSCRIBE +no*
"""
"""One connection sends these in turn."""
UNSUPPORTED = {
    "administers the Sentinel": "acl shutdown sentinel|failover sentinel|monitor sentinel|remove "
    "sentinel|set sentinel|config sentinel|reset sentinel|flushconfig",
    "is sent by other Sentinels": "publish sentinel|is-master-down-by-addr",
    "debugs the Sentinel": "sentinel|debug sentinel|simulate-failure sentinel|info-cache "
    "sentinel|pending-scripts",
    "concerns other connections": "client|list client|kill client|pause client|unpause "
    "client|unblock",
    "is documentation": "command sentinel|help client|help",
}


@pytest.fixture(params=PROGRAMS)
def groups(request, tmp_path_factory):
    """A group under Sentinel, and one under Tenure. Each test has its own, since one kills them."""
    native.built(MODULE, "redis-module")
    program = PROGRAMS[request.param]
    assert shutil.which(program), "`make test-all PARTS=redis` installs it"
    with contextlib.ExitStack() as stack:
        yield [
            stack.enter_context(RedisGroup(tmp_path_factory.mktemp("g"), manager, program=program))
            for manager in (Manager.SENTINEL, Manager.TENURE)
        ]


def shape(reply):
    """Returns the types in a reply, and the names of its fields."""
    if not isinstance(reply, list):
        return type(reply)
    if "flags" in reply[::2] or "server" in reply[::2]:
        return {name: shape(value) for name, value in zip(reply[::2], reply[1::2], strict=True)}
    return [shape(item) for item in reply]


def shapes(group, requests):
    def ask(request):
        connection.send_command(*request)
        try:
            return shape(connection.read_response())
        except redis.ResponseError as error:
            return error

    with connect(group.sentinels[0]) as connection:
        return {" ".join(request): ask(request) for request in requests}


def test_every_command_is_compared_or_unsupported(groups):
    requests = [request.lower().split() for request in REQUESTS.split(";")]
    known = {name for words in requests for name in (words[0], "|".join(words[:2]))}
    unsupported = " ".join(UNSUPPORTED.values()).split()
    commands = groups[0].call(MANAGERS[0], "COMMAND", "LIST")
    missing = {c for c in commands if c not in unsupported and c.split("|")[0] not in unsupported}
    assert missing - known == set()


def test_replies_have_the_same_types_and_fields(groups):
    def shapes_once_up(group):
        def attempt():
            replies = shapes(group, [request.split() for request in REQUESTS.split(";")])
            # A server that is down, or has not yet synchronized, has another field.
            is_up = "s-down-time" not in repr(replies)
            return is_up and len(replies[f"SENTINEL REPLICAS {GROUP}"]) == 2 and replies

        return wait_for(attempt, "all servers to be up")

    real, ours = map(shapes_once_up, groups)
    assert [request for request, reply in ours.items() if isinstance(reply, Exception)] == []
    # An old Sentinel does not know every request.
    real = {request: reply for request, reply in real.items() if not isinstance(reply, Exception)}
    assert {request: ours[request] for request in real} == real
    real, ours = (parse_info(call(g.sentinels[0], "INFO", "sentinel")) for g in groups)
    assert real.keys() - ours.keys() <= {"sentinel_total_tilt"}


def test_replies_can_be_turned_off(groups):
    requests = "CLIENT REPLY SKIP\nPING\nCLIENT GETNAME\nCLIENT REPLY OFF\nPING\nCLIENT REPLY ON\n"
    for group in groups:
        with connect(group.sentinels[0]) as connection:
            connection.send_packed_command([requests.encode()])
            assert [connection.read_response() for _ in range(2)] == [None, "OK"]


def test_servers_that_are_down_have_the_same_fields(groups):
    def fields_when_down(group):
        def down(*request):
            rows = call(group.sentinels[0], "SENTINEL", *request)
            rows = [dict(zip(row[::2], row[1::2], strict=True)) for row in rows]
            return rows if all("s_down" in row["flags"] for row in rows) else None

        primary = group.wait_converged()
        group.kill(*group.others(primary))
        replica, _ = wait_for(lambda: down("REPLICAS", GROUP), "the replicas to be down")
        group.kill(primary)
        (primary,) = wait_for(
            lambda: [row for row in down("MASTERS") or [] if "o_down" in row["flags"]],
            "the primary to be down",
        )
        first = int(replica["s-down-time"])
        wait_for(lambda: int(down("REPLICAS", GROUP)[0]["s-down-time"]) > first, "time to pass")
        # Sentinel adds this field during each of its futile attempts to fail over.
        return replica.keys(), primary.keys() - {"failover-state"}

    real, ours = map(fields_when_down, groups)
    assert ours == real
