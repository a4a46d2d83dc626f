//! Model of the links over which primaries request promises, and of the gates' extension.

use std::time::Duration;

use super::cluster::Cluster;
use super::gates::LeaseTerms;
use super::host::failure;
use super::process::Pid;
use crate::base::time::micros;
use crate::base::{LocalTime, Moment, Rng, Status, Token};
use crate::ledger::replication::{FailsafeEndpoint, ReplicaId};
use crate::replication::exchange::PromiseResponse;
use crate::replication::{CallId, CallResult};

/// What an attacker does to the promises of a machine.
#[derive(Clone, Debug)]
pub enum Tampering {
    /// Repeats the first response, which is stored here.
    Replay(Option<Vec<u8>>),
    Truncate,
    OtherHost,
    OtherEpoch,
    /// Sends the requests under the identity of another server.
    OtherCaller,
}

impl Tampering {
    fn apply(&mut self, mut bytes: Vec<u8>) -> Vec<u8> {
        let mut response = PromiseResponse::from_bytes(&bytes).unwrap();
        match self {
            Tampering::Replay(first) => return first.get_or_insert(bytes).clone(),
            Tampering::Truncate => {
                bytes.pop();
                return bytes;
            }
            Tampering::OtherHost => {
                response.promises.iter_mut().for_each(|p| p.replica_id = ReplicaId(1))
            }
            Tampering::OtherEpoch => response.promises.iter_mut().for_each(|p| p.epoch.0 += 1),
            Tampering::OtherCaller => {}
        }
        response.to_bytes().unwrap()
    }
}

impl Cluster {
    /// Restarts all machines with a failsafe address, and with clocks that drift as far as allowed.
    pub fn enable_failsafe(&mut self) {
        self.has_failsafe = true;
        self.skew_clocks();
    }

    /// Restarts all machines with clocks that drift and slew as far as allowed.
    pub fn skew_clocks(&mut self) {
        for machine in 0..self.machines.len() {
            self.kill(machine);
            let clock = &mut self.machines[machine].clock;
            clock.percent = 99 + self.rng.below(3);
            // The offset is random. The kernel slews by up to 10%.
            clock.slew_percent = clock.offset_us % 2 * 10;
            self.start(machine);
        }
        self.run_for(50_000);
    }

    pub fn request_promises(
        &mut self,
        pid: Pid,
        call: CallId,
        to: &FailsafeEndpoint,
        request: Vec<u8>,
        timeout: Duration,
    ) {
        let sent = self.machines[pid.machine].clock.moment(self.now_us);
        // The driver ignores whichever result comes second.
        self.schedule_on(pid, micros(timeout), move |c| {
            let now = LocalTime::from_micros(c.local_us(pid));
            c.process_mut(pid).unwrap().driver.on_result(call, failure(Status::Timeout), now);
        });
        let Some(peer) = self.pid(to.address.parse().unwrap()) else { return };
        self.send_on_link(pid, peer, move |c| {
            let now = LocalTime::from_micros(c.local_us(peer));
            let caller = match c.machines[peer.machine].tampering {
                Some(Tampering::OtherCaller) => "intruder".to_owned(),
                _ => c.machines[pid.machine].name.clone(),
            };
            let mut response =
                c.process_mut(peer).unwrap().driver.answer(&caller, &request, now).unwrap();
            if let Some(tampering) = &mut c.machines[peer.machine].tampering {
                response = tampering.apply(response);
            }
            c.send_on_link(peer, pid, move |c| {
                c.complete_call(pid, call, CallResult::Promises { sent, response })
            });
        });
    }

    fn send_on_link(&mut self, from: Pid, to: Pid, action: impl FnOnce(&mut Cluster) + 'static) {
        let mut delay_us = self.random_between(50, 600) + self.machines[from.machine].link_delay_us;
        if self.is_injecting_faults && self.chance(4) {
            delay_us += self.random_between(0, 4_000_000);
        }
        let is_cut = |pid: Pid| self.machines[pid.machine].link_partition_until_us > self.now_us;
        if !is_cut(from) && !is_cut(to) {
            self.schedule_on(to, delay_us, action);
        }
    }

    pub fn extend(&mut self, pid: Pid, group: &str, epoch: Token, ttl: Duration, sent: Moment) {
        let sent_us = self.machines[pid.machine].clock.virtual_us(sent);
        let terms = LeaseTerms { epoch, ttl_us: micros(ttl), sent_us };
        let Some(lease) = self.process_mut(pid).and_then(|p| p.leases.get_mut(group)) else {
            return;
        };
        lease.promised = Some(terms);
        // Promises can arrive too late to open the gate.
        _ = self.grant(pid, group, terms);
    }
}
