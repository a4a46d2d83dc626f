//! Parses user-written schedule JSON. Errors name the field and its allowed values.

use serde_json::{Value, json};

use crate::base::suggestions::did_you_mean;
use crate::base::text::excerpt;
use crate::base::{Error, Result, json};
use crate::ledger::schedules::Schedule;

/// The argument that an enum variant takes in JSON.
#[derive(Clone, Copy, PartialEq, Eq)]
enum VariantArgument {
    Nothing,
    /// `{"word": 3}`.
    Number,
    /// `{"word": {..}}`, or a bare `"word"` for the default field values.
    Fields,
}

use VariantArgument::{Fields, Nothing, Number};

/// The enum-valued fields and their variants.
const ENUM_FIELDS: &[(&str, &[(&str, VariantArgument)])] = &[
    ("scope", &[("singleton", Nothing), ("each_node", Fields), ("each_target", Fields)]),
    ("misfire", &[("skip", Nothing), ("run_once", Nothing), ("run_all", Number)]),
    (
        "overlap",
        &[("skip", Nothing), ("buffer", Number), ("cancel_other", Nothing), ("allow", Number)],
    ),
    ("on_window_close", &[("cancel", Nothing), ("finish", Nothing), ("checkpoint", Nothing)]),
    ("placement", &[("rendezvous", Nothing), ("least_loaded", Nothing)]),
    ("gap", &[("auto", Nothing), ("shift", Nothing), ("skip", Nothing)]),
    ("fold", &[("auto", Nothing), ("first", Nothing), ("last", Nothing), ("both", Nothing)]),
];

fn example(word: &str, argument: VariantArgument) -> String {
    match argument {
        Nothing => format!("{word:?}"),
        Number => format!("{{{word:?}: 3}}"),
        Fields => format!("{word:?} or {{{word:?}: {{..}}}}"),
    }
}

/// Validates an enum-valued field. Expands a bare variant name to `{"name": {}}` if the variant has
/// fields, so that those fields take their defaults.
fn check_enum_field(
    field: &str,
    variants: &[(&str, VariantArgument)],
    value: &mut Value,
) -> Result<()> {
    let word = match &*value {
        Value::Null => {
            return Err(Error::invalid(field, "must not be null; omit it to use the default"));
        }
        Value::String(word) => word.clone(),
        Value::Object(fields) if fields.len() == 1 => {
            fields.keys().next().cloned().unwrap_or_default()
        }
        other => other.to_string(),
    };
    let Some((_, argument)) = variants.iter().find(|(name, _)| *name == word) else {
        let allowed: Vec<String> =
            variants.iter().map(|(name, argument)| example(name, *argument)).collect();
        let hint = did_you_mean(&word, variants.iter().map(|(name, _)| *name));
        return Err(Error::invalid(
            field,
            format_args!(
                "{word:?} is not one of {}{hint}",
                allowed.join(", "),
                word = excerpt(&word)
            ),
        ));
    };
    match (argument, &*value) {
        (Nothing, Value::String(_)) | (Fields, Value::Object(_)) => Ok(()),
        (Number, Value::Object(fields))
            if fields[&word].as_u64().is_some_and(|n| n <= u64::from(u32::MAX)) =>
        {
            Ok(())
        }
        (Fields, _) => {
            *value = json!({word: {}});
            Ok(())
        }
        (Number, _) => Err(Error::invalid(
            field,
            format_args!("{word:?} takes a number: {}", example(&word, Number)),
        )),
        (Nothing, _) => Err(Error::invalid(field, format_args!("{word:?} takes no argument"))),
    }
}

/// Parses a schedule from JSON.
///
/// # Errors
/// [`crate::base::Status::InvalidArgument`], naming the field, the problem and the allowed values.
pub fn schedule(text: impl AsRef<[u8]>) -> Result<Schedule> {
    let mut fields = json::parse_object("schedule", text)?;
    fields.entry("scope").or_insert_with(|| json!("singleton"));
    for (field, variants) in ENUM_FIELDS {
        if let Some(value) = fields.get_mut(*field) {
            check_enum_field(field, variants, value)?;
        }
    }
    if let Some(kind @ Value::String(_)) = fields.get_mut("on_failure") {
        *kind = json!({"kind": kind});
    }
    json::from_object(&fields)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::ledger::schedules::{MisfirePolicy, RunScope};

    #[test]
    fn invalid_variant_error_lists_allowed_values() {
        for (text, expected) in [
            (r#"{"misfire": "run_all"}"#, r#"misfire: "run_all" takes a number: {"run_all": 3}"#),
            (
                r#"{"misfire": "runonce"}"#,
                concat!(
                    r#"misfire: "runonce" is not one of "skip", "run_once", {"run_all": 3}; "#,
                    r#"did you mean "run_once"?"#,
                ),
            ),
            (r#"{"overlap": {"bufer": 2}}"#, r#"{"allow": 3}; did you mean "buffer"?"#),
            (r#"{"overlap": {"skip": 2}}"#, r#"overlap: "skip" takes no argument"#),
            (r#"{"overlap": "whatever"}"#, r#""cancel_other", {"allow": 3}"#),
            (r#"{"scope": "singelton"}"#, r#"did you mean "singleton"?"#),
            (r#"{"on_window_close": 3}"#, r#"on_window_close: "3" is not one of"#),
            (r#"{"placement": null}"#, "placement: must not be null"),
            (r#"{"gap": "shft"}"#, r#"did you mean "shift"?"#),
            (r#"{"fold": "Both"}"#, r#"did you mean "both"?"#),
            (r#"{"window": []}"#, r#"window: no such field; did you mean "windows"?"#),
            (r#"{"lease_ms": "soon"}"#, "lease_ms: invalid type"),
            ("{", "schedule: cannot parse JSON"),
            ("[]", "schedule: cannot parse JSON"),
        ] {
            let error = schedule(text).unwrap_err();
            assert!(error.message().contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn every_listed_variant_parses() {
        for (field, variants) in ENUM_FIELDS {
            for (word, argument) in *variants {
                let value = match argument {
                    Number => json!({*word: 3}),
                    Nothing | Fields => json!(word),
                };
                schedule(json!({*field: value}).to_string()).unwrap();
            }
        }
        assert_eq!(
            schedule(r#"{"misfire": {"run_all": 7}}"#).unwrap().misfire,
            MisfirePolicy::RunAll(7)
        );
        assert!(matches!(
            schedule(r#"{"scope": "each_node"}"#).unwrap().scope,
            Some(RunScope::EachNode { max_parallel: 1, .. })
        ));
        let defaults = Schedule { scope: Some(RunScope::Singleton), ..Schedule::default() };
        assert_eq!(schedule("{}").unwrap(), defaults);
        assert_eq!(schedule(json!(defaults).to_string()).unwrap(), defaults);
    }
}
