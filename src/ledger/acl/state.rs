//! [`Acl`]: the ledger component that stores the ACL and the clients' quota usage.

use std::sync::Arc;
use std::time::Duration;

use crate::base::tagged::{Decode, Encode};
use crate::base::{FeatureLevel, Result};

use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::cost::ENTRY_BUDGET;
use super::super::parts::split;
use super::super::recovery::Recovery;
use super::super::rejection::Rejection;
use super::charges::{Charge, Charges, FULL_QUOTAS_LEVEL, Item};
use super::op::{AclOp, AclOutcome, AclQuery, AclQueryResult};
use super::table::{AclTable, DEFAULT_QUOTA_PERCENT};

/// Maximum number of charges in one snapshot part.
const PART_ITEMS: usize = 512;

/// A snapshot part of this component.
#[derive(Debug, Encode, Decode)]
pub enum AclImage {
    /// The ACL text.
    #[n(0)]
    Text(#[n(0)] String),
    /// Charged items.
    #[n(1)]
    Charges(#[n(0)] Vec<(Item, Charge)>),
    /// The text of the default ACL.
    #[n(2)]
    DefaultText(#[n(0)] String),
}

/// The ACL, and the items charged to each client.
#[derive(Debug, Default)]
pub struct Acl {
    table: Arc<AclTable>,
    /// See [`AclOp::SetDefault`]. `None` until a member has recorded its file.
    default: Option<Arc<AclTable>>,
    pub(super) charges: Charges,
}

impl Acl {
    pub(crate) fn table(&self) -> Arc<AclTable> {
        self.table.clone()
    }

    pub(crate) fn default_table(&self) -> Option<Arc<AclTable>> {
        self.default.clone()
    }

    /// Returns the quota of a client that is not the sender of the current operation.
    pub(super) fn quota(&self, client: &str, level: FeatureLevel) -> u32 {
        if !self.table.is_empty() {
            self.table.quota(client)
        } else if level >= FULL_QUOTAS_LEVEL {
            self.default.as_ref().unwrap_or(&self.table).quota(client)
        } else {
            DEFAULT_QUOTA_PERCENT
        }
    }

    /// Returns the ACL from which the servers' permissions are derived.
    pub(crate) fn server_table(&self) -> Arc<AclTable> {
        if self.table.allows_all() {
            self.default_table().unwrap_or_default()
        } else {
            self.table()
        }
    }
}

/// The text was validated before it was logged, but possibly by a newer version. Lines that this
/// version cannot parse grant no permissions.
fn parse_stored(text: &str) -> Arc<AclTable> {
    Arc::new(AclTable::parse_lenient(text))
}

impl Component for Acl {
    type Op = AclOp;
    type Outcome = AclOutcome;
    type Query = AclQuery;
    type QueryResult = AclQueryResult;
    type Image = AclImage;

    fn check(op: &AclOp) -> Result<()> {
        let (AclOp::Set(text) | AclOp::SetDefault(text)) = op;
        AclTable::parse(text).map(drop)
    }

    fn is_idempotent(_: &AclOp) -> bool {
        true
    }

    fn overwrites(op: &AclOp) -> bool {
        matches!(op, AclOp::Set(_))
    }

    fn cost(&self, _: &AclOp) -> Duration {
        // The groups and the schedules are updated too.
        ENTRY_BUDGET
    }

    fn apply(
        &mut self,
        op: &AclOp,
        _: &mut ComponentContext<'_>,
    ) -> std::result::Result<AclOutcome, Rejection> {
        match op {
            AclOp::Set(text) => self.table = parse_stored(text),
            AclOp::SetDefault(text) => self.default = Some(parse_stored(text)),
        }
        Ok(AclOutcome::Set)
    }

    fn query_level(query: &AclQuery) -> FeatureLevel {
        match query {
            AclQuery::Text | AclQuery::Usage(_) => FeatureLevel::FIRST,
        }
    }

    fn query(&self, query: &AclQuery, cx: &QueryContext<'_>) -> AclQueryResult {
        match query {
            AclQuery::Text => AclQueryResult::Text(self.table.text().to_owned()),
            AclQuery::Usage(after) => AclQueryResult::Usage(cx.sessions.names.usages(after)),
        }
    }

    // A forced recovery from quorum loss may restore an outdated ACL. Only an operator can tell
    // whether the ACL is outdated, so keep the ACL unchanged.
    fn recover(&mut self, _: Recovery, _: &mut ComponentContext<'_>) {}

    fn write_snapshot(&self, out: &mut dyn FnMut(AclImage) -> Result<()>) -> Result<()> {
        if !self.table.text().is_empty() {
            out(AclImage::Text(self.table.text().to_owned()))?;
        }
        if let Some(default) = &self.default {
            out(AclImage::DefaultText(default.text().to_owned()))?;
        }
        let charges = self.charges.by_item.iter().map(|(k, v)| (k.clone(), v.clone()));
        split(charges, PART_ITEMS, |part| out(AclImage::Charges(part)))
    }

    fn load_snapshot_part(&mut self, image: AclImage) {
        match image {
            AclImage::Text(text) => self.table = parse_stored(&text),
            AclImage::DefaultText(text) => self.default = Some(parse_stored(&text)),
            AclImage::Charges(part) => {
                part.into_iter().for_each(|(item, charge)| self.charges.insert(item, charge));
            }
        }
    }
}
