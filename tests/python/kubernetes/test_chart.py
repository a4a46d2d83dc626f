"""The Helm chart and docs/operations/kubernetes.md, on the real cluster of ``cluster.sh``.

The tests share one release, and each leaves it whole. The gaps in writes are only printed.
"""

from __future__ import annotations

import contextlib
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

INSTALL = "helm install shop deploy/helm --wait --set image=registry.example.com/tenure:0.4.0"
NODES = ["node1", "node2", "node3"]
ACL_KEYS = {"acl-file", "default.acl"}
MEMBERS = "shop-member-{0,1,2}"
SERVERS = "shop-redis-{0,1,2}"
REWRITE_FILES = f"for pod in {SERVERS}; do redis -h $pod.shop-redis BGREWRITEAOF; done"


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    subprocess.run([Path(__file__).with_name("images.sh")], check=True)
    release = Release("shop", tmp_path_factory.mktemp("shop"))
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
    sentinel = shop.sentinel(shop.password())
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
        ("kubectl exec shop-redis-0 -- redis-cli -e PING", "NOAUTH"),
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
        ("spread=hosts", "/spread"),
        ("existingSecrets.member=absent", "cannot use the Secret absent"),
    ],
)
def test_wrong_value_installs_nothing(shop, tmp_path, value, reason):
    wrong = Release("wrong", tmp_path)
    with pytest.raises(CommandError, match=reason):
        wrong.run(f"{INSTALL} --set {value}")
    assert not wrong.get("statefulset,service -l app.kubernetes.io/instance=shop")["items"]
    assert not wrong.secrets()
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


def test_drain_keeps_the_pods_apart_so_a_node_can_be_lost(shop):
    drain = "kubectl drain --pod-selector 'app.kubernetes.io/component in (member, redis)'"
    with shop.writing(), shop.holding_lock():
        drained = shop.nodes("redis")[shop.settle()]
        other = "node1" if drained != "node1" else "node2"
        try:
            shop.run(f"{drain} {drained}")
            pending = "pods --field-selector status.phase=Pending"
            eventually(lambda: len(shop.get(pending)["items"]) == 2)
            with pytest.raises(CommandError, match="disruption budget"):
                shop.run(f"{drain} {other} --timeout 10s")
        finally:
            shop.run(f"kubectl uncordon {drained} {other}")
    for component in "member", "redis":
        assert sorted(shop.nodes(component).values()) == NODES

    with shop.writing(may_lose=True) as writer:
        lost = shop.nodes("redis")[shop.settle()]
        shop.run(f"node.sh off {lost}")
        try:
            writer.wait_for_writes()
        finally:
            shop.run(f"node.sh on {lost}")
    assert read(shop, "installed") == "yes"


@pytest.mark.parametrize("key", ["redis-password", "replication-password"])
def test_password_rotation_locks_nobody_out_although_pods_restart(shop, key):
    def accepted(password):
        """Returns the share of the pods that let a new connection in."""
        is_client = key == "redis-password"
        pods = [*shop.nodes("redis"), *(shop.nodes("member") if is_client else [])]
        found = []
        for pod in pods:
            port, user = 26379 if "member" in pod else 6379, "default" if is_client else "replica"
            address = shop.address(f"pod/{pod}")
            with (
                contextlib.suppress(redis.AuthenticationError),
                redis.Redis(address, port, username=user, password=password, protocol=2) as client,
            ):
                found += [client.ping()]
        return len(found) / len(pods)

    old = shop.password(key)
    (add,), (remove,) = examples("kubernetes-add-password"), examples("kubernetes-remove-password")
    with shop.writing() as writer:
        shop.run(add.replace("key=redis-password", f"key={key}"))
        new = shop.password(key)
        assert new != old
        eventually(lambda: accepted(new) == 1)
        assert accepted(old) == 1
        shop.run(f"kubectl delete pod shop-member-0 {shop.settle()}")
        shop.settle()
        assert (accepted(old), accepted(new)) == (1, 1)
        writer.reconnect()
        shop.run(f"key={key}; {remove}")
        eventually(lambda: accepted(old) == 0)
        assert accepted(new) == 1
        # The replicas have to authenticate again, and the old primary has never restarted.
        eventually(lambda: shop.run("tenure group switchover cache"))
    assert not [error for error in writer.errors if isinstance(error, redis.AuthenticationError)]
    sentinel = shop.sentinel(shop.password())
    with sentinel.sentinels[0], sentinel.master_for(GROUP) as client:
        assert client.get("installed") == "yes"


def test_blocked_api_makes_the_admin_pod_unready(shop):
    def filter_api(action):
        rule = f"-t mangle {action} FORWARD -p tcp --dport 6443 -j DROP"
        shop.run("; ".join(f"node.sh run {node} iptables {rule}" for node in NODES))

    with shop.writing():
        eventually(shop.is_admin_ready)
        filter_api("-I")
        try:
            shop.run("tenure group switchover cache")
            eventually(lambda: not shop.is_admin_ready())
            described = shop.run("kubectl describe pod -l app.kubernetes.io/component=admin")
            assert "does not lead to the primary" in described
        finally:
            filter_api("-D")
    eventually(shop.is_admin_ready)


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
        shop.run(REWRITE_FILES)
        shop.upgrade(f"--set redis.config='{config}' --set members.resources.requests.cpu=90m")
        # DNS may still have the addresses of the old members.
        shop.run("tenure member list")
    assert shop.secrets() == secrets
    with shop.connect() as client:
        assert client.delete(*keys) == len(keys)
    shop.run(REWRITE_FILES)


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


def test_server_certificate_cannot_administer(shop):
    with pytest.raises(CommandError, match="lacks the `admin` permission"):
        shop.run("""
            kubectl exec shop-redis-0 -- bash -c 'cat /etc/tenure/$POD.{pem,key}' |
              kubectl exec -i deploy/shop-admin -- bash -c 'umask 077; cat >/dev/shm/own
                TENURE_NODE_ID=shop-redis-0 TENURE_TLS_CERT=/dev/shm/own \\
                  TENURE_TLS_KEY=/dev/shm/own tenure acl remove'
        """)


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

    shop.run("mv redis.rdb whole.rdb; head -c -20 whole.rdb >redis.rdb")
    (restore,) = examples("kubernetes-restore-redis")
    with pytest.raises(CommandError, match="RDB ERROR"):
        shop.run(restore)
    with shop.connect() as client:
        assert client.exists(writer.key)

    shop.run("mv whole.rdb redis.rdb")
    shop.run(restore)
    shop.settle()
    for pod in ("shop-redis-0", "shop-redis-2"):
        with shop.connect(f"pod/{pod}") as client:
            assert (client.get("installed"), client.exists(writer.key)) == ("yes", 0)


def test_backup_is_restored_in_a_new_namespace_and_keeps_the_size_of_the_volumes(shop, tmp_path):
    shop.run(*examples("kubernetes-backup"))
    copy = Release("shop", tmp_path, "elsewhere")
    copy.run(f"cp {shop.directory}/{{redis.rdb,secrets.json}} .")
    copy.run(*examples("kubernetes-restore-secrets"))
    # The test's volumes cannot grow, so this claim is larger from the start.
    copy.run("""
        kubectl get configmap -n default shop-restore -o jsonpath='{.data.redis}' |
          sed '/^---/Q; s/2Gi/10Gi/' | kubectl create -f -
    """)
    copy.run(*examples("kubernetes-install"))
    copy.run(*examples("kubernetes-restore-redis"))
    assert (copy.password(), read(copy, "installed")) == (shop.password(), "yes")
    claims = copy.get("pvc -l app.kubernetes.io/component=redis")["items"]
    assert [claim["spec"]["resources"]["requests"]["storage"] for claim in claims] == ["10Gi"] * 3
    copy.run("kubectl delete namespace elsewhere")


def test_members_that_lost_all_volumes_show_it_and_need_no_snapshot(shop):
    with shop.writing():
        shop.run("kubectl delete pvc/data-shop-member-{0,1,2} pod/shop-member-{0,1,2}")
        eventually(lambda: len(shop.run("tenure member list --json").splitlines()) == 3)
        eventually(lambda: not shop.is_admin_ready())
        with pytest.raises(CommandError, match="the members do not know the group"):
            shop.upgrade("")
        shop.run(*examples("kubernetes-recreate-group"))
    assert len(shop.status()["replicas"]) == 3
    assert read(shop, "installed", "pod/shop-redis-2") == "yes"


def test_applied_manifests_install_keep_the_credentials_and_add_a_server(shop, tmp_path):
    applied = Release("shop", tmp_path, "applied")
    (apply,) = examples("kubernetes-apply")
    applied.run(apply)
    with applied.writing():
        before = applied.secrets()
        assert not applied.get("secret -l app.kubernetes.io/instance")["items"]
        applied.run(apply)
        applied.run(apply.replace("deploy/helm", "deploy/helm --set redis.replicas=4"))
        eventually(lambda: len(applied.status()["replicas"]) == 4)
    assert before.items() <= applied.secrets().items()
    applied.run("kubectl delete namespace applied")


def test_conventional_values_apply_to_every_pod_under_a_quota(shop, tmp_path):
    pool = Release("shop", tmp_path, "pool")
    values = {
        "enabled": "true",
        "spread": "zones",
        "nodeSelector.pool": "db",
        "tolerations[0].operator": "Exists",
        "priorityClassName": "db",
        "podAnnotations.team": "db",
        "podSecurityContext.runAsUser": "1234",
        "members.resources.limits.memory": "512Mi",
        "redis.resources.limits.memory": "1Gi",
        "redis.image": "registry.example.com/tenure-redis:0.4.0",
    }
    options = " ".join(f"--set '{name}={value}'" for name, value in values.items())
    pool.run("""
        kubectl create quota team --hard=requests.cpu=8,requests.memory=16Gi,limits.memory=32Gi
        kubectl create priorityclass db
        for node in node{1,2}; do kubectl label node $node pool=db topology.kubernetes.io/zone=$node
        done
        kubectl taint node --all db:NoSchedule
    """)
    try:
        pool.run(f"{INSTALL} {options}")
        pool.run("manifest check | kubectl create -f -")
        pool.run("kubectl wait --for=condition=Ready pod/shop-check --timeout=5m")
    finally:
        pool.run("kubectl taint node --all db-")
    for pod in pool.get("pods")["items"]:
        spec = pod["spec"]
        assert spec["nodeName"] != "node3"
        assert (spec["priorityClassName"], pod["metadata"]["annotations"]["team"]) == ("db", "db")
        assert spec["securityContext"]["runAsUser"] == 1234
    with pool.connect() as client:
        assert eventually(lambda: client.set("written", "yes"))
    pool.run("kubectl delete namespace pool")


def test_second_release_with_valkey_shares_no_credential(shop, tmp_path):
    blog = Release("blog", tmp_path)
    valkey = "--set redis.image=registry.example.com/tenure-valkey:0.4.0"
    blog.run(f"{INSTALL} {valkey} --set 'certificates.clients.orders={{orders-0,orders-1}}'")
    assert "orders-1.key" in blog.secrets()
    assert {key for key, _ in blog.secrets().items() & shop.secrets().items()} == ACL_KEYS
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
    assert own.secrets().keys() == ACL_KEYS
    assert own.secrets()["acl-file"]
    own.run("helm uninstall shop")


def test_defaults_install_on_one_node(shop, tmp_path):
    """This test comes last, because it removes two nodes."""
    shop.run("""
        helm uninstall shop
        for node in node{2,3}; do node.sh off $node; kubectl delete node $node; done
    """)
    single = Release("shop", tmp_path, "single")
    single.run(*examples("kubernetes-install"))
    single.run(*examples("kubernetes-connect"))
    assert read(single, "greeting") == "hello"
