//! [`Backlogs`]: queued operations, by client.

use std::collections::{BTreeMap, VecDeque};

use tokio::time::Instant;

use super::batch::{ClientName, Proposal};

/// One client's queued operations, in the order of their arrival. Never empty.
struct ClientBacklog {
    proposals: VecDeque<Proposal>,
    bytes: usize,
    /// The client with the lowest number has the next turn.
    turn: u64,
    /// No operation has an earlier deadline.
    deadline: Instant,
}

/// The number and the encoded size of some operations.
#[derive(Clone, Copy, Default)]
pub(super) struct Size {
    pub ops: usize,
    pub bytes: usize,
}

#[derive(Default)]
pub(super) struct Backlogs {
    clients: BTreeMap<ClientName, ClientBacklog>,
    size: Size,
    last_turn: u64,
}

impl Backlogs {
    pub fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    pub fn size(&self) -> Size {
        self.size
    }

    pub fn size_of(&self, client: &str) -> Size {
        let size =
            |backlog: &ClientBacklog| Size { ops: backlog.proposals.len(), bytes: backlog.bytes };
        self.clients.get(client).map(size).unwrap_or_default()
    }

    /// Adds an operation. One that is queued again returns to its earlier position.
    pub fn insert(&mut self, proposal: Proposal) {
        let ticket = &proposal.ticket;
        self.last_turn += 1;
        let backlog = self.clients.entry(ticket.client.clone()).or_insert_with(|| ClientBacklog {
            proposals: VecDeque::new(),
            bytes: 0,
            turn: self.last_turn,
            deadline: ticket.deadline,
        });
        backlog.deadline = backlog.deadline.min(ticket.deadline);
        backlog.bytes += ticket.bytes;
        self.size.ops += 1;
        self.size.bytes += ticket.bytes;
        let position = backlog.proposals.partition_point(|p| p.ticket.number < ticket.number);
        backlog.proposals.insert(position, proposal);
    }

    /// Returns the clients in the order of their turns.
    pub fn turns(&self) -> VecDeque<ClientName> {
        let mut clients = Vec::from_iter(&self.clients);
        clients.sort_unstable_by_key(|(_, backlog)| backlog.turn);
        clients.into_iter().map(|(client, _)| client.clone()).collect()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Proposal> {
        self.clients.values().flat_map(|backlog| &backlog.proposals)
    }

    /// Returns a client's operations, oldest first.
    pub fn of(&self, client: &str) -> impl Iterator<Item = &Proposal> {
        self.clients.get(client).into_iter().flat_map(|backlog| &backlog.proposals)
    }

    /// Removes a client's oldest operation. The client's next turn follows those of all others.
    pub fn pop(&mut self, client: &str) -> Option<Proposal> {
        let backlog = self.clients.get_mut(client)?;
        let proposal = backlog.proposals.pop_front()?;
        self.last_turn += 1;
        backlog.turn = self.last_turn;
        backlog.bytes -= proposal.ticket.bytes;
        if backlog.proposals.is_empty() {
            self.clients.remove(client);
        }
        self.size.ops -= 1;
        self.size.bytes -= proposal.ticket.bytes;
        Some(proposal)
    }

    /// Moves the operations whose deadline has passed to `overdue`.
    pub fn take_overdue(&mut self, now: Instant, overdue: &mut Vec<Proposal>) {
        self.clients.retain(|_, backlog| {
            if backlog.deadline > now {
                return true;
            }
            for proposal in std::mem::take(&mut backlog.proposals) {
                if proposal.ticket.deadline > now {
                    backlog.proposals.push_back(proposal);
                    continue;
                }
                backlog.bytes -= proposal.ticket.bytes;
                self.size.ops -= 1;
                self.size.bytes -= proposal.ticket.bytes;
                overdue.push(proposal);
            }
            let next = backlog.proposals.iter().map(|proposal| proposal.ticket.deadline).min();
            backlog.deadline = next.unwrap_or(now);
            next.is_some()
        });
    }

    /// Returns a lower bound on the deadlines.
    pub fn deadline(&self) -> Option<Instant> {
        self.clients.values().map(|backlog| backlog.deadline).min()
    }

    pub fn into_proposals(self) -> impl Iterator<Item = Proposal> {
        self.clients.into_values().flat_map(|backlog| backlog.proposals)
    }
}
