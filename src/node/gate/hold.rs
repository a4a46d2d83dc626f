//! Rejects a plain `hold` of a lease that has a handover record. Such a holder would acknowledge
//! writes of which the record tells the next holder nothing.
//!
//! The record is read after each grant, before the gate opens. Only the current grant can store a
//! record, so none can appear between that read and the end of the lease. The record is also read
//! when the campaign starts, so that a standby learns of the mistake before a failover needs it.

use std::sync::Arc;

use super::campaign::CampaignId;
use super::state::GateState;
use crate::base::sync::lock;
use crate::base::{Error, Key, Result, Status, Token};
use crate::ledger::{
    ComponentQuery, ComponentResult, GateQuery, GateQueryResult, Query, QueryResult,
};

impl GateState {
    /// Fails if the last `hold` has been rejected.
    pub(super) fn check_hold(&self) -> Result<()> {
        lock(&self.hold_rejection).clone().map_or(Ok(()), Err)
    }

    /// Ends the campaign of a `hold` if its lease has a handover record. Otherwise opens the gate
    /// under `grant`, if given. Does not block.
    pub(super) fn look_for_record(self: &Arc<GateState>, grant: Option<Token>) {
        let slot = lock(&self.campaign);
        let Some(campaign) = slot.as_ref() else { return };
        let Some(id) = campaign.hold_id() else { return };
        let key = campaign.key.clone();
        drop(slot);
        let gate = Arc::downgrade(self);
        self.read_record(key, move |record| {
            let Some(gate) = gate.upgrade() else { return };
            if record.as_ref().is_ok_and(|record| !record.is_empty()) {
                return gate.reject_hold(&id);
            }
            let Some(token) = grant else { return };
            if record.is_ok() && gate.context.epochs.is_on_disk() {
                gate.epoch_writer.submit(&gate, token);
            } else {
                gate.open_with_stored_epoch(token, &record.map(drop));
            }
        });
    }

    /// Passes the result of a linearizable read of the handover record to `done`.
    fn read_record(&self, key: Key, done: impl FnOnce(Result<Vec<u8>>) + Clone + Send + 'static) {
        let engine = &self.context.engine;
        if let Some(calls) = engine.handover_service() {
            if let Err(error) = calls.record_async(key, done.clone()) {
                done(Err(error));
            }
        } else if engine.lock_service().is_some() {
            done(Ok(Vec::new()));
        } else {
            let query = Query::Component(ComponentQuery::Gates(GateQuery::Record(key)));
            let done = move |result: Result<QueryResult>| done(result.and_then(record_of));
            engine.query_linearizable_async(query, Box::new(done));
        }
    }

    fn reject_hold(&self, id: &CampaignId) {
        let mut slot = lock(&self.campaign);
        // If the gate has opened, a later read has found that the record was deleted.
        let rejected =
            slot.take_if(|campaign| campaign.has_id(id) && campaign.active_lease().is_none());
        let Some(campaign) = rejected else { return };
        let message = format!(
            "cannot hold the lease of gate {}: it has a handover record; call `campaign` instead, \
             or have its holder delete the record",
            self.name()
        );
        let error = Error::new(Status::Misuse, message);
        *lock(&self.hold_rejection) = Some(error.clone());
        drop(slot);
        tracing::error!(gate = self.name(), %error, "the gate has stopped campaigning");
        campaign.release_later(&self.session);
    }
}

fn record_of(result: QueryResult) -> Result<Vec<u8>> {
    match result {
        QueryResult::Component(ComponentResult::Gates(GateQueryResult::Record(record))) => {
            Ok(record)
        }
        other => Err(Error::new(Status::Internal, format!("unexpected query result: {other:?}"))),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::Config;
    use crate::node::Node;

    #[test]
    fn hold_is_rejected_until_the_record_is_deleted() {
        let node = Node::open(&Config::new()).unwrap();
        let gate = node.gate("g", &Config::new()).unwrap();
        let limit = Duration::from_secs(60);
        let store = |record: &[u8]| {
            gate.campaign(b"primary", gate.default_ttl(), b"").unwrap();
            gate.accept(gate.wait_for_grant(limit).unwrap().unwrap().epoch, record).unwrap();
            gate.resign(limit).unwrap();
        };
        let hold = || gate.hold(b"primary", gate.default_ttl()).and_then(|()| gate.wait(limit));
        store(b"timeline 1");
        assert_eq!(hold().unwrap_err().status(), Status::Misuse);
        store(b"");
        hold().unwrap();
    }
}
