//! Which replicas are in sync, after a lost reply or a stall.

use tokio::time::sleep;

use super::super::database::Stream;
use super::super::{GROUP, SECOND, faults, run};
use super::{ASYNC, SYNC};

#[test]
fn admission_in_doubt_keeps_the_loss_within_its_bound() {
    run(ASYNC, async |deployment| {
        deployment.set_stream("b", Stream::Hung);
        sleep(7 * SECOND).await;
        assert_eq!(deployment.group().unwrap().in_sync(), 2);
        deployment.set_stream("b", Stream::Flowing);
        deployment.cut_off_when(|group| group.in_sync() == 3).await;
        deployment.set_stream("b", Stream::Hung);
        deployment.members.iter().for_each(|member| deployment.inject(faults::PAUSE, member));
        sleep(20 * SECOND).await;
        deployment.inject(faults::KILL, "a");
        deployment.inject(faults::KILL, "c");
        deployment.heal(&deployment.members);
        deployment.await_write().await;
        assert_eq!(deployment.counts.result_count("async write lost"), 1);
        deployment.check_claimed_losses();
    });
}

#[test]
fn stalled_primary_excludes_no_replica() {
    for seed in [SYNC, ASYNC] {
        run(seed, async |deployment| {
            for stall in [6 * SECOND, 9 * SECOND] {
                deployment.await_write().await;
                deployment.stall_primary(stall);
                deployment.assert_all_stay_in_sync(stall + 3 * SECOND).await;
            }
        });
    }
}

#[test]
fn switchover_without_a_target_avoids_a_lagging_replica() {
    run(ASYNC, async |deployment| {
        deployment.set_stream("b", Stream::Hung);
        sleep(3 * SECOND).await;
        let successor = deployment.command(|groups| groups.switchover(GROUP, None, SECOND)).await;
        assert_eq!(successor.unwrap(), "c");
    });
}
