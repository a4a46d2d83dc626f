//! The limits of the ledger that an operator can raise; see [`LedgerLimit`].

use super::roster::RosterChange;
use crate::base::{Error, LedgerLimit, Result};
use crate::consensus::core::MemberCore;
use crate::ledger::Params;

/// On the leader: raises a limit for all members.
///
/// # Errors
/// [`crate::base::Status::InvalidArgument`] if `value` is out of range, or below the limit.
pub(super) async fn raise(core: &MemberCore, limit: LedgerLimit, value: u64) -> Result<()> {
    // Compare afterwards, because a new leader may not have applied an earlier raise yet.
    core.write_roster_change(&RosterChange::RaiseLimit { limit, value }).await?;
    let current = core.shared.live().state.ledger.params().limit(limit);
    if value < current {
        let cause = format_args!("cannot be lowered from {current} to {value}");
        return Err(Error::invalid(limit.setting(), cause));
    }
    Ok(())
}

/// Warns of each setting of this member that has no effect. `compared` holds the ledger's
/// parameters as of the previous call.
pub(crate) fn warn_of_differences(core: &MemberCore, compared: &mut Option<Params>) {
    let params = *core.shared.live().state.ledger.params();
    let previous = compared.replace(params);
    for limit in LedgerLimit::ALL {
        let (configured, in_effect) = (core.options.params.limit(limit), params.limit(limit));
        if configured != in_effect && previous.is_none_or(|p| p.limit(limit) != in_effect) {
            tracing::warn!(
                setting = limit.setting(),
                configured,
                in_effect,
                "the setting differs from the ledger's limit, and has no effect; correct the \
                 setting, or use `tenure member raise-limit`"
            );
        }
    }
}
