"""The etcd backend with passwords, and after etcd has lost its data."""

from __future__ import annotations

import contextlib
import time

import pytest

import native
import tenure
from etcdserver import EtcdServer
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("etcd")

PASSWORD = "correct-horse"


@pytest.fixture
def server(request, tmp_path):
    options = ["--bcrypt-cost=4"]
    if getattr(request, "param", "simple") == "jwt":
        key = tmp_path / "jwt.key"
        native.run(["openssl", "genrsa", "-out", key, "2048"])
        options.append(f"--auth-token=jwt,priv-key={key},sign-method=RS256,ttl=3s")
    with EtcdServer(tmp_path, *options) as server:
        server.start()
        yield server


@pytest.fixture
def login(tmp_path):
    file = tmp_path / "password"
    file.touch(0o600)
    file.write_text(f"{PASSWORD}\n")
    return {"etcd_user": "app", "etcd_password_file": file}


def next_token(node: tenure.Node) -> int:
    grant = wait_until(lambda: node.try_acquire("key", ttl=10))
    with contextlib.suppress(tenure.UnavailableError):
        grant.release()
    return grant.token


@pytest.mark.parametrize("server", ["simple", "jwt"], indirect=True)
def test_node_authenticates_again_whenever_its_token_stops_working(server, login):
    def change_password():
        server.ctl("--user root:root user passwd app --interactive=false", input="new\n")
        login["etcd_password_file"].write_text("new")

    events = [
        lambda: server.require_password("app", PASSWORD, "tenure/locks/"),
        lambda: time.sleep(4),  # A JWT expires.
        lambda: server.ctl("--user root:root role add other"),
        lambda: (server.kill(), server.start()),
        change_password,
        lambda: server.ctl("--user root:root auth disable"),
    ]
    with tenure.Node(etcd=server.url, **login) as node:
        tokens = [next_token(node)]
        for event in events:
            event()
            tokens.append(next_token(node))
    assert tokens == sorted(set(tokens))


def test_errors_name_the_setting_but_not_the_password(server, login):
    server.require_password("app", "another", "tenure/locks/")

    def fails(cause, **settings):
        with pytest.raises(tenure.Error, match=cause) as failure:
            tenure.Node(**{"etcd": server.url, **settings})
        assert PASSWORD not in str(failure.value)

    fails("check etcd_user and etcd_password_file", **login)
    fails("requires etcd_password_file", etcd_user="app")
    fails("requires the etcd setting", etcd=None, **login)
    fails("must not contain credentials", etcd=f"http://app:{PASSWORD}@db:2379")
    login["etcd_password_file"].write_text("\n")
    fails("must contain a password", **login)
    login["etcd_password_file"].chmod(0o644)
    fails("chmod 600", **login)


def test_tokens_keep_increasing_after_each_rebuild(server):
    server.advance_revision()
    with tenure.Node(etcd=server.url) as survivor:
        tokens = [next_token(survivor)]
        for _ in range(2):
            server.rebuild()
            with tenure.Node(etcd=server.url) as newcomer:
                early = newcomer.acquire("other", ttl=LIMIT, timeout=LIMIT)
                tokens += [next_token(survivor), next_token(newcomer)]
                assert survivor.holder("other").token == early.token
    assert tokens == sorted(set(tokens))


def test_auth_token_from_before_a_rebuild_is_replaced(server, login):
    server.advance_revision()
    server.require_password("app", PASSWORD, "tenure/locks/")
    with tenure.Node(etcd=server.url, **login) as node:
        before = next_token(node)
        server.rebuild()
        server.require_password("app", PASSWORD, "tenure/locks/")
        assert next_token(node) > before
