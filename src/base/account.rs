//! [`Account`]: what one client makes this process keep, outside the ledger.
//!
//! A client can open many connections and send many requests, so a limit on each of those bounds
//! nothing. Everything is therefore charged to the client's name. Whoever keeps something for a
//! client keeps a [`Charge`] beside it, so the charge ends exactly when the thing is dropped.
//!
//! An account only counts. The layer that keeps a thing decides what happens at its limit.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};

use super::sync::lock;

/// Something that a member keeps for its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holding {
    /// Open connections.
    Connections,
    /// The bytes of requests that have not been answered, and of unsent responses and events.
    Buffers,
    /// Operations that have been admitted, but not yet applied.
    Operations,
    /// The bytes of those operations.
    OperationBytes,
    /// The sessions that those operations may open.
    PendingSessions,
    /// The grants and waiters that those operations may add.
    PendingLocks,
    /// The bytes of those grants and waiters.
    PendingLockBytes,
    /// The bytes of watches.
    Watches,
    /// The bytes of the changes that watches have yet to send.
    Changes,
}

#[derive(Debug, Default)]
struct Balance([AtomicU64; Holding::Changes as usize + 1]);

impl Balance {
    fn of(&self, holding: Holding) -> &AtomicU64 {
        &self.0[holding as usize]
    }
}

/// The accounts of all clients.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    total: Balance,
    by_name: Mutex<BTreeMap<Arc<str>, Weak<Account>>>,
}

impl Accounts {
    /// Returns a client's account, which exists for as long as anything refers to it.
    pub fn of(self: &Arc<Accounts>, name: &str) -> Arc<Account> {
        let mut by_name = lock(&self.by_name);
        by_name.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let account = Account { name: name.into(), own: Balance::default(), all: self.clone() };
            let account = Arc::new(account);
            by_name.insert(account.name.clone(), Arc::downgrade(&account));
            account
        })
    }

    /// Returns whether no client has an account.
    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        lock(&self.by_name).is_empty() && self.total.0.iter().all(|n| n.load(Relaxed) == 0)
    }
}

/// What all processes with one name make this process keep.
#[derive(Debug)]
pub(crate) struct Account {
    name: Arc<str>,
    own: Balance,
    all: Arc<Accounts>,
}

impl Account {
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    pub fn used(&self, holding: Holding) -> u64 {
        self.own.of(holding).load(Relaxed)
    }

    /// Returns what all clients use together.
    pub fn used_by_all(&self, holding: Holding) -> u64 {
        self.all.total.of(holding).load(Relaxed)
    }

    /// Charges the amounts until the result is dropped.
    pub fn charge<const N: usize>(self: &Arc<Account>, amounts: [(Holding, u64); N]) -> Charge<N> {
        amounts.iter().for_each(|&(holding, amount)| self.change(holding, 0, amount));
        Charge { account: self.clone(), amounts }
    }

    /// Records that something has changed its size. The caller must return the size to 0, which a
    /// [`Charge`] does by itself.
    pub fn change(&self, holding: Holding, before: u64, after: u64) {
        if before != after {
            // Atomic addition wraps, so this also subtracts.
            self.own.of(holding).fetch_add(after.wrapping_sub(before), Relaxed);
            self.all.total.of(holding).fetch_add(after.wrapping_sub(before), Relaxed);
        }
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        let mut by_name = lock(&self.all.by_name);
        // Another thread may already have opened a new account under this name.
        if by_name.get(&self.name).is_some_and(|account| account.strong_count() == 0) {
            by_name.remove(&self.name);
        }
    }
}

/// Amounts that count against an account until this value is dropped.
#[derive(Debug)]
#[must_use]
pub(crate) struct Charge<const N: usize = 1> {
    account: Arc<Account>,
    amounts: [(Holding, u64); N],
}

impl<const N: usize> Charge<N> {
    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }
}

impl Charge {
    pub fn amount(&self) -> u64 {
        self.amounts[0].1
    }

    pub fn resize(&mut self, amount: u64) {
        let [(holding, before)] = &mut self.amounts;
        self.account.change(*holding, std::mem::replace(before, amount), amount);
    }
}

impl<const N: usize> Drop for Charge<N> {
    fn drop(&mut self) {
        self.amounts.iter().for_each(|&(holding, amount)| self.account.change(holding, amount, 0));
    }
}
