//! Tree of a query to a [`Plan`]: names and types as PostgreSQL resolves them, and the text for
//! SQLite. No name, number or text of the client gets into that text: columns are numbered, and
//! constants are parameters.
//!
//! | file | purpose |
//! |---|---|
//! | `mod` | expressions, constants, conversions, refusals |
//! | `scope` | columns and tables that a name may mean |
//! | `queries`, `select`, `distinct`, `sources` | queries, their clauses, `FROM` |
//! | `expressions`, `comparisons`, `calls`, `windows` | the kinds of expressions |
//! | `labels` | names of columns without `AS` |

mod calls;
mod comparisons;
mod distinct;
mod expressions;
mod labels;
mod queries;
mod scope;
mod select;
mod sources;
mod windows;

use std::collections::HashMap;

use tenure::admin::RowFilter;

use super::parser::StackGuard;
use super::plan::{Datum, Plan, TableRead};
use super::resolution::{Context, castable};
use super::syntax::Query;
use super::types::PgType;
use super::values::{self, type_label};
use super::{ColumnDescription, SqlError, casts};

use self::scope::CommonRows;

/// Most bytes of the text for SQLite.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// Analyses a query whose parameters have the given types, as far as they are known.
pub(super) fn analyse(query: &Query, parameter_oids: &[u32]) -> Result<Plan, SqlError> {
    let known = |oid: &u32| (*oid != 0).then(|| PgType::from_oid(*oid));
    let mut analyser = Analyser {
        parameters: parameter_oids.iter().map(known).collect(),
        constants: Vec::new(),
        numbers: HashMap::new(),
        tables: Vec::new(),
        common: Vec::new(),
        names: 0,
        refused: None,
        stack: StackGuard::new(),
    };
    let mut rows = analyser.query(query, None)?;
    analyser.settle(&mut rows)?;
    // Queries about the system catalogs come from programs, and find most of them empty. What cannot
    // be carried out is then refused only when it is reached.
    let only_catalogs = !analyser.tables.is_empty()
        && analyser.tables.iter().all(|read| read.relation.table.is_none());
    if let Some(refused) = analyser.refused.take().filter(|_| !only_catalogs) {
        return Err(refused);
    }
    for read in &mut analyser.tables {
        if read.references > 1 {
            read.filter = RowFilter { prefix: Vec::new(), limit: None };
        }
    }
    let columns = rows.columns.iter();
    let columns =
        columns.map(|column| ColumnDescription { name: column.name.clone(), kind: column.kind });
    let parameters = analyser.parameters.iter().zip(1..).map(|(kind, number)| {
        let message = || format!("could not determine data type of parameter ${number}");
        kind.ok_or_else(|| SqlError::new("42P18", message()))
    });
    Ok(Plan {
        sql: rows.sql,
        columns: columns.collect(),
        parameters: parameters.collect::<Result<_, _>>()?,
        constants: analyser.constants,
        tables: analyser.tables,
    })
}

/// What an expression refers to. Levels of queries are counted from the outermost one.
#[derive(Clone, Debug, Default)]
pub(super) struct Uses {
    /// Levels of the queries whose columns it names, as bits.
    pub levels: u64,
    /// Columns, with their levels, that are neither in an aggregate nor in `GROUP BY`.
    pub loose: Vec<(usize, String)>,
    /// An aggregate of this level is in it.
    pub aggregate: bool,
    /// A function over a window is in it.
    pub window: bool,
}

impl Uses {
    pub(super) fn add(&mut self, other: &Uses) {
        self.levels |= other.levels;
        self.loose.extend(other.loose.iter().cloned());
        self.aggregate |= other.aggregate;
        self.window |= other.window;
    }

    /// Leaves what concerns the queries around one of a level.
    pub(super) fn outside(mut self, level: usize) -> Uses {
        self.levels &= (1 << level) - 1;
        self.loose.retain(|(column_level, _)| *column_level < level);
        Uses { aggregate: false, window: false, ..self }
    }
}

/// Value whose type the context decides.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Untyped {
    Text(String),
    Null,
    Parameter(usize),
}

/// An expression for SQLite, and what PostgreSQL knows of it.
#[derive(Clone, Debug)]
pub(super) struct Expression {
    pub sql: String,
    pub kind: PgType,
    /// Present as long as the type is [`PgType::UNKNOWN`].
    pub untyped: Option<Untyped>,
    pub uses: Uses,
    pub place: usize,
}

pub(super) struct Analyser {
    /// Types of the parameters, once they are known.
    parameters: Vec<Option<PgType>>,
    constants: Vec<Datum>,
    /// Number of each constant, by its text: equal expressions get equal texts.
    numbers: HashMap<String, usize>,
    tables: Vec<TableRead>,
    /// Queries of `WITH` that can be named now.
    common: Vec<CommonRows>,
    names: usize,
    /// First thing that cannot be carried out.
    refused: Option<SqlError>,
    stack: StackGuard,
}

/// Puts texts into the places `{0}`, `{1}` and so on; a bare name is that of a function.
pub(super) fn fill(template: &str, arguments: &[&str]) -> String {
    let is_name = template.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
    if is_name {
        return format!("{template}({})", arguments.join(", "));
    }
    let mut text = String::new();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once('{') {
        let (number, after) = after.split_once('}').unwrap_or((after, ""));
        text.push_str(before);
        text.push_str(
            number.parse().ok().and_then(|index: usize| arguments.get(index)).unwrap_or(&""),
        );
        rest = after;
    }
    text + rest
}

impl Analyser {
    /// Returns a new name for a table of a query.
    fn new_name(&mut self, letter: char) -> String {
        self.names += 1;
        format!("{letter}{}", self.names)
    }

    fn constant(&mut self, datum: Datum) -> String {
        let next = self.constants.len();
        let number = *self.numbers.entry(format!("{datum:?}")).or_insert(next);
        if number == next {
            self.constants.push(datum);
        }
        format!(":c{number}")
    }

    /// Returns the constant that a text for SQLite is.
    fn constant_value(&self, sql: &str) -> Option<&Datum> {
        self.constants.get(sql.strip_prefix(":c")?.parse::<usize>().ok()?)
    }

    /// Makes an expression of a template and its operands.
    fn build(
        &self,
        template: &str,
        operands: &[Expression],
        kind: PgType,
        place: usize,
    ) -> Result<Expression, SqlError> {
        let texts: Vec<&str> = operands.iter().map(|operand| operand.sql.as_str()).collect();
        let sql = fill(template, &texts);
        if sql.len() > TEXT_BYTES_MAX {
            return Err(SqlError::new("54001", "the query is too complex").at(place));
        }
        let mut uses = Uses::default();
        for operand in operands {
            uses.add(&operand.uses);
        }
        Ok(Expression { sql, kind, untyped: None, uses, place })
    }

    /// Refuses what is not on the list: at once, or when a row needs it.
    fn refuse(
        &mut self,
        what: String,
        operands: &[Expression],
        kind: PgType,
        place: usize,
    ) -> Result<Expression, SqlError> {
        let reached = self.constant(Datum::Text(what.clone()));
        self.refused.get_or_insert(SqlError::unsupported(what).at(place));
        // With the operands, SQLite cannot take it for a constant and look at it before the rows.
        let places: String = (0..operands.len()).map(|index| format!(", {{{index}}}")).collect();
        self.build(&format!("refuse({reached}{places})"), operands, kind, place)
    }

    /// Gives an expression another type.
    ///
    /// # Errors
    /// Those of constants that cannot be read, such as `22P02`.
    fn convert(
        &mut self,
        value: Expression,
        kind: PgType,
        context: Context,
    ) -> Result<Expression, SqlError> {
        let place = value.place;
        if value.kind == kind {
            return Ok(value);
        }
        match &value.untyped {
            Some(Untyped::Null) => {
                return Ok(Expression { kind, untyped: None, ..value });
            }
            Some(Untyped::Text(text)) => {
                return match values::input(text, kind) {
                    Ok(datum) => {
                        let sql = self.constant(datum);
                        Ok(Expression { sql, kind, untyped: None, ..value })
                    }
                    Err(error) if error.state == "0A000" => {
                        let what = error.message.trim_end_matches(" is not supported").to_owned();
                        self.refused.get_or_insert(error.at(place));
                        self.refuse(what, &[], kind, place)
                    }
                    Err(error) => Err(error.at(place)),
                };
            }
            Some(Untyped::Parameter(number)) => {
                let known = self.parameters[number - 1].get_or_insert(kind);
                if *known != kind {
                    let message = format!("inconsistent types deduced for parameter ${number}");
                    return Err(SqlError::new("42P08", message).at(place));
                }
                return Ok(Expression { kind, untyped: None, ..value });
            }
            None => {}
        }
        if !castable(value.kind, kind, context) {
            let (from, to) = (type_label(value.kind), type_label(kind));
            let message = format!("cannot cast type {from} to {to}");
            return Err(SqlError::new("42846", message).at(place));
        }
        match casts::sql(value.kind, kind) {
            Some(template) => self.build(&template, &[value], kind, place),
            None => {
                let what =
                    format!("a cast from {} to {}", type_label(value.kind), type_label(kind));
                self.refuse(what, &[value], kind, place)
            }
        }
    }

    /// Gives an expression the type `boolean`, which a clause needs.
    fn condition(&mut self, value: Expression, clause: &str) -> Result<Expression, SqlError> {
        if value.kind != PgType::Bool && value.untyped.is_none() {
            let label = type_label(value.kind);
            let message = format!("argument of {clause} must be type boolean, not type {label}");
            return Err(SqlError::new("42804", message).at(value.place));
        }
        self.convert(value, PgType::Bool, Context::Implicit)
    }
}
