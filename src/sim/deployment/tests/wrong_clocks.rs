//! One machine at a time has a wall clock that is hours off, while the machines run a cron job.

use std::collections::BTreeSet;

use tokio::time::sleep;

use super::super::{Deployment, OPERATOR, SECOND, faults, run};
use crate::base::{Result, Status, Token};
use crate::sweep::sweep;

const HOUR_MS: i64 = 3_600_000;

impl Deployment {
    /// Claims the tick that is `ahead_ms` after the current second of the machine's own clock.
    async fn claim(&self, name: &str, job: &'static str, ahead_ms: i64) -> Result<Token> {
        let tick_ms = self.machine(name).wall_ms() / 1_000 * 1_000 + ahead_ms;
        self.call(name, move |process| process.node.get().unwrap().once(job.as_bytes(), tick_ms))
            .await
    }

    /// Lets the wrong machine claim each tick first, and requires that the others run the job.
    async fn assert_job_runs_despite(&self, wrong: &'static str, error_ms: i64) {
        for right in self.others(wrong) {
            sleep(2 * SECOND).await;
            let error = self.claim(wrong, "report", 0).await.unwrap_err();
            let expected = if error_ms > 0 { Status::InvalidArgument } else { Status::Exists };
            assert_eq!(error.status(), expected, "{error}");
            self.claim(right, "report", 0).await.unwrap();
        }
    }
}

#[test]
fn job_runs_although_one_clock_is_hours_off() {
    sweep(0..2, |seed| {
        run(seed, async |deployment| {
            deployment.claim(OPERATOR, "report", 0).await.unwrap();
            for _ in 0..3 {
                let wrong = deployment.victim();
                let error_ms = deployment.choose(&[-30, -2, 1, 9, 30]) * HOUR_MS;
                deployment.machine(wrong).clock.step_wall_clock(error_ms);
                let events = [faults::RESTART, faults::RECONNECT];
                deployment.inject(deployment.choose(&events), wrong);
                sleep(10 * SECOND).await;
                deployment.assert_live(&mut deployment.names()).await;
                deployment.assert_job_runs_despite(wrong, error_ms).await;
                deployment.machine(wrong).clock.step_wall_clock(-error_ms);
                sleep(2 * SECOND).await;
            }
        });
    });
}

#[test]
fn claim_is_rejected_only_if_both_the_tick_and_the_clock_are_ahead() {
    run(0, async |deployment| {
        let clock = &deployment.machine(OPERATOR).clock;
        deployment.claim(OPERATOR, "planned", 9 * HOUR_MS).await.unwrap();
        clock.step_wall_clock(290_000);
        deployment.claim(OPERATOR, "slightly early", 0).await.unwrap();
        clock.step_wall_clock(9 * HOUR_MS - 290_000);
        deployment.claim(OPERATOR, "due", -9 * HOUR_MS).await.unwrap();
        let error = deployment.claim(OPERATOR, "early", 0).await.unwrap_err();
        let times = error.message().split([' ', ',']).filter(|word| word.ends_with('Z'));
        assert_eq!(BTreeSet::from_iter(times).len(), 2, "{error}");
    });
}

#[test]
fn idle_cluster_does_not_take_a_right_clock_for_a_wrong_one() {
    run(0, async |deployment| {
        // To the ledger, this looks as if its last entry had been written an hour ago.
        deployment.machines.iter().for_each(|machine| machine.clock.step_wall_clock(HOUR_MS));
        sleep(SECOND / 2).await;
        deployment.claim(OPERATOR, "report", 0).await.unwrap();
    });
}
