//! [`Facts`]: what PostgreSQL 15 has, from `postgresql15.txt`, and the tables of the cluster.

use std::collections::HashMap;
use std::sync::OnceLock;

use tenure::admin::{ColumnType, Table};

use super::types::PgType;

/// Written by `bindings/sql/postgresql15.sh`.
const TEXT: &str = include_str!("postgresql15.txt");

/// Number of the schema `tenure` in `pg_namespace`, and before that of its first table.
pub(super) const TENURE_SCHEMA: u32 = 16_384;

/// A row of `pg_type`, as far as the engine needs it.
#[derive(Clone, Copy, Debug)]
pub(super) struct TypeFacts {
    pub name: &'static str,
    /// Letter of `typcategory`.
    pub category: char,
    pub preferred: bool,
    pub element: Option<PgType>,
    pub array: Option<PgType>,
    /// Type of which this one is a domain.
    pub base: Option<PgType>,
}

/// Arguments and result of a function or an operator.
#[derive(Clone, Debug)]
pub(super) struct Signature {
    pub name: &'static str,
    pub arguments: Vec<PgType>,
    /// Arguments before types took the places of `anyelement` and the like; empty without such.
    pub declared: Vec<PgType>,
    pub result: PgType,
    /// `f` for a function, `a` for an aggregate, `w` for one of windows.
    pub kind: char,
    pub returns_set: bool,
    pub variadic: bool,
    /// Number of arguments that may be left out.
    pub defaults: usize,
}

impl Signature {
    /// Returns the signature as `round(numeric,int4)`.
    pub(super) fn label(&self) -> String {
        let kinds = if self.declared.is_empty() { &self.arguments } else { &self.declared };
        let names: Vec<&str> = kinds.iter().map(|kind| facts().of(*kind).name).collect();
        format!("{}({})", self.name, names.join(","))
    }
}

/// Table or view.
#[derive(Debug)]
pub(super) struct Relation {
    pub schema: &'static str,
    pub name: &'static str,
    pub oid: u32,
    /// Letter of `relkind`.
    pub kind: char,
    pub columns: Vec<RelationColumn>,
    /// Table of the cluster.
    pub table: Option<Table>,
}

#[derive(Debug)]
pub(super) struct RelationColumn {
    pub name: &'static str,
    pub kind: PgType,
    /// Never null.
    pub required: bool,
}

/// A word of `pg_get_keywords()`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Keyword {
    /// Letter of `catcode`.
    pub kind: char,
    /// May follow an expression as its name without `AS`.
    pub bare: bool,
}

#[derive(Debug, Default)]
pub(super) struct Facts {
    pub types: HashMap<PgType, TypeFacts>,
    pub type_names: HashMap<&'static str, PgType>,
    /// Context (`i`, `a`, `e`) of the casts from one type to another.
    pub casts: HashMap<(PgType, PgType), char>,
    pub operators: HashMap<&'static str, Vec<Signature>>,
    pub functions: HashMap<&'static str, Vec<Signature>>,
    pub relations: Vec<Relation>,
    pub keywords: HashMap<&'static str, Keyword>,
    /// Names of functions in columns of type `regproc`.
    pub procedures: HashMap<u32, &'static str>,
    /// Whole rows of some relations, as text; `\N` is null.
    pub rows: HashMap<&'static str, Vec<Vec<&'static str>>>,
}

/// Returns the facts, which are read once.
pub(super) fn facts() -> &'static Facts {
    static FACTS: OnceLock<Facts> = OnceLock::new();
    FACTS.get_or_init(read)
}

impl Facts {
    pub(super) fn of(&self, kind: PgType) -> TypeFacts {
        let unknown = TypeFacts {
            name: "unknown",
            category: 'X',
            preferred: false,
            element: None,
            array: None,
            base: None,
        };
        self.types.get(&kind).copied().unwrap_or(unknown)
    }

    /// Returns a table or view by its name, and by its schema if one is given.
    pub(super) fn relation(&self, schema: Option<&str>, name: &str) -> Option<&Relation> {
        let matching = |schema: &str| {
            self.relations
                .iter()
                .find(|relation| relation.name == name && relation.schema == schema)
        };
        match schema {
            Some(schema) => matching(schema),
            None => matching("pg_catalog").or_else(|| matching("tenure")),
        }
    }

    /// Returns the type of a name, such as `int8` or `int8[]`.
    pub(super) fn type_of(&self, name: &str, array: bool) -> Option<PgType> {
        let kind = *self.type_names.get(name)?;
        if array { self.of(kind).array } else { Some(kind) }
    }
}

fn letter(text: &str) -> char {
    text.chars().next().unwrap_or('-')
}

fn read() -> Facts {
    let mut facts = Facts::default();
    for line in TEXT.lines() {
        let Some(row) = line.strip_prefix("row\t") else { continue };
        let mut fields = row.split('\t');
        let relation = fields.next().unwrap_or_default();
        facts.rows.entry(relation).or_default().push(fields.collect());
    }
    for row in facts.rows.get("pg_type").into_iter().flatten() {
        let number = |index: usize| row[index].parse().unwrap_or(0);
        let named =
            |index: usize| Some(number(index)).filter(|oid| *oid != 0).map(PgType::from_oid);
        let (kind, category) = (PgType::from_oid(number(0)), letter(row[7]));
        let entry = TypeFacts {
            name: row[1],
            category,
            preferred: row[8] == "t",
            element: named(13).filter(|_| category == 'A'),
            array: named(14),
            base: named(25),
        };
        facts.types.insert(kind, entry);
        facts.type_names.insert(row[1], kind);
    }
    for row in facts.rows.get("pg_get_keywords").into_iter().flatten() {
        facts.keywords.insert(row[0], Keyword { kind: letter(row[1]), bare: row[2] == "t" });
    }
    for line in TEXT.lines() {
        let words: Vec<&'static str> = line.split(' ').collect();
        let kind = |name: &str| facts.type_names.get(name).copied().unwrap_or(PgType::UNKNOWN);
        match *words.as_slice() {
            ["procedure", oid, name] => {
                facts.procedures.insert(oid.parse().unwrap_or(0), name);
            }
            ["cast", from, to, context, _] => {
                facts.casts.insert((kind(from), kind(to)), letter(context));
            }
            ["operator", name, left, right, result] => {
                let arguments = [left, right].into_iter().filter(|name| *name != "-").map(kind);
                let signature = Signature {
                    name,
                    arguments: arguments.collect(),
                    declared: Vec::new(),
                    result: kind(result),
                    kind: 'f',
                    returns_set: false,
                    variadic: false,
                    defaults: 0,
                };
                facts.operators.entry(name).or_default().push(signature);
            }
            ["function", name, flags, result, ref arguments @ ..] => {
                let arguments = arguments.iter().filter(|name| !name.is_empty());
                let signature = Signature {
                    name,
                    arguments: arguments.map(|name| kind(name)).collect(),
                    declared: Vec::new(),
                    result: kind(result),
                    kind: letter(flags),
                    returns_set: flags.contains('s'),
                    variadic: flags.contains('v'),
                    defaults: flags.trim_start_matches(char::is_alphabetic).parse().unwrap_or(0),
                };
                facts.functions.entry(name).or_default().push(signature);
            }
            ["relation", schema, name, oid, relkind, ref columns @ ..] => {
                let columns = columns.chunks_exact(2).map(|column| RelationColumn {
                    name: column[0],
                    kind: kind(column[1].trim_end_matches('!')),
                    required: column[1].ends_with('!'),
                });
                facts.relations.push(Relation {
                    schema,
                    name,
                    oid: oid.parse().unwrap_or(0),
                    kind: letter(relkind),
                    columns: columns.collect(),
                    table: None,
                });
            }
            _ => {}
        }
    }
    // A function of rows; it is no relation that has a schema.
    let text = |name| RelationColumn { name, kind: PgType::Text, required: false };
    facts.relations.push(Relation {
        schema: "",
        name: "pg_get_keywords",
        oid: 0,
        kind: 'f',
        columns: vec![
            text("word"),
            RelationColumn { kind: PgType::Char, ..text("catcode") },
            RelationColumn { kind: PgType::Bool, ..text("barelabel") },
            text("catdesc"),
            text("baredesc"),
        ],
        table: None,
    });
    for (index, table) in (1..).zip(Table::ALL) {
        let columns = table.columns().iter().map(|column| RelationColumn {
            name: column.name,
            kind: match column.column_type {
                ColumnType::Boolean => PgType::Bool,
                ColumnType::Integer => PgType::Int8,
                ColumnType::Real => PgType::Float8,
                ColumnType::Text => PgType::Text,
                ColumnType::Instant => PgType::Timestamptz,
            },
            required: false,
        });
        facts.relations.push(Relation {
            schema: "tenure",
            name: table.name(),
            oid: TENURE_SCHEMA + index,
            kind: 'r',
            columns: columns.collect(),
            table: Some(*table),
        });
    }
    facts
}
