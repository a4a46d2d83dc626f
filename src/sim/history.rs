//! Histories of lock operations in JSON Lines format, one operation per line. Simulations and real
//! processes record them, and [`super::linear`] checks them.
//!
//! ```json
//! {"key":"a","by":"w1","op":"acquire","call":10,"ret":25,"result":"granted","token":7,"ttl":1000}
//! ```
//!
//! | field | meaning |
//! |---|---|
//! | `key`, `by` | the lock and the calling session |
//! | `op`, `result` | the operation and its result, see below |
//! | `call`, `ret` | invocation and response time in ns, on one clock; no `ret` if no response |
//! | `token` | the grant's token or, for a read, the first holder's token |
//! | `mode` | acquire mode: `exclusive` (the default), `shared` or `semaphore` |
//! | `units`, `limit` | semaphore units requested, and the semaphore's capacity |
//! | `ttl` | TTL of a grant or renewal in ns; it may expire 2% early to allow for clock error |
//!
//! | `op` | `result` |
//! |---|---|
//! | `acquire` | `granted`, `rejected` (immediately, due to contention), `unknown` |
//! | `release` | `released`, `stale`, `unknown` |
//! | `renew` | `held`, `stale` |
//! | `holder` | `read`: a read of the first holder |
//! | `held` | `held`: the holder considered the grant valid at time `call` |

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::linear::{Call, Mode, Op, Verdict, check};

/// One operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HistoryRecord {
    /// Name of the lock.
    pub key: String,
    /// The calling session.
    pub by: String,
    /// Kind of operation.
    pub op: String,
    /// Kind of result.
    pub result: String,
    /// Invocation time in nanoseconds.
    pub call: u64,
    /// Response time in nanoseconds, or `None` if there was no response.
    pub ret: Option<u64>,
    /// Token of the grant.
    pub token: Option<u64>,
    /// Acquire mode.
    pub mode: Option<String>,
    /// Semaphore units requested.
    pub units: Option<u32>,
    /// Semaphore capacity.
    pub limit: Option<u32>,
    /// TTL of the grant or renewal in nanoseconds.
    pub ttl: u64,
}

impl HistoryRecord {
    fn mode(&self) -> Result<Mode, String> {
        Ok(match self.mode.as_deref() {
            None | Some("exclusive") => Mode::Exclusive,
            Some("shared") => Mode::Shared,
            Some("semaphore") => Mode::Semaphore {
                units: self.units.unwrap_or(1),
                limit: self.limit.ok_or("missing field `limit`")?,
            },
            Some(other) => return Err(format!("unknown mode {other}")),
        })
    }

    /// Converts this record to an operation for the linearizability checker. Returns `None` if `op`
    /// is `held`, because such a record only extends the grant's known lifetime.
    fn to_op(&self, earliest_expiries: &BTreeMap<u64, u64>) -> Result<Option<Op>, String> {
        let token = self.token.ok_or("missing field `token`");
        Ok(Some(match (self.op.as_str(), self.result.as_str()) {
            ("acquire", "granted") => {
                let token = token?;
                Op::Grant {
                    mode: self.mode()?,
                    token,
                    earliest_expiry: earliest_expiries.get(&token).copied().unwrap_or(0),
                }
            }
            ("acquire", "rejected") => Op::Rejected,
            ("acquire", "unknown") => Op::UnknownAcquire,
            ("release", "released") => Op::Release { token: token?, held: true },
            ("release", "stale") => Op::Release { token: token?, held: false },
            ("release", "unknown") => Op::UnknownRelease { token: token? },
            ("renew", "held") => Op::Renew { token: token?, held: true },
            ("renew", "stale") => Op::Renew { token: token?, held: false },
            ("holder", "read") => Op::Read { token: self.token },
            ("held", "held") => return Ok(None),
            (op, result) => return Err(format!("operation {op} cannot have result {result}")),
        }))
    }
}

/// Parses a history, skipping blank lines.
///
/// # Errors
/// The number of the first invalid line, and the reason.
pub fn parse(text: &str) -> Result<Vec<HistoryRecord>, String> {
    let lines = text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty());
    lines
        .map(|(index, line)| {
            serde_json::from_str(line).map_err(|e| format!("line {}: {e}", index + 1))
        })
        .collect()
}

/// Groups a history's operations by key.
///
/// # Errors
/// The first invalid line, and the reason.
pub fn group_by_key(lines: &[HistoryRecord]) -> Result<BTreeMap<String, Vec<Call>>, String> {
    // For each token, the earliest time at which its lease can expire.
    let mut earliest_expiries: BTreeMap<u64, u64> = BTreeMap::new();
    for line in lines {
        let valid_until = match (line.op.as_str(), line.result.as_str()) {
            ("acquire", "granted") | ("renew", "held") => line.call + line.ttl / 100 * 98,
            ("held", "held") => line.call,
            _ => continue,
        };
        let expiry = earliest_expiries.entry(line.token.unwrap_or(0)).or_default();
        *expiry = (*expiry).max(valid_until);
    }
    let mut owners: BTreeMap<&str, u64> = BTreeMap::new();
    let mut keys: BTreeMap<String, Vec<Call>> = BTreeMap::new();
    for line in lines {
        let op = line.to_op(&earliest_expiries).map_err(|reason| format!("{reason}: {line:?}"))?;
        let next = owners.len() as u64 + 1;
        let owner = *owners.entry(&line.by).or_insert(next);
        let calls = keys.entry(line.key.clone()).or_default();
        calls.extend(op.map(|op| Call {
            owner,
            call: line.call,
            ret: line.ret.unwrap_or(u64::MAX),
            op,
        }));
    }
    Ok(keys)
}

/// Checks every key for linearizability, and returns the number of operations checked.
///
/// # Errors
/// A line is invalid, a key's history is not linearizable, or the check of one key needed more than
/// `budget` search steps.
pub fn check_all(lines: &[HistoryRecord], budget: u64) -> Result<usize, String> {
    let mut count = 0;
    for (key, calls) in group_by_key(lines)? {
        count += calls.len();
        match check(&calls, budget) {
            Verdict::Linearizable => {}
            Verdict::NotLinearizable(pending) => {
                return Err(format!(
                    "key {key} is not linearizable; the search is stuck at {pending:#?}"
                ));
            }
            Verdict::Undecided => {
                return Err(format!(
                    "key {key}: undecided after {budget} search steps for {} operations",
                    calls.len()
                ));
            }
        }
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both histories are synthetic. In the second, two sessions hold the same lock.
    const LINEARIZABLE: &str = include_str!("histories/good.jsonl");
    const NOT_LINEARIZABLE: &str = include_str!("histories/bad.jsonl");

    #[test]
    fn only_the_linearizable_history_is_accepted() {
        assert_eq!(check_all(&parse(LINEARIZABLE).unwrap(), 10_000), Ok(12));
        let reason = check_all(&parse(NOT_LINEARIZABLE).unwrap(), 10_000).unwrap_err();
        assert!(reason.contains("key b is not linearizable"), "{reason}");
        assert!(check_all(&parse(LINEARIZABLE).unwrap(), 3).unwrap_err().contains("undecided"));
    }

    #[test]
    fn invalid_lines_are_reported() {
        assert!(parse("{}\n{").unwrap_err().starts_with("line 2: "));
        assert!(parse(r#"{"what": 1}"#).is_err());
        let line = HistoryRecord {
            op: "acquire".into(),
            result: "released".into(),
            ..HistoryRecord::default()
        };
        assert!(
            check_all(&[line], 1)
                .unwrap_err()
                .starts_with("operation acquire cannot have result released")
        );
        assert!(
            check_all(
                &[HistoryRecord {
                    op: "acquire".into(),
                    result: "granted".into(),
                    ..HistoryRecord::default()
                }],
                1
            )
            .is_err()
        );
    }
}
