//! Cluster survey: queries every member individually for its view of the cluster.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use super::dispatch::{RequestDispatcher, name_of, now};
use super::wire::{ClientQuery, ClientQueryResult, ClientRequest, ClientResponse, Member};
use crate::base::{Error, Result, Status};
use crate::ledger::{LedgerCounts, Query, QueryResult};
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
    /// Ledger counts, or the error from reading them. The read requires a quorum.
    pub counts: Result<LedgerCounts>,
    /// Round-trip time of the first query.
    pub round_trip: Duration,
    /// The response to the survey's call; `None` if the call failed.
    pub report: Option<Vec<u8>>,
}

/// Queries a member for the Raft term and the member list.
async fn members(
    shared: &RequestDispatcher,
    connection: &Connection,
    limit: Duration,
) -> Result<(u64, Vec<Member>)> {
    match shared.ask(connection, &ClientRequest::Query(ClientQuery::Members), limit).await? {
        ClientResponse {
            query_result: Some(ClientQueryResult::Members(term, members)), ..
        } => Ok((term, members)),
        _ => Err(Error::new(Status::Internal, "the member's response has no member list")),
    }
}

async fn call(
    shared: &RequestDispatcher,
    connection: &Connection,
    payload: Vec<u8>,
    limit: Duration,
) -> Option<Vec<u8>> {
    let request = ClientRequest::Query(ClientQuery::Call(payload));
    match shared.ask(connection, &request, limit).await.ok()?.query_result {
        Some(ClientQueryResult::Call(response)) => Some(response),
        _ => None,
    }
}

/// Surveys one member. Each query has its own timeout, taken from the remaining time, so a member
/// without a quorum is still reported as reachable.
async fn see(
    shared: Arc<RequestDispatcher>,
    peer: Peer,
    payload: Vec<u8>,
    limit: Duration,
) -> Result<MemberReport> {
    let deadline = now() + limit;
    let left = || deadline.saturating_duration_since(now()).max(Duration::from_millis(1));
    let connection = peer.connection(ConnectionClass::Client, limit).await?;
    let start = now();
    let mut seen = members(&shared, &connection, left()).await?;
    let round_trip = start.elapsed();
    // Make the call first: without a quorum, the counts query uses up all the remaining time.
    let report = call(&shared, &connection, payload, left() / 2).await;
    let counts = match shared
        .ask(&connection, &ClientRequest::Query(ClientQuery::Ledger(Query::Counts)), left())
        .await
    {
        Ok(ClientResponse {
            query_result: Some(ClientQueryResult::Ledger(QueryResult::Counts(counts))),
            ..
        }) => Ok(counts),
        Ok(_) => Err(Error::new(Status::Internal, "the member's response has no ledger counts")),
        Err(error) => Err(error),
    };
    // A leader may have been elected since the first response.
    if counts.is_ok()
        && !seen.1.iter().any(|member| member.leader)
        && let Ok(latest) = members(&shared, &connection, left()).await
    {
        seen = latest;
    }
    let (name, (term, members)) = (name_of(&connection), seen);
    Ok(MemberReport { name, term, members, counts, round_trip, report })
}

impl RequestDispatcher {
    /// Surveys every known address, and any address discovered in the responses, with a timeout of
    /// `limit` each. Returns the reports by address.
    pub async fn survey(
        self: Arc<RequestDispatcher>,
        payload: Vec<u8>,
        limit: Duration,
    ) -> Vec<(String, Result<MemberReport>)> {
        let Some(net) = self.net.get() else { return Vec::new() };
        let (mut asked, mut under_way, mut told) = (HashSet::new(), JoinSet::new(), Vec::new());
        loop {
            let addresses = self.targets().addresses();
            for address in addresses {
                if asked.insert(address.clone()) {
                    let peer = self.targets().peer(net, &address);
                    let seen = see(self.clone(), peer, payload.clone(), limit);
                    under_way.spawn(async move { (address, seen.await) });
                }
            }
            match under_way.join_next().await {
                None => return told,
                Some(Err(_)) => {}
                Some(Ok((address, seen))) => {
                    if let Ok(sight) = &seen {
                        self.targets().learn(sight.members.iter().map(|m| m.address.clone()));
                    }
                    told.push((address, seen));
                }
            }
        }
    }
}
