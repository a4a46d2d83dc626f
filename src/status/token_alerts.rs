//! The alert rule for the fencing tokens.

use std::time::Duration;

use super::alerts::{Finding, command};
use super::format::format_duration;
use super::view::StatusView;

/// The lead that is not reported. It covers the usual skew of clocks, and a status that was slow to
/// read the last token after the clocks.
const LEAD_MAX: Duration = Duration::from_secs(60);

/// After a rollback or a total loss, tokens continue at the Unix time in microseconds. That is safe
/// only if they were not ahead of it.
pub(super) fn ahead(status: &StatusView) -> Vec<Finding> {
    // The clock of a client may be wrong, and the tokens of a lock service follow no clock.
    let members = status.members.iter().filter(|member| member.ledger_level.is_some());
    let mut clocks = Vec::from_iter(members.filter_map(|member| member.now_ms));
    clocks.sort_unstable();
    let (Some(token), Some(median_ms)) = (status.counts.last_token, clocks.get(clocks.len() / 2))
    else {
        return Vec::new();
    };
    let lead = Duration::from_micros(token).saturating_sub(Duration::from_millis(*median_ms));
    if lead <= LEAD_MAX {
        return Vec::new();
    }
    vec![Finding {
        node: None,
        subject: None,
        title: "Fencing tokens are ahead of the clock".to_owned(),
        text: format!(
            "The last token, {token}, is {} ahead of the Unix time in microseconds. Until the \
             clock has caught up, a rollback, a restore or a total loss would issue lower tokens. \
             Check the members' clocks, and keep a record of the last token.",
            format_duration(lead)
        ),
        fix: command(status, "status --json"),
    }]
}
