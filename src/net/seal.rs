//! Authenticated encryption and replay protection for datagrams. Only processes that hold a cluster
//! key can create or read a datagram, and a receiver accepts each datagram at most once. To *seal*
//! a message is to encrypt and authenticate it, and to *open* it is to verify and decrypt it.
//!
//! ```text
//! version u8 = 1 | key id u32 | instance ID u64 | counter u64 | sealed message | tag (16 bytes)
//! ```
//! Integers are little-endian. The cipher is AES-256-GCM. Each sender derives its own key with
//! HKDF-SHA256 from the cluster key and the sender's instance ID, a random number that identifies
//! one run of a process. The nonce is the sender's counter. A sender uses one counter for all
//! receivers, so no nonce repeats under a derived key. The associated data is the cleartext header,
//! the cluster name and the receiver's name, so a datagram fails authentication at any other
//! receiver. Receivers detect replays with a sliding window per sender.

use std::collections::HashMap;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf;

use super::datagram::{DATAGRAM_MAX, DropReason};

const VERSION: u8 = 1;
/// Size of the cleartext header, in bytes.
const HEADER_BYTES: usize = 1 + 4 + 8 + 8;
const TAG: usize = 16;
/// Per-datagram overhead (header and tag), in bytes.
pub const ENVELOPE: usize = HEADER_BYTES + TAG;
/// Size of the replay window, in counter values. Older datagrams are rejected.
const WINDOW: u64 = 1_024;
/// Maximum number of tracked senders. Enough for every process in a cluster and a few restarts.
const SENDERS_MAX: usize = 32_768;

/// Sliding window of the counter values received from one sender.
#[derive(Default)]
struct ReplayWindow {
    highest: u64,
    /// Circular bitmap of the [`WINDOW`] counter values up to and including `highest`.
    seen: [u64; WINDOW as usize / 64],
}

impl ReplayWindow {
    fn bit(counter: u64) -> (usize, u64) {
        let bit = counter % WINDOW;
        ((bit / 64) as usize, 1 << (bit % 64))
    }

    fn is_new(&self, counter: u64) -> bool {
        let (word, bit) = ReplayWindow::bit(counter);
        counter > self.highest || (self.highest - counter < WINDOW && self.seen[word] & bit == 0)
    }

    fn record(&mut self, counter: u64) {
        if counter > self.highest {
            // Clear the bits that the window reuses as it advances.
            let advance = (counter - self.highest).min(WINDOW);
            for skipped in counter + 1 - advance..=counter {
                let (word, bit) = ReplayWindow::bit(skipped);
                self.seen[word] &= !bit;
            }
            self.highest = counter;
        }
        let (word, bit) = ReplayWindow::bit(counter);
        self.seen[word] |= bit;
    }
}

/// A sender from which at least one authentic datagram has been received.
#[derive(Default)]
struct KnownSender {
    window: ReplayWindow,
    /// ID of the cluster key that the sender last used, and the key derived from it.
    key: Option<(u32, LessSafeKey)>,
    /// Value of `opened_count` when the sender's latest datagram was opened. The sender with the
    /// lowest value is evicted first.
    last_used: u64,
}

/// Encrypts a process's outgoing datagrams and decrypts its incoming ones.
pub struct DatagramSealer {
    cluster: String,
    own: String,
    instance_id: u64,
    counter: u64,
    keys: Vec<(u32, [u8; 32])>,
    /// ID of the active cluster key, and the encryption key derived from it.
    sealing_key: Option<(u32, LessSafeKey)>,
    /// Replay window and cached key of each sender, by the sender's instance ID.
    senders: HashMap<u64, KnownSender>,
    opened_count: u64,
}

fn derive(key: &[u8; 32], instance_id: u64) -> Option<LessSafeKey> {
    let salt = hkdf::Salt::new(hkdf::HKDF_SHA256, &instance_id.to_le_bytes());
    let derived = salt.extract(key);
    let derived = derived.expand(&[b"tenure datagram"], &AES_256_GCM).ok()?;
    Some(LessSafeKey::new(UnboundKey::from(derived)))
}

fn nonce(counter: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[..8].copy_from_slice(&counter.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}

impl DatagramSealer {
    /// Creates a sealer for the process named `own`. `instance_id` must be random: two processes
    /// with the same value would derive the same key and reuse nonces.
    pub fn new(cluster: &str, own: &str, instance_id: u64) -> DatagramSealer {
        DatagramSealer {
            cluster: cluster.to_owned(),
            own: own.to_owned(),
            instance_id,
            counter: 0,
            keys: Vec::new(),
            sealing_key: None,
            senders: HashMap::new(),
            opened_count: 0,
        }
    }

    /// Replaces the cluster keys. `in_use` is the ID of the key to encrypt with.
    pub fn set_keys(&mut self, keys: &[(u32, [u8; 32])], in_use: u32) {
        if self.keys == keys && self.sealing_key.as_ref().is_some_and(|(id, _)| *id == in_use) {
            return;
        }
        self.keys = keys.to_vec();
        self.sealing_key = self.derive_key(in_use, self.instance_id);
        self.senders.values_mut().for_each(|sender| sender.key = None);
    }

    /// Switches to a new random instance ID. Call this after the machine is restored from a
    /// snapshot. A restore may roll back the counter, so nonces would repeat under the old derived
    /// key. The new ID yields a new key.
    pub fn set_instance_id(&mut self, instance_id: u64) {
        self.instance_id = instance_id;
        self.sealing_key =
            self.sealing_key.as_ref().and_then(|(in_use, _)| self.derive_key(*in_use, instance_id));
    }

    /// Returns the IDs of the keys available for decryption.
    pub fn key_ids(&self) -> Vec<u32> {
        self.keys.iter().map(|(id, _)| *id).collect()
    }

    /// Returns the ID of the encryption key, if there is one.
    pub fn key_in_use(&self) -> Option<u32> {
        self.sealing_key.as_ref().map(|(id, _)| *id)
    }

    fn derive_key(&self, id: u32, instance_id: u64) -> Option<(u32, LessSafeKey)> {
        let (_, key) = self.keys.iter().find(|(known, _)| *known == id)?;
        Some((id, derive(key, instance_id)?))
    }

    /// Builds the associated data, which the tag authenticates along with the message.
    fn associated_data(&self, header: &[u8], receiver: &str) -> Vec<u8> {
        // The length prefix makes the boundary between the two names unambiguous.
        let length = (self.cluster.len() as u32).to_le_bytes();
        [header, &length, self.cluster.as_bytes(), receiver.as_bytes()].concat()
    }

    /// Encrypts a message for the process named `to`. Returns `None` if there is no encryption key
    /// or the message is too large.
    pub fn seal(&mut self, to: &str, message: &[u8]) -> Option<Vec<u8>> {
        let (id, key) = self.sealing_key.as_ref()?;
        if message.len() > DATAGRAM_MAX - ENVELOPE {
            return None;
        }
        self.counter += 1;
        let mut datagram = Vec::with_capacity(message.len() + ENVELOPE);
        datagram.push(VERSION);
        datagram.extend_from_slice(&id.to_le_bytes());
        datagram.extend_from_slice(&self.instance_id.to_le_bytes());
        datagram.extend_from_slice(&self.counter.to_le_bytes());
        let associated_data = self.associated_data(&datagram, to);
        datagram.extend_from_slice(message);
        let tag = key
            .seal_in_place_separate_tag(
                nonce(self.counter),
                Aad::from(associated_data),
                &mut datagram[HEADER_BYTES..],
            )
            .ok()?;
        datagram.extend_from_slice(tag.as_ref());
        Some(datagram)
    }

    /// Authenticates and decrypts a datagram addressed to this process, and returns its message.
    ///
    /// # Errors
    /// The reason for dropping the datagram.
    pub fn open<'a>(&mut self, datagram: &'a mut [u8]) -> Result<&'a [u8], DropReason> {
        if datagram.len() > DATAGRAM_MAX {
            return Err(DropReason::Oversize);
        }
        if datagram.first().is_some_and(|version| *version != VERSION) {
            return Err(DropReason::Version);
        }
        let (header, sealed) =
            datagram.split_first_chunk_mut::<HEADER_BYTES>().ok_or(DropReason::Malformed)?;
        let number = |bytes: &[u8]| bytes.iter().rev().fold(0, |n, byte| n << 8 | u64::from(*byte));
        let (id, instance_id, counter) =
            (number(&header[1..5]) as u32, number(&header[5..13]), number(&header[13..]));
        let known = self.senders.get(&instance_id);
        if known.is_some_and(|sender| !sender.window.is_new(counter)) {
            return Err(DropReason::Replay);
        }
        let cached =
            known.and_then(|sender| sender.key.as_ref()).filter(|(cached, _)| *cached == id);
        let derived = if cached.is_none() { self.derive_key(id, instance_id) } else { None };
        let (_, key) = cached.or(derived.as_ref()).ok_or(DropReason::Key)?;
        let associated_data = Aad::from(self.associated_data(header, &self.own));
        let message = key
            .open_in_place(nonce(counter), associated_data, sealed)
            .map_err(|ring::error::Unspecified| DropReason::Mac)?;
        // Record the counter only after authentication, so that a forgery cannot move the window.
        self.record(instance_id, counter, derived);
        Ok(message)
    }

    /// Records an authenticated datagram, and caches the sender's key if it was newly derived.
    fn record(&mut self, instance_id: u64, counter: u64, derived: Option<(u32, LessSafeKey)>) {
        if self.senders.len() >= SENDERS_MAX && !self.senders.contains_key(&instance_id) {
            let oldest = self.senders.iter().min_by_key(|(_, sender)| sender.last_used);
            if let Some(oldest) = oldest.map(|(instance_id, _)| *instance_id) {
                self.senders.remove(&oldest);
            }
        }
        self.opened_count += 1;
        let sender = self.senders.entry(instance_id).or_default();
        sender.window.record(counter);
        sender.last_used = self.opened_count;
        sender.key = derived.or(sender.key.take());
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const KEYS: [(u32, [u8; 32]); 2] = [(1, [7; 32]), (2, [8; 32])];

    fn sealer(cluster: &str, own: &str, instance_id: u64) -> DatagramSealer {
        let mut sealer = DatagramSealer::new(cluster, own, instance_id);
        sealer.set_keys(&KEYS, 1);
        sealer
    }

    fn open(receiver: &mut DatagramSealer, datagram: &[u8]) -> Result<Vec<u8>, DropReason> {
        receiver.open(&mut datagram.to_vec()).map(<[u8]>::to_vec)
    }

    #[test]
    fn datagram_is_bound_to_receiver_and_cluster() {
        let mut a = sealer("c", "a", 1);
        let datagram = a.seal("b", b"hello").unwrap();
        assert_eq!(datagram.len(), 5 + ENVELOPE);
        assert!(!datagram.windows(5).any(|part| part == b"hello"));
        for (cluster, own) in [("c", "c"), ("d", "b"), ("cb", ""), ("", "cb")] {
            let mut other = sealer(cluster, own, 2);
            assert_eq!(open(&mut other, &datagram), Err(DropReason::Mac));
        }
        let mut b = sealer("c", "b", 2);
        for at in 0..datagram.len() {
            let mut changed = datagram.clone();
            changed[at] ^= 1;
            let rejected = open(&mut b, &changed).unwrap_err();
            let expected = match at {
                0 => DropReason::Version,
                1..5 => DropReason::Key,
                _ => DropReason::Mac,
            };
            assert_eq!(rejected, expected, "byte {at}");
        }
        for length in 1..datagram.len() {
            assert!(open(&mut b, &datagram[..length]).is_err());
        }
        assert_eq!(open(&mut b, &[]), Err(DropReason::Malformed));
        assert_eq!(open(&mut b, &[1; 1_201]), Err(DropReason::Oversize));
        assert_eq!(open(&mut b, &datagram).unwrap(), b"hello");
        assert_eq!(open(&mut b, &datagram), Err(DropReason::Replay));
    }

    #[test]
    fn replay_window_accepts_each_counter_once() {
        let (mut a, mut b) = (sealer("c", "a", 1), sealer("c", "b", 2));
        let mut sent: Vec<_> = (0..3_000).map(|_| a.seal("b", b"x").unwrap()).collect();
        // The first thousand arrive out of order.
        for i in (0..1_000).map(|i| i * 7 % 1_000) {
            assert!(open(&mut b, &sent[i]).is_ok(), "{i}");
        }
        assert!(sent[..1_000].iter().all(|d| open(&mut b, d) == Err(DropReason::Replay)));
        assert!(open(&mut b, &sent[2_999]).is_ok());
        assert_eq!(open(&mut b, &sent[2_999 - 1_024]), Err(DropReason::Replay));
        assert!(open(&mut b, &sent[2_999 - 1_023]).is_ok());
        sent.drain(..);
        a.set_instance_id(5);
        assert!(open(&mut b, &a.seal("b", b"x").unwrap()).is_ok(), "after a restore");
    }

    #[test]
    fn keys_rotate_with_datagrams_in_flight() {
        let (mut a, mut b) = (sealer("c", "a", 1), sealer("c", "b", 2));
        let [early, late, last] = [b"1", b"2", b"3"].map(|text| a.seal("b", text).unwrap());
        assert!(open(&mut b, &early).is_ok());
        a.set_keys(&KEYS, 2);
        assert!(open(&mut b, &a.seal("b", b"4").unwrap()).is_ok());
        assert!(open(&mut b, &late).is_ok(), "sealed with the previous key");
        b.set_keys(&KEYS[1..], 2);
        assert_eq!(open(&mut b, &last), Err(DropReason::Key));
        assert_eq!(open(&mut b, &late), Err(DropReason::Replay), "detected without the key");
        a.set_keys(&KEYS[..1], 2);
        assert_eq!(a.seal("b", b"5"), None, "cannot seal without the active key");
    }
}
