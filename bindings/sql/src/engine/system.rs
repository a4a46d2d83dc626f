//! Contents of `pg_catalog` and `information_schema`: what there is to say of the tables of the
//! cluster, and of these relations themselves. All others are empty.

use std::collections::HashMap;

use tenure::admin::Table;

use super::SessionView;
use super::facts::{Relation, TENURE_SCHEMA, facts};
use super::plan::Datum;
use super::types::PgType;
use super::values::{SCHEMAS, Storage, input, storage, type_label};

/// Owner of everything, in `pg_roles`.
const OWNER: i64 = 10;
/// Number of the access method of tables, `heap`.
const HEAP: i64 = 2;

/// Parameters that programs look for in `pg_settings`, and the setting of those that are fixed.
const SETTINGS: &[(&str, &str)] = &[
    ("application_name", ""),
    ("client_encoding", "UTF8"),
    ("datestyle", "ISO, MDY"),
    ("default_table_access_method", "heap"),
    ("max_identifier_length", "63"),
    ("max_index_keys", "32"),
    ("search_path", "tenure"),
    ("server_encoding", "UTF8"),
    ("server_version", "15.0"),
    ("server_version_num", "150000"),
    ("standard_conforming_strings", "on"),
    ("timezone", "UTC"),
];

/// Values of a row by the names of their columns.
type Named<'n> = Vec<(&'n str, Datum)>;

fn text(text: impl Into<String>) -> Datum {
    Datum::Text(text.into())
}

fn truth(truth: bool) -> Datum {
    Datum::Integer(truth.into())
}

fn number(number: impl TryInto<i64>) -> Datum {
    Datum::Integer(number.try_into().unwrap_or(i64::MAX))
}

fn table(relation: &Relation) -> Datum {
    number(relation.oid)
}

/// Returns the rows of a relation, each with a value for every column.
pub(super) fn rows(relation: &Relation, session: &SessionView) -> Vec<Vec<Datum>> {
    let kinds = || {
        relation
            .columns
            .iter()
            .map(|column| (facts().of(column.kind).base.unwrap_or(column.kind), column.required))
    };
    if let Some(rows) = facts().rows.get(relation.name) {
        let read = |row: &Vec<&'static str>| {
            let fields = row.iter().zip(kinds()).map(|(field, (kind, _))| match *field {
                "\\N" => Datum::Null,
                field => input(field, kind).unwrap_or(Datum::Null),
            });
            fields.collect()
        };
        return rows.iter().map(read).collect();
    }
    let named = match (relation.schema, relation.name) {
        ("pg_catalog", "pg_namespace") => schemas(),
        ("pg_catalog", "pg_class") => classes(),
        ("pg_catalog", "pg_attribute") => attributes(),
        ("pg_catalog", "pg_description") => descriptions(),
        ("pg_catalog", "pg_database") => vec![vec![
            ("oid", number(5)),
            ("datname", text(session.database.clone())),
            ("datdba", number(OWNER)),
            ("encoding", number(6)),
            ("datlocprovider", text("c")),
            ("datallowconn", truth(true)),
            ("datconnlimit", number(-1)),
            ("dattablespace", number(1_663)),
            ("datcollate", text("C")),
            ("datctype", text("C")),
        ]],
        ("pg_catalog", "pg_tablespace") => vec![
            vec![
                ("oid", number(1_663)),
                ("spcname", text("pg_default")),
                ("spcowner", number(OWNER)),
            ],
            vec![
                ("oid", number(1_664)),
                ("spcname", text("pg_global")),
                ("spcowner", number(OWNER)),
            ],
        ],
        ("pg_catalog", "pg_roles") => roles(session),
        ("pg_catalog", "pg_settings") => settings(session),
        ("pg_catalog", "pg_tables") => pg_tables(),
        ("information_schema", "schemata") => schemata(session),
        ("information_schema", "tables") => tables(session),
        ("information_schema", "columns") => columns(session),
        _ => Vec::new(),
    };
    let complete = |row: Named<'_>| {
        let columns = relation.columns.iter().zip(kinds());
        let values = columns.map(|(column, (kind, required))| {
            let found = row.iter().find(|(name, _)| *name == column.name);
            found.map_or_else(
                || if required { nothing(kind) } else { Datum::Null },
                |(_, value)| value.clone(),
            )
        });
        values.collect()
    };
    named.into_iter().map(complete).collect()
}

/// Returns the value of a column that is never null and has nothing to say.
fn nothing(kind: PgType) -> Datum {
    match storage(kind) {
        Storage::Truth | Storage::Integer | Storage::Name | Storage::Days | Storage::Instant => {
            number(0)
        }
        Storage::Real => Datum::Real(0.0),
        Storage::Array => text("[]"),
        _ => text(""),
    }
}

/// Returns the relations that have a schema, with its number.
fn relations() -> impl Iterator<Item = (&'static Relation, u32)> {
    let relations = facts().relations.iter();
    relations.filter_map(|relation| {
        let schema = SCHEMAS.iter().find(|schema| schema.1 == relation.schema)?;
        Some((relation, schema.0))
    })
}

fn cluster_tables() -> impl Iterator<Item = (&'static Relation, Table)> {
    facts().relations.iter().filter_map(|relation| Some((relation, relation.table?)))
}

fn schemas() -> Vec<Named<'static>> {
    let row = |(oid, name): (u32, &'static str)| {
        vec![("oid", number(oid)), ("nspname", text(name)), ("nspowner", number(OWNER))]
    };
    SCHEMAS.into_iter().map(row).collect()
}

fn classes() -> Vec<Named<'static>> {
    let row = |(relation, schema): (&'static Relation, u32)| {
        vec![
            ("oid", table(relation)),
            ("relname", text(relation.name)),
            ("relnamespace", number(schema)),
            ("relowner", number(OWNER)),
            ("relam", number(if relation.kind == 'r' { HEAP } else { 0 })),
            ("reltuples", Datum::Real(-1.0)),
            ("relpersistence", text("p")),
            ("relkind", text(relation.kind)),
            ("relnatts", number(relation.columns.len())),
            ("relhasrules", truth(relation.kind == 'v')),
            ("relispopulated", truth(true)),
            ("relreplident", text(if schema == TENURE_SCHEMA { "d" } else { "n" })),
        ]
    };
    relations().map(row).collect()
}

fn attributes() -> Vec<Named<'static>> {
    let types: HashMap<&str, &Vec<&'static str>> =
        facts().rows.get("pg_type").into_iter().flatten().map(|row| (row[1], row)).collect();
    let mut rows = Vec::new();
    for (relation, _) in relations() {
        for (column, position) in relation.columns.iter().zip(1..) {
            // A column has the length, the alignment and so on of its type.
            let field = |index: usize, kind| {
                let row = types.get(facts().of(column.kind).name);
                row.map_or(Datum::Null, |row| input(row[index], kind).unwrap_or(Datum::Null))
            };
            rows.push(vec![
                ("attrelid", table(relation)),
                ("attname", text(column.name)),
                ("atttypid", number(column.kind.oid())),
                ("attstattarget", number(-1)),
                ("attlen", field(4, PgType::Int2)),
                ("attnum", number(position)),
                ("attcacheoff", number(-1)),
                ("atttypmod", number(-1)),
                ("attbyval", field(5, PgType::Bool)),
                ("attalign", field(22, PgType::Char)),
                ("attstorage", field(23, PgType::Char)),
                ("attnotnull", truth(column.required)),
                ("attislocal", truth(true)),
                ("attcollation", field(28, PgType::Oid)),
            ]);
        }
    }
    rows
}

fn descriptions() -> Vec<Named<'static>> {
    let mut rows = Vec::new();
    for (relation, of) in cluster_tables() {
        let columns = of.columns().iter().map(|column| column.text);
        for (description, position) in [of.text()].into_iter().chain(columns).zip(0..) {
            rows.push(vec![
                ("objoid", table(relation)),
                // The number of `pg_class`.
                ("classoid", number(1_259)),
                ("objsubid", number(position)),
                ("description", text(description)),
            ]);
        }
    }
    rows
}

fn roles(session: &SessionView) -> Vec<Named<'static>> {
    let row = |name: &str, oid: i64| {
        vec![
            ("rolname", text(name)),
            ("rolinherit", truth(true)),
            ("rolcanlogin", truth(true)),
            ("rolsuper", truth(false)),
            ("rolcreaterole", truth(false)),
            ("rolcreatedb", truth(false)),
            ("rolreplication", truth(false)),
            ("rolbypassrls", truth(false)),
            ("rolconnlimit", number(-1)),
            ("rolpassword", text("********")),
            ("oid", number(oid)),
        ]
    };
    let mut rows = vec![row("tenure", OWNER)];
    if session.user != "tenure" {
        rows.push(row(&session.user, i64::from(TENURE_SCHEMA) - 1));
    }
    rows
}

/// Returns the setting of a parameter, whose name is in small letters.
pub(super) fn setting(session: &SessionView, name: &str) -> Option<String> {
    let fixed = SETTINGS.iter().find(|(known, _)| *known == name);
    (session.settings)(name).or_else(|| fixed.map(|(_, value)| (*value).to_owned()))
}

fn settings(session: &SessionView) -> Vec<Named<'static>> {
    let row = |(name, fixed): &(&'static str, &str)| {
        let value = (session.settings)(name).unwrap_or_else(|| (*fixed).to_owned());
        vec![("name", text(*name)), ("setting", text(value)), ("pending_restart", truth(false))]
    };
    SETTINGS.iter().map(row).collect()
}

fn pg_tables() -> Vec<Named<'static>> {
    let row = |(relation, _): (&'static Relation, u32)| {
        vec![
            ("schemaname", text(relation.schema)),
            ("tablename", text(relation.name)),
            ("tableowner", text("tenure")),
            ("hasindexes", truth(false)),
            ("hasrules", truth(false)),
            ("hastriggers", truth(false)),
            ("rowsecurity", truth(false)),
        ]
    };
    relations().filter(|(relation, _)| relation.kind == 'r').map(row).collect()
}

fn schemata(session: &SessionView) -> Vec<Named<'static>> {
    let row = |(_, name): (u32, &'static str)| {
        vec![
            ("catalog_name", text(session.database.clone())),
            ("schema_name", text(name)),
            ("schema_owner", text("tenure")),
        ]
    };
    SCHEMAS.into_iter().map(row).collect()
}

fn tables(session: &SessionView) -> Vec<Named<'static>> {
    let row = |(relation, _): (&'static Relation, u32)| {
        let (kind, insertable) =
            if relation.kind == 'r' { ("BASE TABLE", "YES") } else { ("VIEW", "NO") };
        vec![
            ("table_catalog", text(session.database.clone())),
            ("table_schema", text(relation.schema)),
            ("table_name", text(relation.name)),
            ("table_type", text(kind)),
            ("is_insertable_into", text(insertable)),
            ("is_typed", text("NO")),
        ]
    };
    relations().map(row).collect()
}

fn columns(session: &SessionView) -> Vec<Named<'static>> {
    let database = || text(session.database.clone());
    let mut rows = Vec::new();
    for (relation, _) in relations() {
        for (column, position) in relation.columns.iter().zip(1..) {
            let declared = facts().of(column.kind);
            let kind = declared.base.unwrap_or(column.kind);
            let is_array = declared.element.is_some() && facts().of(kind).name.starts_with('_');
            let bits = match kind {
                PgType::Int2 => Some(16),
                PgType::Int4 => Some(32),
                PgType::Int8 => Some(64),
                PgType::Float4 => Some(24),
                PgType::Float8 => Some(53),
                _ => None,
            };
            let whole = storage(kind) == Storage::Integer;
            let or_null = |value: Option<Datum>| value.unwrap_or(Datum::Null);
            let instant = storage(kind) == Storage::Instant;
            let long = matches!(kind, PgType::Text | PgType::Varchar);
            rows.push(vec![
                ("table_catalog", database()),
                ("table_schema", text(relation.schema)),
                ("table_name", text(relation.name)),
                ("column_name", text(column.name)),
                ("ordinal_position", number(position)),
                ("is_nullable", text(if column.required { "NO" } else { "YES" })),
                ("data_type", text(if is_array { "ARRAY".to_owned() } else { type_label(kind) })),
                ("character_octet_length", or_null(long.then(|| number(1_073_741_824)))),
                ("numeric_precision", or_null(bits.map(number))),
                ("numeric_precision_radix", or_null(bits.map(|_| number(2)))),
                ("numeric_scale", or_null(bits.filter(|_| whole).map(|_| number(0)))),
                ("datetime_precision", or_null(instant.then(|| number(6)))),
                ("udt_catalog", database()),
                ("udt_schema", text("pg_catalog")),
                ("udt_name", text(facts().of(kind).name)),
                ("dtd_identifier", text(position.to_string())),
                ("is_self_referencing", text("NO")),
                ("is_identity", text("NO")),
                ("identity_cycle", text("NO")),
                ("is_generated", text("NEVER")),
                ("is_updatable", text(if relation.kind == 'r' { "YES" } else { "NO" })),
            ]);
        }
    }
    rows
}
