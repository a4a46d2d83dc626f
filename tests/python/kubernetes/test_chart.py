"""The Helm chart and docs/operations/kubernetes.md, on the real cluster of ``cluster.sh``.

The tests share one release, and each leaves it whole. The gaps in writes are only printed.
"""

from __future__ import annotations

import os
import re
import subprocess
import time
import urllib.request
from pathlib import Path

import pytest
import redis
from helm_release import GROUP, PATIENCE_S, CommandError, Release, eventually

import tenure
from docpages import examples
from paths import DEV_BUILD
from waiting import LIMIT

pytestmark = [
    pytest.mark.suite("kubernetes"),
    pytest.mark.timeout(3 * PATIENCE_S),
    # Anywhere else, kubectl would use the developer's own cluster.
    pytest.mark.skipif("TEST_CLUSTER" not in os.environ, reason="must run inside cluster.sh"),
]

INSTALL = "helm install shop deploy/helm --wait --set image=registry.example.com/tenure:0.1.0"
MEMBERS = "shop-member-{0,1,2}"
SERVERS = "shop-redis-{0,1,2}"


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    subprocess.run([Path(__file__).with_name("images.sh")], check=True)
    release = Release("shop", tmp_path_factory.mktemp("shop"))
    release.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
    release.run(*examples("kubernetes-install"))
    with release.connect() as client:
        assert client.set("installed", "yes")
    return release


def metrics(release, pod):
    request = urllib.request.Request(f"http://{release.address(f'pod/{pod}')}:7080/metrics")
    request.add_header("Authorization", f"Bearer {release.password('metrics-token')}")
    with urllib.request.urlopen(request, timeout=LIMIT) as response:
        return response.read().decode()


def read(release, key, target="service/shop-primary"):
    with release.connect(target) as client:
        return eventually(lambda: [client.get(key)])[0]


def test_new_user_writes_deletes_the_primary_and_reads(shop):
    shop.run(*examples("kubernetes-connect"))
    options = {"password": shop.password(), "socket_timeout": 5, "decode_responses": True}
    address = ("shop-sentinel.default.svc.cluster.local", 26379)
    sentinel = redis.Sentinel([address], sentinel_kwargs=options, **options)
    with sentinel.sentinels[0], sentinel.master_for(GROUP) as client:
        assert client.set("discovered", "yes")
        with shop.writing():
            assert shop.run(*examples("kubernetes-failover")).endswith("hello")
        assert eventually(lambda: client.get("discovered")) == "yes"
    with shop.connect("service/shop-replicas") as client:
        assert (client.role()[0], client.get("greeting")) == ("slave", "hello")
    assert f'group="{GROUP}"' in metrics(shop, "shop-member-0")
    assert shop.run("helm get metadata shop").count(f"VERSION: {tenure.__version__}") == 2


def test_servers_have_the_least_access(shop):
    assert "shop-ca" not in str([pod["spec"] for pod in shop.get("pods")["items"]])
    can_i = "kubectl auth can-i --as system:serviceaccount:default:shop-redis"
    assert shop.run(f"{can_i} patch pod/shop-redis-0") == "yes"
    for denied, message in [
        (f"{can_i} patch pod/shop-member-0", "\nno"),
        (f"{can_i} get secret/shop-ca", "\nno"),
        ("kubectl get serviceaccount shop-prepare", "not found"),
        ("kubectl exec shop-redis-0 -- ls /var/run/secrets", "No such file"),
        ("kubectl exec shop-member-0 -- touch /file", "Read-only"),
        ("kubectl exec shop-redis-0 -- env -u REDISCLI_AUTH redis-cli -e PING", "NOAUTH"),
    ]:
        with pytest.raises(CommandError, match=message):
            shop.run(denied)


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        ("image=", "image: set it"),
        ("redis.replica=5", "'replica' not allowed"),
        ("redis.replicas=17", "/redis/replicas': maximum"),
        ("redis.leaseTtlSeconds=11", "/redis/leaseTtlSeconds': maximum"),
        ("members.replicas=2", "/members/replicas': minimum"),
        ("members.storage=2GB", "'2GB' does not match"),
        ("certificates.clients.app={admin}", "uses the name admin"),
        ("existingSecrets.member=absent", "cannot use the Secret absent"),
    ],
)
def test_wrong_value_installs_nothing(shop, tmp_path, value, reason):
    wrong = Release("wrong", tmp_path)
    with pytest.raises(CommandError, match=reason):
        wrong.run(f"{INSTALL} --set {value}")
    assert not wrong.get("statefulset,service,secret -l app.kubernetes.io/instance=shop")["items"]
    wrong.run("helm uninstall shop --ignore-not-found")
    wrong.run("kubectl delete job -l app.kubernetes.io/instance=shop")


@pytest.mark.parametrize("value", ["redis.image", "redis.group=other"])
def test_upgrade_that_would_abandon_the_data_is_refused(shop, value):
    name, _, text = value.partition("=")
    with pytest.raises(CommandError, match=f"cannot .* {name}"):
        shop.upgrade(f"--set {name}={text}")
    assert read(shop, "installed") == "yes"


@pytest.mark.parametrize(
    "change",
    [
        "tenure group switchover cache",
        "kubectl delete pvc/data-$replica pod/$replica",
        "kubectl delete pvc/data-$primary pod/$primary",
    ],
)
def test_planned_change_loses_no_write(shop, change):
    with shop.writing():
        primary = shop.settle()
        replica = "shop-redis-1" if primary == "shop-redis-0" else "shop-redis-0"
        shop.run(f"primary={primary} replica={replica}; {change}")
    for pod in (primary, replica):
        assert read(shop, "installed", f"pod/{pod}") == "yes"


def test_drain_evicts_one_pod_of_each_kind(shop):
    shop.run("kubectl drain node --dry-run=client")
    with shop.writing(), shop.holding_lock():
        try:
            shop.run("kubectl drain node --pod-selector tenure/role=primary")
            selector = "'app.kubernetes.io/component in (member, redis)'"
            with pytest.raises(CommandError, match="disruption budget"):
                shop.run(f"kubectl drain node --pod-selector {selector} --timeout 5s")
            pending = "pods --field-selector status.phase=Pending"
            eventually(lambda: len(shop.get(pending)["items"]) == 2)
        finally:
            shop.run("kubectl uncordon node")


@pytest.mark.parametrize(
    "fault",
    [
        "kill -9 $process",
        "nsenter -n -t $process ip link set eth0 down; kubectl delete pod $primary --force",
        f"kubectl delete pod {MEMBERS} {SERVERS}",
    ],
    ids=["crash", "cut-off", "every-pod"],
)
def test_failure_stays_within_the_bound(shop, fault):
    with shop.writing(may_lose=True):
        primary = shop.settle()
        shop.run(f"primary={primary} process={shop.process_of(primary)}; {fault}")
    assert read(shop, "installed") == "yes"


def test_primary_that_stays_cut_off_leaves_its_service(shop):
    with shop.writing(may_lose=True):
        primary = shop.settle()
        shop.run(f"nsenter -n -t {shop.process_of(primary)} ip link set eth0 down")
        labelled = "kubectl get pods -o name -l app.kubernetes.io/instance=shop,tenure/role=primary"
        eventually(lambda: primary not in shop.run(labelled))
        shop.run(f"kubectl delete pod {primary}")


def test_loss_of_all_members_rejects_no_write(shop):
    # No lock survives an outage that is longer than its TTL.
    options = ("--ttl=1000", "--set=session_ttl_ms=1000000")
    with shop.writing() as writer, shop.holding_lock(*options):
        epoch = shop.status()["epoch"]
        shop.run(f"kubectl delete pod {MEMBERS}")
    assert shop.status()["epoch"] == epoch
    assert [error for error in writer.errors if not isinstance(error, redis.TimeoutError)] == []


def test_update_of_members_and_slowly_loading_servers_keeps_writes_and_locks(shop):
    keys = {f"key{number}": number for number in range(10_000)}
    with shop.connect() as client:
        client.mset(keys)
    # A new pod loads these keys twice, in 10 s each: from its disk, and then from the primary.
    config = "key-load-delay 1000\nloading-process-events-interval-bytes 1024"
    secrets = shop.secrets()
    with shop.writing(), shop.holding_lock():
        shop.run(f"for pod in {SERVERS}; do kubectl exec $pod -- redis-cli BGREWRITEAOF; done")
        shop.upgrade(f"--set redis.config='{config}' --set members.resources.requests.cpu=90m")
        # DNS may still have the addresses of the old members.
        shop.run("tenure member list")
    assert shop.secrets() == secrets
    with shop.connect() as client:
        assert client.delete(*keys) == len(keys)
    shop.run(f"for pod in {SERVERS}; do kubectl exec $pod -- redis-cli BGREWRITEAOF; done")


def test_group_grows_and_shrinks_with_the_primary_on_the_last_pod(shop):
    with shop.writing():
        shop.run(*examples("kubernetes-upgrade"))
        assert read(shop, "installed", "pod/shop-redis-4") == "yes"
        eventually(lambda: shop.run("tenure group switchover cache --to shop-redis-4"))
        shop.upgrade("--set redis.replicas=3")
        assert len(shop.status()["replicas"]) == 3
        # This server returns with its old volume.
        shop.upgrade("--set redis.replicas=4")
        shop.run("helm rollback shop --wait")
    assert len(shop.status()["replicas"]) == 3


def test_reinstall_continues_with_the_data_and_the_credentials(shop):
    secrets = shop.secrets()
    with shop.writing() as writer:
        shop.run("helm uninstall shop --wait --cascade foreground")
        shop.run(*examples("kubernetes-install"))
        writer.reconnect()
    assert shop.secrets() == secrets


def test_members_are_replaced_added_and_removed(shop):
    def count_members():
        return len(shop.run("tenure member list --json").splitlines())

    with shop.writing(), shop.holding_lock():
        shop.run("kubectl delete pvc/data-shop-member-2 pod/shop-member-2")
        shop.run(*examples("kubernetes-replace-member"))
        shop.run(*examples("kubernetes-add-member"))
        assert count_members() == 4
        with pytest.raises(CommandError, match="first run `tenure member remove shop-member-3`"):
            shop.upgrade("--set members.replicas=3")
        shop.run(*examples("kubernetes-remove-member"))
        assert count_members() == 3


def test_upgrade_renews_certificates_without_a_restart(shop):
    def expiry():
        text = metrics(shop, "shop-member-0")
        (seconds,) = re.findall(r"^tenure_certificate_expiry_seconds\S* (\S+)", text, re.M)
        return time.time() + float(seconds)

    before, containers = expiry(), shop.get("pod shop-member-0")["status"]["containerStatuses"]
    shop.upgrade("--set certificates.renewBeforeDays=9999")
    # This makes the kubelet update the files now, instead of within a minute or two.
    shop.run("kubectl annotate pod shop-member-0 renewed=yes")
    eventually(lambda: expiry() > before + 10)
    assert shop.get("pod shop-member-0")["status"]["containerStatuses"] == containers
    shop.upgrade("--set certificates.renewBeforeDays=365")


def test_backups_of_the_members_and_of_redis_are_restored(shop):
    acl = "admin * admin lock\nshop-redis-* tenure/group/cache serve"
    shop.run(f"echo '{acl}' | kubectl exec -i deploy/shop-admin -- tenure acl set -")
    shop.run(*examples("kubernetes-backup"))
    token = shop.next_token()
    with shop.writing() as writer:
        shop.run(*examples("kubernetes-restore-members"))
        shop.run("tenure group confirm")
    assert shop.run("tenure acl show") == acl
    assert shop.next_token() > token

    shop.run(*examples("kubernetes-restore-redis"))
    shop.settle()
    for pod in ("shop-redis-0", "shop-redis-2"):
        with shop.connect(f"pod/{pod}") as client:
            assert (client.get("installed"), client.exists(writer.key)) == ("yes", 0)


def test_second_release_with_valkey_shares_no_credential(shop, tmp_path):
    blog = Release("blog", tmp_path)
    valkey = "--set redis.image=registry.example.com/tenure-valkey:0.1.0"
    blog.run(f"{INSTALL} {valkey} --set 'certificates.clients.orders={{orders-0,orders-1}}'")
    assert "orders-1.key" in blog.secrets()
    assert set(blog.secrets().values()).isdisjoint(shop.secrets().values())
    with shop.writing(), blog.writing():
        blog.run(*examples("kubernetes-failover"))
    with blog.connect() as client:
        assert (client.info()["server_name"], client.get("installed")) == ("valkey", None)
    with pytest.raises(CommandError, match="certificate"):
        shop.run("tenure member list --connect blog-cluster:7001")
    blog.run("helm uninstall shop")


def test_members_alone_run_with_existing_secrets(shop, tmp_path):
    own = Release("own", tmp_path)
    own.run(f"""
        {DEV_BUILD}/tenure cert init {MEMBERS} --clients admin
        create() {{ kubectl create secret generic "$@"; }}
        create my-member --from-file=certs/{{ca.pem,{MEMBERS}.{{pem,key}}}}
        create my-admin --from-file=certs/{{ca.pem,admin.pem,admin.key}}
        create my-passwords \\
          --from-literal={{redis-password,replication-password,metrics-token}}=0123456789abcdef
        {INSTALL} --set=existingSecrets.{{member=my-member,admin=my-admin,passwords=my-passwords}}
    """)
    assert own.next_token() > 0
    assert own.secrets() == {}
    own.run("helm uninstall shop")
