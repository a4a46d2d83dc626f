//! Decides when a certificate is due for renewal. The alert, the status page, the logs of other
//! listeners and `tenure cert check` all use this answer.

use serde::{Deserialize, Serialize};

use super::trust::ChainLink;

/// The time that an operator gets to renew a certificate by hand, in seconds.
const NOTICE_S: i64 = 14 * 86_400;

/// Returns whether a certificate needs an operator, `expires_s` before the end of its lifetime.
///
/// step-ca and cert-manager renew a certificate when a third of its lifetime is left. If the usual
/// notice would come before that, the certificate is due only in its last quarter, by when such a
/// renewal has failed.
pub fn is_renewal_due(lifetime_s: i64, expires_s: i64) -> bool {
    let notice_s = if lifetime_s > 3 * NOTICE_S { NOTICE_S } else { lifetime_s / 4 };
    expires_s <= 0 || expires_s < notice_s
}

/// The certificate of a chain that must be renewed next. It need not be the first to expire: a CA
/// can be due while a short-lived leaf is not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextRenewal {
    /// The certificate's position in the chain.
    pub link: ChainLink,
    /// Seconds until the certificate expires. Not positive once it has expired.
    pub expires_s: i64,
    /// Whether the certificate has expired, or expires so soon that an operator must act.
    pub due: bool,
}

impl NextRenewal {
    /// Interprets the report of a member before 0.4, which does not depend on the lifetime.
    pub(crate) fn of_unknown_lifetime(link: ChainLink, expires_s: i64) -> NextRenewal {
        NextRenewal { link, expires_s, due: is_renewal_due(i64::MAX, expires_s) }
    }

    /// Returns a key that sorts the most urgent renewal first.
    pub(crate) fn urgency(&self) -> (bool, i64) {
        (!self.due, self.expires_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;

    #[test]
    fn certificate_is_due_only_after_automatic_renewal_has_failed() {
        for lifetime in [600, 3_600, DAY, 7 * DAY, 30 * DAY, 42 * DAY, 90 * DAY, 1_825 * DAY] {
            assert!(!is_renewal_due(lifetime, lifetime / 3), "{lifetime}");
            assert!(is_renewal_due(lifetime, (lifetime / 4).min(14 * DAY) - 1), "{lifetime}");
        }
        assert!(!is_renewal_due(1_825 * DAY, 14 * DAY));
        assert!(is_renewal_due(0, 0));
    }
}
