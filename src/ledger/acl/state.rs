//! [`Acl`]: the ledger component that stores the ACL.

use std::sync::Arc;

use crate::base::Result;

use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::recovery::Recovery;
use super::super::rejection::Rejection;
use super::op::{AclOp, AclOutcome, AclQuery, AclQueryResult};
use super::table::AclTable;

/// The ACL, both as the operator's text and in parsed form.
#[derive(Debug, Default)]
pub struct Acl {
    text: String,
    table: Arc<AclTable>,
}

impl Acl {
    pub(crate) fn table(&self) -> Arc<AclTable> {
        self.table.clone()
    }

    fn replace(&mut self, text: &str) {
        // The text was validated before it was logged, but possibly by a newer version. Lines that
        // this version cannot parse grant no permissions.
        (self.text, self.table) = (text.to_owned(), Arc::new(AclTable::parse_lenient(text)));
    }
}

impl Component for Acl {
    type Op = AclOp;
    type Outcome = AclOutcome;
    type Query = AclQuery;
    type QueryResult = AclQueryResult;
    type Image = String;

    fn check(op: &AclOp) -> Result<()> {
        let AclOp::Set(text) = op;
        AclTable::parse(text).map(drop)
    }

    fn is_idempotent(_: &AclOp) -> bool {
        true
    }

    fn apply(
        &mut self,
        op: &AclOp,
        _: &mut ComponentContext<'_>,
    ) -> std::result::Result<AclOutcome, Rejection> {
        let AclOp::Set(text) = op;
        self.replace(text);
        Ok(AclOutcome::Set)
    }

    fn query(&self, query: &AclQuery, cx: &QueryContext<'_>) -> AclQueryResult {
        match query {
            AclQuery::Text => AclQueryResult::Text(self.text.clone()),
            AclQuery::Usage => AclQueryResult::Usage(cx.ledger.usages()),
        }
    }

    // Only an operator knows whether the ACL has changed since this state.
    fn recover(&mut self, _: Recovery, _: &mut ComponentContext<'_>) {}

    fn write_snapshot(&self, out: &mut dyn FnMut(String) -> Result<()>) -> Result<()> {
        if self.text.is_empty() { Ok(()) } else { out(self.text.clone()) }
    }

    fn load_snapshot_part(&mut self, text: String) {
        self.replace(&text);
    }
}
