//! One machine lacks its ACL file. The cluster must stay as closed, and as live, as it was.

use std::sync::Arc;

use tokio::time::sleep;

use super::super::faults::{self, Fault};
use super::super::{Deployment, OPERATOR, SECOND, VARIANTS, run_unbooted};
use crate::base::sync::lock;
use crate::base::{Key, Result, Status, thread};
use crate::ledger::{AclTable, Op};
use crate::node::Node;
use crate::sweep::sweep;

/// Allows all that the deployment does. Like the ACLs of the other faults, it protects [`VAULT`].
const FILE: &str = "* * read lock schedule ddl admin\n* tenure/group/* serve revoke\n* quota 90%";
/// A lock that no client may release by force.
const VAULT: &[u8] = b"vault";
const REFUSED: &str = "refused by the ACL";

/// A member restarts without the file, and is asked to lead, so that the clients turn to it.
const MISSING_ACL_FILE: Fault = Fault {
    name: "missing ACL file",
    apply: |deployment, name| {
        deployment.give_files_to_all_but(&[name]);
        (faults::RESTART.apply)(deployment, name);
        deployment.operate(move |node| {
            thread::sleep(4 * SECOND);
            node.transfer_leader(Some(name))
        });
    },
};

fn break_into_vault(node: &Node) -> Result<()> {
    let op = Op::ForceRelease { key: Key::new(VAULT)?, token: None, delay_ms: None };
    node.session().command(op).map(drop)
}

impl Deployment {
    fn give_files_to_all_but(&self, lacking: &[&str]) {
        for name in self.members {
            let text = if lacking.contains(&name) { "" } else { FILE };
            *lock(&self.machine(name).acl_file) = Arc::new(AclTable::parse(text).unwrap());
        }
    }

    /// Starts the deployment together with the oracle: a client that is never let into the vault.
    async fn start_with_intruder(self: &Arc<Self>) {
        self.heal(&self.names());
        let process = self.machine(OPERATOR).process().unwrap();
        while process.node.get().is_none() {
            sleep(SECOND / 1_000).await;
        }
        self.repeat(&process, |deployment, process| {
            let result = break_into_vault(process.node.get().unwrap());
            assert!(result.is_err(), "a client has done what the ACL forbids");
            let error = result.unwrap_err();
            if error.status() == Status::Forbidden {
                deployment.counts.record(REFUSED);
            }
            deployment.think(SECOND / 2);
        });
        self.start().await;
    }

    /// Checks that the intruder is refused, and not merely unserved, and that the record is intact.
    async fn assert_closed(&self) {
        let before = self.counts.result_count(REFUSED);
        sleep(10 * SECOND).await;
        assert!(self.counts.result_count(REFUSED) > before, "the intruder got no answer");
        for process in self.processes() {
            let Some(member) = process.consensus.get() else { continue };
            let recorded = member.read_local(|ledger| ledger.default_acl()).unwrap();
            assert_eq!(recorded.unwrap().text(), FILE, "{}", process.name);
        }
    }
}

#[test]
#[ignore = "slow"]
fn random_faults_open_no_cluster_in_which_a_file_is_missing() {
    sweep(0..VARIANTS.len() as u64, |seed| {
        run_unbooted(seed, async |deployment| {
            deployment.give_files_to_all_but(&[]);
            deployment.start_with_intruder().await;
            for _ in 0..2 {
                deployment.inject(MISSING_ACL_FILE, deployment.choose(&deployment.members));
                sleep(deployment.up_to(6 * SECOND)).await;
                deployment.run_faults().await;
                deployment.heal(&deployment.names());
                deployment.assert_live(&mut deployment.names()).await;
                deployment.assert_closed().await;
            }
        });
    });
}

#[test]
fn leader_without_the_file_keeps_the_cluster_closed() {
    run_unbooted(0, async |deployment| {
        deployment.give_files_to_all_but(&[]);
        deployment.start_with_intruder().await;
        deployment.inject(MISSING_ACL_FILE, "t3");
        deployment.assert_closed().await;
        assert_eq!(deployment.leader().unwrap().name, "t3");
        deployment.assert_live(&mut deployment.names()).await;
    });
}

#[test]
fn new_cluster_is_closed_from_its_first_request() {
    for lacking in ["t1", "t2", "t3"] {
        run_unbooted(0, async move |deployment| {
            deployment.give_files_to_all_but(&[lacking]);
            deployment.start_with_intruder().await;
            deployment.assert_closed().await;
        });
    }
}

#[test]
fn removal_opens_the_cluster_only_once_no_member_has_a_file() {
    // The command may come from a client, or from a program that embeds a member.
    for remover in [OPERATOR, "t1"] {
        run_unbooted(0, async move |deployment| {
            deployment.give_files_to_all_but(&[]);
            deployment.start().await;
            let attempt = async || {
                let attempt =
                    deployment.call(OPERATOR, |p| break_into_vault(p.node.get().unwrap()));
                attempt.await.map_err(|error| error.status())
            };
            for count in 1..=3 {
                let lacking = &deployment.members[..count];
                deployment.give_files_to_all_but(lacking);
                deployment.inject(faults::RESTART, lacking[count - 1]);
                sleep(5 * SECOND).await;
                let lead =
                    deployment.call("t1", |p| p.node.get().unwrap().transfer_leader(Some("t1")));
                lead.await.unwrap();
                sleep(2 * SECOND).await;
                assert_eq!(attempt().await, Err(Status::Forbidden));
                deployment.call(remover, |p| p.node.get().unwrap().set_acl("")).await.unwrap();
                assert_eq!(
                    attempt().await,
                    if count < 3 { Err(Status::Forbidden) } else { Ok(()) }
                );
            }
        });
    }
}
