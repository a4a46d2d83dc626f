//! [`Acl`]: the ledger component that stores the ACL.

use std::sync::Arc;

use crate::base::Result;

use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::refusal::Refusal;
use super::op::{RightsOp, RightsOutcome, RightsQuery, RightsQueryResult};
use super::table::RightsTable;

/// The ACL, both as the operator's text and in parsed form.
#[derive(Debug, Default)]
pub struct Rights {
    text: String,
    table: Arc<RightsTable>,
}

impl Rights {
    pub(crate) fn table(&self) -> Arc<RightsTable> {
        self.table.clone()
    }

    fn replace(&mut self, text: &str) {
        // The text was validated before it was logged, but possibly by a newer version. Lines that
        // this version cannot parse grant no permissions.
        (self.text, self.table) = (text.to_owned(), Arc::new(RightsTable::read(text)));
    }
}

impl Component for Rights {
    type Op = RightsOp;
    type Outcome = RightsOutcome;
    type Query = RightsQuery;
    type QueryResult = RightsQueryResult;
    type Image = String;

    fn check(op: &RightsOp) -> Result<()> {
        let RightsOp::Set(text) = op;
        RightsTable::parse(text).map(drop)
    }

    fn may_repeat(_: &RightsOp) -> bool {
        true
    }

    fn apply(
        &mut self,
        op: &RightsOp,
        _: &mut ComponentContext<'_>,
    ) -> std::result::Result<RightsOutcome, Refusal> {
        let RightsOp::Set(text) = op;
        self.replace(text);
        Ok(RightsOutcome::Set)
    }

    fn query(&self, query: &RightsQuery, cx: &QueryContext<'_>) -> RightsQueryResult {
        match query {
            RightsQuery::Text => RightsQueryResult::Text(self.text.clone()),
            RightsQuery::Usage => RightsQueryResult::Usage(cx.ledger.usages()),
        }
    }

    fn image(&self, out: &mut dyn FnMut(String) -> Result<()>) -> Result<()> {
        if self.text.is_empty() { Ok(()) } else { out(self.text.clone()) }
    }

    fn load(&mut self, text: String) {
        self.replace(&text);
    }
}
