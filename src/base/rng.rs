//! Injectable random number generators, so that simulations can seed them.

use std::time::Duration;

use super::error::{Error, Result};

/// A source of random numbers.
pub trait Rng: Send {
    /// Returns 64 random bits for a delay, a choice or an ID. They may be predictable.
    fn next_u64(&mut self) -> u64;

    /// Returns 128 bits for a secret, a key, a challenge or the ID of a disk or a cluster.
    ///
    /// # Errors
    /// [`crate::base::Status::Io`] if the operating system's generator fails.
    fn secret(&mut self) -> Result<u128>;

    /// Returns a number in `0..bound`, or 0 if `bound` is 0.
    fn below(&mut self, bound: u64) -> u64 {
        // Multiply-shift range reduction. The bias is less than bound / 2^64.
        ((u128::from(self.next_u64()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns a delay between half of `limit` and `limit`, so that processes that have failed
    /// together do not retry together.
    fn jitter(&mut self, limit: Duration) -> Duration {
        let spread_ns = u64::try_from(limit.as_nanos() / 2).unwrap_or(u64::MAX);
        limit - Duration::from_nanos(self.below(spread_ns))
    }
}

/// The operating system's generator.
#[derive(Debug)]
pub struct SystemRng {
    /// Keeps timers and retries working if the system's generator fails. It makes no secret.
    jitter: SeededRng,
}

impl SystemRng {
    /// Creates a generator.
    ///
    /// # Errors
    /// [`crate::base::Status::Io`] if the operating system's generator fails.
    pub fn new() -> Result<SystemRng> {
        Ok(SystemRng { jitter: SeededRng::new(u64::from_ne_bytes(system_bytes()?)) })
    }
}

impl Rng for SystemRng {
    fn next_u64(&mut self) -> u64 {
        // The copies of a cloned machine would draw the same numbers from `jitter`.
        system_bytes().map_or_else(|_| self.jitter.next_u64(), u64::from_ne_bytes)
    }

    fn secret(&mut self) -> Result<u128> {
        system_bytes().map(u128::from_ne_bytes)
    }
}

fn system_bytes<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::getrandom(&mut bytes)
        .map_err(|e| Error::io("cannot read random numbers", &e.into()))?;
    Ok(bytes)
}

/// SplitMix64: small, seedable, good enough for jitter and tests. Not for secrets.
///
/// Source: Steele, Lea, Flood, "Fast splittable pseudorandom number generators", OOPSLA 2014.
#[derive(Clone, Debug)]
pub struct SeededRng(u64);

impl SeededRng {
    /// Creates a generator. The same seed always produces the same sequence.
    pub fn new(seed: u64) -> SeededRng {
        SeededRng(seed)
    }

    /// Returns the next 128 bits of the sequence.
    pub fn next_u128(&mut self) -> u128 {
        (u128::from(self.next_u64()) << 64) | u128::from(self.next_u64())
    }
}

impl Rng for SeededRng {
    fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn secret(&mut self) -> Result<u128> {
        Ok(self.next_u128())
    }
}
