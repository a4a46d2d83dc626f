//! Cluster survey: queries every member individually for its view of the cluster.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use super::dispatch::{RequestDispatcher, now, peer_name};
use super::wire::{ClientQuery, ClientQueryResult, ClientRequest, ClientResponse, Member};
use crate::base::{Error, Result, Status};
use crate::net::{Connection, ConnectionClass, Peer};

/// One member's view of the cluster.
#[derive(Clone, Debug)]
pub struct MemberReport {
    /// The member's name.
    pub name: String,
    /// The current Raft term, according to this member.
    pub term: u64,
    /// The cluster's members, according to this member.
    pub members: Vec<Member>,
    /// Round-trip time of the first query.
    pub round_trip: Duration,
    /// The member's response to the `payload` that was passed to the survey.
    pub report: Result<Vec<u8>>,
}

/// Queries a member for the Raft term and the member list.
async fn members(
    dispatcher: &RequestDispatcher,
    connection: &Connection,
    timeout: Duration,
) -> Result<(u64, Vec<Member>)> {
    match dispatcher.send(connection, &ClientRequest::Query(ClientQuery::Members), timeout).await? {
        ClientResponse {
            query_result: Some(ClientQueryResult::Members(term, members)), ..
        } => Ok((term, members)),
        _ => Err(Error::new(Status::Internal, "the member's response has no member list")),
    }
}

async fn call(
    dispatcher: &RequestDispatcher,
    connection: &Connection,
    payload: Vec<u8>,
    timeout: Duration,
) -> Result<Vec<u8>> {
    let request = ClientRequest::Query(ClientQuery::Call(payload));
    match dispatcher.send(connection, &request, timeout).await?.query_result {
        Some(ClientQueryResult::Call(response)) => Ok(response),
        _ => Err(Error::new(Status::Internal, "the member's response has no report")),
    }
}

/// Surveys one member. These queries need no quorum, so even a member that is cut off from the
/// others can respond.
async fn survey_member(
    dispatcher: Arc<RequestDispatcher>,
    peer: Peer,
    payload: Vec<u8>,
    timeout: Duration,
) -> Result<MemberReport> {
    let deadline = now() + timeout;
    let remaining = || deadline.saturating_duration_since(now()).max(Duration::from_millis(1));
    let connection = peer.connection(ConnectionClass::Client, timeout).await?;
    let start = now();
    let (term, members) = members(&dispatcher, &connection, remaining()).await?;
    let round_trip = start.elapsed();
    let report = call(&dispatcher, &connection, payload, remaining()).await;
    Ok(MemberReport { name: peer_name(&connection), term, members, round_trip, report })
}

impl RequestDispatcher {
    /// Surveys every known address, and any address discovered in the responses, with a timeout of
    /// `timeout` each. Returns the reports by address.
    pub async fn survey(
        self: Arc<RequestDispatcher>,
        payload: Vec<u8>,
        timeout: Duration,
    ) -> Vec<(String, Result<MemberReport>)> {
        let Some(net) = self.net.get() else { return Vec::new() };
        let (mut queried, mut in_flight, mut reports) =
            (HashSet::new(), JoinSet::new(), Vec::new());
        let mut may_resolve = true;
        loop {
            let addresses = self.targets().addresses();
            for address in addresses {
                if queried.insert(address.clone()) {
                    let peer = self.targets().peer(net, &address);
                    let report = survey_member(self.clone(), peer, payload.clone(), timeout);
                    in_flight.spawn(async move { (address, report.await) });
                }
            }
            match in_flight.join_next().await {
                // No node has listed any members, but another DNS record may lead to a node that
                // knows them.
                None if std::mem::take(&mut may_resolve) => self.resolve_targets().await,
                None => return reports,
                Some(Err(_)) => {}
                Some(Ok((address, report))) => {
                    if let Ok(member_report) = &report {
                        may_resolve &= member_report.members.is_empty();
                        self.targets()
                            .add_all(member_report.members.iter().map(|m| m.address.clone()));
                    }
                    reports.push((address, report));
                }
            }
        }
    }
}
