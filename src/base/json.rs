//! Strict parsing of JSON requests. Every entry point that accepts JSON uses this module.
//!
//! `serde_json` alone keeps the last value of a duplicate key, and its type errors do not name the
//! field. This module reports both cases as [`Status::InvalidArgument`] errors that name the field.

use std::collections::HashSet;
use std::fmt;
use std::iter::Peekable;

use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::suggestions::did_you_mean;
use super::{Error, Result, Status};

/// Maximum size of a request's text, in bytes. Parsed JSON can be dozens of times as large. The
/// largest operation fits, even if each of its characters is escaped with a backslash.
const TEXT_MAX: usize = 4 << 20;

/// The fields of a JSON object.
pub type JsonObject = serde_json::Map<String, Value>;

/// Parses a JSON object. `argument` names the text in error messages.
///
/// # Errors
/// [`Status::InvalidArgument`] if the text is too long, is not an object, or has a duplicate key
/// at any depth.
pub fn parse_object(argument: &str, text: impl AsRef<[u8]>) -> Result<JsonObject> {
    let length = text.as_ref().len();
    if length > TEXT_MAX {
        let cause = format_args!("{length} bytes of JSON exceeds the limit of {TEXT_MAX}");
        return Err(Error::invalid(argument, cause));
    }
    let invalid = |cause| Error::invalid(argument, format_args!("cannot parse JSON: {cause}"));
    serde_json::from_slice::<UniqueKeys>(text.as_ref()).map_err(invalid)?;
    serde_json::from_slice(text.as_ref()).map_err(invalid)
}

/// Converts an object to a struct, which should have `#[serde(deny_unknown_fields)]`.
///
/// # Errors
/// [`Status::InvalidArgument`] naming the unknown, missing or mistyped field.
pub fn from_object<T: DeserializeOwned>(object: &JsonObject) -> Result<T> {
    T::deserialize(MapAccessDeserializer::new(Fields(object.iter().peekable())))
}

/// Parses a struct of options. Empty text selects the defaults.
///
/// # Errors
/// Same as [`parse_object`] and [`from_object`].
pub fn parse_options<T: DeserializeOwned>(argument: &str, text: &str) -> Result<T> {
    from_object(&parse_object(argument, if text.is_empty() { "{}" } else { text })?)
}

impl de::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Error {
        Error::new(Status::InvalidArgument, message.to_string())
    }

    fn unknown_field(field: &str, expected: &'static [&'static str]) -> Error {
        let hint = did_you_mean(field, expected.iter().copied());
        Error::invalid(field, format_args!("no such field{hint}"))
    }
}

/// Object deserializer that prefixes each value's error with its key.
struct Fields<'a>(Peekable<serde_json::map::Iter<'a>>);

impl<'de> MapAccess<'de> for Fields<'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        self.0.peek().map(|(key, _)| seed.deserialize(StrDeserializer::new(key))).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value> {
        let (key, value) = self.0.next().ok_or(Status::Internal)?;
        seed.deserialize(value).map_err(|cause| Error::invalid(key, cause))
    }
}

/// Any JSON value in which no object has a duplicate key. The content is discarded.
struct UniqueKeys;

type Checked<E> = std::result::Result<UniqueKeys, E>;

impl<'de> Deserialize<'de> for UniqueKeys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Checked<D::Error> {
        deserializer.deserialize_any(UniqueKeys)
    }
}

impl<'de> Visitor<'de> for UniqueKeys {
    type Value = UniqueKeys;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Checked<A::Error> {
        let mut keys = HashSet::new();
        while let Some((key, UniqueKeys)) = map.next_entry::<String, _>()? {
            if let Some(key) = keys.replace(key) {
                return Err(de::Error::custom(format_args!("duplicate field `{key}`")));
            }
        }
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Checked<A::Error> {
        while let Some(UniqueKeys) = seq.next_element()? {}
        Ok(self)
    }

    fn visit_unit<E: de::Error>(self) -> Checked<E> {
        Ok(self)
    }

    fn visit_bool<E: de::Error>(self, _: bool) -> Checked<E> {
        Ok(self)
    }

    fn visit_i64<E: de::Error>(self, _: i64) -> Checked<E> {
        Ok(self)
    }

    fn visit_u64<E: de::Error>(self, _: u64) -> Checked<E> {
        Ok(self)
    }

    fn visit_f64<E: de::Error>(self, _: f64) -> Checked<E> {
        Ok(self)
    }

    fn visit_str<E: de::Error>(self, _: &str) -> Checked<E> {
        Ok(self)
    }
}

/// `#[serde(with)]` for a `Duration` in milliseconds.
pub mod millis {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    /// Writes the number, rounded down.
    pub fn serialize<S: Serializer>(time: &Duration, out: S) -> Result<S::Ok, S::Error> {
        u64::try_from(time.as_millis()).unwrap_or(u64::MAX).serialize(out)
    }

    /// Reads the number.
    pub fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
        u64::deserialize(input).map(Duration::from_millis)
    }
}

/// `#[serde(with)]` for an `Option<Duration>` in milliseconds.
pub mod optional_millis {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    /// Writes the number, rounded down.
    pub fn serialize<S: Serializer>(time: &Option<Duration>, out: S) -> Result<S::Ok, S::Error> {
        time.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)).serialize(out)
    }

    /// Reads the number.
    pub fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Duration>, D::Error> {
        Ok(Option::deserialize(input)?.map(Duration::from_millis))
    }
}

/// `#[serde(with)]` for an `Option<Duration>` in microseconds.
pub mod optional_micros {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    /// Writes the number, rounded down.
    pub fn serialize<S: Serializer>(time: &Option<Duration>, out: S) -> Result<S::Ok, S::Error> {
        time.map(|time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX)).serialize(out)
    }

    /// Reads the number.
    pub fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Duration>, D::Error> {
        Ok(Option::deserialize(input)?.map(Duration::from_micros))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Options {
        count: u32,
        extra: Value,
    }

    #[test]
    fn accepts_every_json_type_and_equal_keys_in_different_objects() {
        let text = r#"{"count": 1, "extra": [null, true, -1, 0.5, "a", {"count": 2}]}"#;
        assert_eq!(parse_options::<Options>("options", text).unwrap().count, 1);
        assert_eq!(parse_options::<Options>("options", "").unwrap(), Options::default());
    }

    #[test]
    fn errors_name_the_field() {
        for (text, expected) in [
            (r#"{"count": 1, "c\u006funt": 1}"#, "duplicate field `count`"),
            (r#"{"extra": [{"a": 1, "a": 2}]}"#, "duplicate field `a`"),
            (r#"{"cuont": 1}"#, "cuont: no such field"),
            (r#"{"count": "1"}"#, "count: invalid type"),
            ("[1]", "options: cannot parse JSON"),
            ("{} {}", "options: cannot parse JSON"),
        ] {
            let error = parse_options::<Options>("options", text).unwrap_err();
            assert_eq!(error.status(), Status::InvalidArgument);
            assert!(error.message().contains(expected), "{text}: {error}");
        }
    }
}
