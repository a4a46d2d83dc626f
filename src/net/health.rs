//! [`MemberHealth`]: the health of a member, as members report it to clients and operators.

use serde::{Deserialize, Serialize};

use crate::base::codec::{Decode, Encode};

/// Whether a member replicates the log. Only the Raft leader has this information.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberHealth {
    /// The reporting node is not the leader, or has only just been elected.
    #[default]
    Unknown,
    /// The member persists new log entries promptly, and its requests commit.
    Healthy,
    /// The member responds, but does not receive or persist new log entries promptly, or its
    /// requests do not commit.
    Lagging,
    /// The member does not respond.
    Unreachable,
}

impl MemberHealth {
    /// Combines the leader's report (`self`) with a direct check: `responds` is true if the member
    /// replied to the caller's own request. A response alone never makes a member healthy.
    #[must_use]
    pub fn observed(self, responds: bool) -> MemberHealth {
        match (self, responds) {
            (_, false) => MemberHealth::Unreachable,
            (MemberHealth::Unreachable | MemberHealth::Lagging, true) => MemberHealth::Lagging,
            (MemberHealth::Unknown | MemberHealth::Healthy, true) => self,
        }
    }

    /// Returns the name used in status output.
    pub fn as_str(self) -> &'static str {
        match self {
            MemberHealth::Unknown => "unknown",
            MemberHealth::Healthy => "healthy",
            MemberHealth::Lagging => "lagging",
            MemberHealth::Unreachable => "unreachable",
        }
    }
}
