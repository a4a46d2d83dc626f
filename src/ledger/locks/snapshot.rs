//! The lock table's part of a snapshot. Timers and indexes are rebuilt from the records.

use crate::base::codec::{Decode, Encode};
use crate::base::{Key, SessionId};

use super::super::common::NEVER;
use super::super::context::OpContext;
use super::super::sessions::Sessions;
use super::multi_key::KeyGroup;
use super::slab::{GrantTerms, NONE, PackedKey, Revocation, SEMAPHORE, WAITING};
use super::table::{LockTable, Requester};
use super::timer::ExpiryTarget;

#[derive(Debug, Encode, Decode)]
pub(crate) struct LockRecordImage {
    id: u64,
    session: SessionId,
    key: Key,
    at: u64,
    ttl_start_or_deadline: u64,
    req: u64,
    ttl: u32,
    delay: u32,
    amount: u32,
    limit: u32,
    flags: u8,
    meta: Vec<u8>,
    revocation: Option<Revocation>,
}

#[derive(Debug, Encode, Decode)]
pub(crate) struct DelayImage {
    id: u64,
    key: Key,
    until: u64,
}

#[derive(Debug, Encode, Decode)]
pub(crate) struct KeyGroupImage {
    first: u64,
    session: SessionId,
    req: u64,
    keys: Vec<Key>,
}

impl LockTable {
    /// Iterates over the grants and waiters, ordered by ID.
    pub(crate) fn record_images(
        &self,
        sessions: &Sessions,
    ) -> impl Iterator<Item = LockRecordImage> {
        let live = self.records.iter().zip(0..).filter(|(r, _)| r.id != 0);
        let mut records: Vec<(u64, u32)> = live.map(|(r, at)| (r.id, at)).collect();
        records.sort_unstable();
        records.into_iter().filter_map(|(_, at)| {
            let r = &self.records[at];
            Some(LockRecordImage {
                id: r.id,
                session: sessions[r.owner].id,
                key: self.entries[r.entry].name.key()?,
                at: r.at(),
                ttl_start_or_deadline: r.ttl_start_or_deadline,
                req: r.req,
                ttl: r.ttl,
                delay: r.delay(),
                amount: r.amount(),
                limit: if r.kind() == SEMAPHORE { self.key_details(r.entry)?.limit } else { 0 },
                flags: r.flags(),
                meta: r.meta().to_vec(),
                revocation: r.revocation(),
            })
        })
    }

    /// Iterates over the lock-delays, ordered by ID, each with the name that it is charged to.
    pub(crate) fn delay_images<'a>(
        &'a self,
        sessions: &'a Sessions,
    ) -> impl Iterator<Item = (DelayImage, Option<&'a str>)> + Clone {
        let in_use = self.entries.iter().filter(|entry| entry.details != NONE);
        let mut delayed = Vec::from_iter(in_use.filter(|entry| {
            !matches!(entry.name, PackedKey::Vacant)
                && self.key_details[entry.details].delay_until != 0
        }));
        delayed.sort_unstable_by_key(|entry| self.key_details[entry.details].delay_id);
        delayed.into_iter().filter_map(|entry| {
            let (details, key) = (&self.key_details[entry.details], entry.name.key()?);
            let owner = details.delay_owner().map(|at| sessions.names.name_at(at));
            Some((DelayImage { id: details.delay_id, key, until: details.delay_until }, owner))
        })
    }

    /// Iterates over the waiting multi-key requests, oldest first.
    pub(crate) fn group_images(&self) -> impl Iterator<Item = KeyGroupImage> {
        self.groups.iter().map(|(&first, group)| KeyGroupImage {
            first,
            session: group.session,
            req: group.req,
            keys: group.keys.clone(),
        })
    }

    /// Restores a record.
    ///
    /// # Errors
    /// What is wrong with the snapshot.
    pub(crate) fn load_record(
        &mut self,
        cx: &mut OpContext<'_>,
        image: &LockRecordImage,
    ) -> Result<(), &'static str> {
        if cx.sessions.find(image.session).is_none() {
            return Err("lock record refers to an unknown session");
        }
        if !self.has_room_for(cx, 1) {
            return Err("lock records exceed max_locks");
        }
        let (entry, _) = self.entry_for(image.key.borrowed());
        let requester = Requester { session: image.session, req: image.req, flags: 0 };
        let terms = GrantTerms {
            ttl: image.ttl,
            delay: image.delay,
            amount: image.amount,
            limit: image.limit,
            flags: image.flags,
            meta: &image.meta,
        };
        let is_grant = image.flags & WAITING == 0;
        if is_grant && !self.is_compatible(entry, terms.kind(), terms.amount) {
            return Err("a key has conflicting holders");
        }
        let record = self.create_record(cx, requester, entry, image.id, image.at, terms);
        self.records[record].set_ttl_start_or_deadline(image.ttl_start_or_deadline);
        if terms.limit != 0 {
            self.add_semaphore_user(entry, terms.limit);
        }
        if is_grant {
            self.add_holder(entry, record);
            self.track_grant(cx, record);
            if let Some(revocation) = image.revocation {
                self.records[record].set_revocation(revocation);
                self.arm(cx, ExpiryTarget::Record(record), revocation.due());
            }
        } else {
            self.join_queue(cx, entry, record);
            if image.ttl_start_or_deadline != NEVER {
                self.arm(cx, ExpiryTarget::Record(record), image.ttl_start_or_deadline);
            }
        }
        Ok(())
    }

    pub(crate) fn load_delay(
        &mut self,
        cx: &mut OpContext<'_>,
        image: &DelayImage,
        owner: Option<&str>,
    ) {
        let (entry, _) = self.entry_for(image.key.borrowed());
        let owner = owner.map(|name| cx.sessions.names.register(name));
        self.set_delay(cx, entry, (image.until, image.id), owner);
    }

    pub(crate) fn load_group(&mut self, image: KeyGroupImage) {
        let KeyGroupImage { first, session, req, keys } = image;
        self.groups.insert(first, KeyGroup { session, req, keys });
    }
}
