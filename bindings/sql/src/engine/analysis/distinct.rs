//! `DISTINCT ON`: the first row of each group of rows.

use super::Analyser;
use super::select::Term;
use crate::engine::SqlError;
use crate::engine::operators::collation;
use crate::engine::syntax::SortKey;
use crate::engine::types::PgType;

impl Analyser {
    /// Returns a `SELECT` of those rows that come first among the ones with equal `keys`.
    pub(super) fn first_of_each(
        &mut self,
        keys: &[Term],
        order: &[SortKey],
        terms: &[Term],
        items: &[String],
        clauses: &str,
    ) -> Result<String, SqlError> {
        let is_key = |term: &Term| keys.iter().any(|key| key.value.sql == term.value.sql);
        let leading: Vec<&Term> = terms.iter().take_while(|term| is_key(term)).collect();
        let all = keys.iter().all(|key| leading.iter().any(|term| term.value.sql == key.value.sql));
        if !all && leading.len() < terms.len() {
            let message = "SELECT DISTINCT ON expressions must match initial ORDER BY expressions";
            return Err(SqlError::new("42P10", message).at(keys[0].value.place));
        }
        if !all {
            // PostgreSQL would return any row of each group.
            return Err(SqlError::unsupported("DISTINCT ON without ORDER BY"));
        }
        let partition: Vec<String> = keys
            .iter()
            .map(|key| format!("{}{}", key.value.sql, collation(key.value.kind)))
            .collect();
        let (mut inner, mut outer, mut sorted) = (Vec::new(), Vec::new(), String::new());
        for (index, (key, term)) in order.iter().zip(terms).enumerate() {
            let kind =
                if term.value.kind == PgType::UNKNOWN { PgType::Text } else { term.value.kind };
            inner.push(self.sort_term(&term.value.sql, kind, key)?);
            outer.push(self.sort_term(&format!("s{index}"), kind, key)?);
            sorted.push_str(&format!("{} AS s{index}, ", term.value.sql));
        }
        let columns: Vec<String> = (0..items.len()).map(|index| format!("o{index}")).collect();
        Ok(format!(
            "SELECT {} FROM (SELECT {}, {sorted}row_number() OVER (PARTITION BY {} ORDER BY {}) AS place\
             {clauses}) WHERE place = 1 ORDER BY {}",
            columns.join(", "),
            items.join(", "),
            partition.join(", "),
            inner.join(", "),
            outer.join(", "),
        ))
    }
}
