//! Parameters and rows in the protocol's text and binary formats.

use std::sync::Arc;

use pgwire::api::Type;
use pgwire::api::results::{DataRowEncoder, FieldFormat, FieldInfo};
use rusqlite::types::Value;

use crate::engine::{Column, Row, types};
use crate::error::{Result, SqlError, unsupported};

/// 2000-01-01 in Unix microseconds. Binary timestamps, including the two bounds below, count
/// microseconds from that date.
const POSTGRESQL_EPOCH_US: i64 = 946_684_800_000_000;
const YEAR_1_US: i64 = -63_082_281_600_000_000;
const YEAR_10000_US: i64 = 252_455_616_000_000_000;

/// Expands the format codes of a `Bind` message to `count` formats. If the message has a single
/// code, that code applies to all values.
pub fn formats(codes: &[i16], count: usize) -> Result<Vec<FieldFormat>> {
    let is_valid = codes.iter().all(|code| matches!(code, 0 | 1));
    match codes {
        [] => Ok(vec![FieldFormat::Text; count]),
        [code] if is_valid => Ok(vec![FieldFormat::from(*code); count]),
        _ if is_valid && codes.len() == count => {
            Ok(codes.iter().copied().map(FieldFormat::from).collect())
        }
        _ => Err(SqlError::new("08P01", "cannot bind statement: invalid format codes")),
    }
}

pub fn fields(columns: &[Column], codes: &[i16]) -> Result<Arc<Vec<FieldInfo>>> {
    let fields = columns.iter().zip(formats(codes, columns.len())?).map(|(column, format)| {
        let size = match column.ty {
            Type::BOOL | Type::CHAR => 1,
            Type::INT2 => 2,
            Type::INT4 | Type::OID | Type::FLOAT4 => 4,
            Type::INT8 | Type::FLOAT8 | Type::TIMESTAMPTZ => 8,
            Type::NAME => 64,
            _ => -1,
        };
        let Column { name, ty } = column.clone();
        FieldInfo::new(name, None, None, ty, format).with_type_size(size)
    });
    Ok(Arc::new(fields.collect()))
}

pub fn decode(bytes: &[u8], ty: &Type, format: FieldFormat) -> Result<Value> {
    fn fixed<const N: usize>(bytes: &[u8]) -> Result<[u8; N]> {
        let invalid = |_| SqlError::new("22P03", "cannot decode binary parameter: wrong length");
        bytes.try_into().map_err(invalid)
    }
    if format == FieldFormat::Text || types::is_string(ty) {
        let invalid = |_| SqlError::new("22021", "cannot decode parameter: invalid UTF-8");
        return types::input(str::from_utf8(bytes).map_err(invalid)?, ty);
    }
    Ok(match *ty {
        Type::BOOL => (fixed(bytes)? != [0]).into(),
        Type::INT2 => i16::from_be_bytes(fixed(bytes)?).into(),
        Type::INT4 => i32::from_be_bytes(fixed(bytes)?).into(),
        Type::INT8 => i64::from_be_bytes(fixed(bytes)?).into(),
        Type::OID => u32::from_be_bytes(fixed(bytes)?).into(),
        Type::FLOAT8 => types::input(&f64::from_be_bytes(fixed(bytes)?).to_string(), ty)?,
        Type::TIMESTAMPTZ => match i64::from_be_bytes(fixed(bytes)?) {
            us @ YEAR_1_US..YEAR_10000_US => (us + POSTGRESQL_EPOCH_US).into(),
            _ => return unsupported("a timestamp outside the years 1 to 9999"),
        },
        _ => return unsupported(format!("a binary parameter of type {ty}")),
    })
}

/// Appends a row to `encoder`, which was created for `fields`.
pub fn encode(encoder: &mut DataRowEncoder, row: Row, fields: &[FieldInfo]) -> Result<()> {
    for (value, field) in row.into_iter().zip(fields) {
        let (ty, format) = (field.datatype(), field.format());
        let encoded = match (value, ty) {
            (value, _) if format == FieldFormat::Text || value == Value::Null => {
                // Encode the string as `TEXT`, because pgwire would quote it for an array type.
                let (text, options) = (types::output(value, ty)?, field.format_options());
                encoder.encode_field_with_type_and_format(&text, &Type::TEXT, format, options)
            }
            (Value::Integer(value), &Type::BOOL) => encoder.encode_field(&(value != 0)),
            (Value::Integer(value), &Type::INT2) => encoder.encode_field(&(value as i16)),
            (Value::Integer(value), &(Type::INT4 | Type::OID)) => {
                encoder.encode_field(&(value as i32))
            }
            (Value::Integer(value), &Type::INT8) => encoder.encode_field(&value),
            (Value::Integer(us), &Type::TIMESTAMPTZ) => {
                encoder.encode_field(&us.saturating_sub(POSTGRESQL_EPOCH_US))
            }
            (Value::Real(value), &Type::FLOAT4) => encoder.encode_field(&(value as f32)),
            (Value::Real(value), &Type::FLOAT8) => encoder.encode_field(&value),
            (Value::Text(text), &Type::CHAR) if text.is_empty() => encoder.encode_field(&0_i8),
            (Value::Text(text), _) if types::is_string(ty) || *ty == Type::VOID => {
                encoder.encode_field(&text)
            }
            _ => return unsupported(format!("a binary result of type {ty}")),
        };
        encoded.map_err(|error| SqlError::new("XX000", format!("cannot encode row: {error}")))?;
    }
    Ok(())
}
