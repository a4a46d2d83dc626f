//! Functions of the session and of the system catalogs.

use super::{Answer, Routine, text, truth, whole};
use crate::engine::facts::{Relation, facts};
use crate::engine::plan::Datum;
use crate::engine::system::setting;
use crate::engine::types::PgType;
use crate::engine::values::{self, SCHEMAS, type_label};
use crate::engine::{SessionView, SqlError};

fn string(text: impl Into<String>) -> Answer {
    Ok(Datum::Text(text.into()))
}

fn relation(number: i64) -> Option<&'static Relation> {
    facts().relations.iter().find(|relation| i64::from(relation.oid) == number)
}

/// Returns the schemas of the parameter `search_path` that exist.
fn search_path(session: &SessionView) -> Vec<&'static str> {
    let path = setting(session, "search_path").unwrap_or_default();
    let names = path.split(',').map(|name| name.trim().trim_matches('"'));
    let names = names.map(|name| if name == "$user" { session.user.as_str() } else { name });
    names
        .filter_map(|name| SCHEMAS.iter().find(|schema| schema.1 == name))
        .map(|schema| schema.1)
        .collect()
}

fn kind_of(number: i64) -> Option<PgType> {
    let kind = PgType::from_oid(u32::try_from(number).ok()?);
    facts().types.contains_key(&kind).then_some(kind)
}

pub(super) const ROUTINES: &[Routine] = &[
    ("version", 0, |call, _| {
        let version =
            (call.session.settings)("server_version").unwrap_or_else(|| "15.0".to_owned());
        string(format!("PostgreSQL {version}"))
    }),
    ("current_database", 0, |call, _| string(call.session.database.clone())),
    ("user_name", 0, |call, _| string(call.session.user.clone())),
    ("current_schema", 0, |call, _| {
        search_path(&call.session).first().map_or(Ok(Datum::Null), |schema| string(*schema))
    }),
    ("current_schemas", 1, |call, a| {
        let system = (whole(a, 0)? != 0).then_some("pg_catalog");
        let schemas = system.into_iter().chain(search_path(&call.session));
        let schemas: Vec<Datum> = schemas.map(|schema| Datum::Text(schema.to_owned())).collect();
        values::array(&schemas).map(Datum::Text)
    }),
    ("set_config", 2, |call, a| {
        let (name, value) = (text(a, 0)?, text(a, 1)?);
        if setting(&call.session, &name.to_ascii_lowercase()).as_deref() == Some(value) {
            return string(value);
        }
        Err(SqlError::unsupported(format!("set_config of \"{name}\" instead of SET")))
    }),
    ("current_setting", 2, |call, a| {
        let name = text(a, 0)?;
        match setting(&call.session, &name.to_ascii_lowercase()) {
            Some(value) => string(value),
            None if whole(a, 1)? != 0 => Ok(Datum::Null),
            None => {
                let message = format!("unrecognized configuration parameter \"{name}\"");
                Err(SqlError::new("42704", message))
            }
        }
    }),
    ("user_of", 1, |_, a| match whole(a, 0)? {
        10 => string("tenure"),
        other => string(format!("unknown (OID={other})")),
    }),
    ("encoding_of", 1, |_, a| string(if whole(a, 0)? == 6 { "UTF8" } else { "" })),
    ("is_visible", 2, |call, a| {
        let number = whole(a, 0)?;
        if whole(a, 1)? == 1_247 {
            let domain = |kind| facts().of(kind).base.is_some();
            return kind_of(number).map_or(Ok(Datum::Null), |kind| truth(!domain(kind)));
        }
        let visible = |relation: &Relation| {
            let listed = search_path(&call.session).contains(&relation.schema);
            truth(relation.schema == "pg_catalog" || listed)
        };
        relation(number).map_or(Ok(Datum::Null), visible)
    }),
    ("description", 3, |_, a| {
        let table = relation(whole(a, 0)?).filter(|_| text(a, 1) == Ok("pg_class"));
        let description = table.and_then(|relation| relation.table).and_then(|table| {
            match usize::try_from(whole(a, 2).ok()?).ok()? {
                0 => Some(table.text()),
                column => table.columns().get(column - 1).map(|column| column.text),
            }
        });
        description.map_or(Ok(Datum::Null), string)
    }),
    ("write_size", 1, |_, a| match whole(a, 0)? {
        bytes if bytes.abs() < 10_240 => string(format!("{bytes} bytes")),
        _ => Err(SqlError::unsupported("pg_size_pretty of so many bytes")),
    }),
    ("may_read", 2, |_, a| match text(a, 1)?.to_ascii_uppercase().as_str() {
        "SELECT" | "USAGE" | "CONNECT" => truth(true),
        "INSERT" | "UPDATE" | "DELETE" | "TRUNCATE" | "REFERENCES" | "TRIGGER" | "CREATE"
        | "TEMP" | "TEMPORARY" => truth(false),
        _ => Err(SqlError::unsupported(format!("the privilege \"{}\"", text(a, 1)?))),
    }),
    ("find_name", 2, |_, a| {
        let kind = PgType::from_oid(u32::try_from(whole(a, 1)?).unwrap_or(0));
        match values::input(text(a, 0)?, kind) {
            Err(error) if error.state != "0A000" => Ok(Datum::Null),
            found => found,
        }
    }),
    ("row_limit", 2, |_, a| match whole(a, 0)? {
        number if number < 0 => {
            let (state, word) =
                if whole(a, 1)? == 0 { ("2201W", "LIMIT") } else { ("2201X", "OFFSET") };
            Err(SqlError::new(state, format!("{word} must not be negative")))
        }
        number => Ok(Datum::Integer(number)),
    }),
];

/// Functions that are called with null, too.
pub(super) const LENIENT: &[Routine] = &[
    ("refuse", -1, |_, a| Err(SqlError::unsupported(text(a, 0)?))),
    // No relation here has a default or a partition, so that there is no expression to write.
    ("no_expression", -1, |_, _| Ok(Datum::Null)),
    ("format_type", 2, |_, a| {
        let Datum::Integer(number) = a[0] else { return Ok(Datum::Null) };
        let Some(kind) = kind_of(number) else {
            return string(if number == 0 { "-" } else { "???" });
        };
        match (kind, &a[1]) {
            (PgType::Varchar, Datum::Integer(modifier)) if *modifier >= 4 => {
                string(format!("{}({})", type_label(kind), modifier - 4))
            }
            (_, Datum::Integer(modifier)) if *modifier >= 0 => {
                Err(SqlError::unsupported("format_type with this modifier"))
            }
            _ => string(type_label(kind)),
        }
    }),
];
