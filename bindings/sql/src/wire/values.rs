//! Values of PostgreSQL's types as bytes, in text and in binary.

use bytes::{Buf, BufMut, BytesMut};

use crate::engine::{PgType, PgValue, SqlError, output};

/// Microseconds from 1970 to 2000, from which PostgreSQL counts.
const EPOCH_US: i64 = 946_684_800_000_000;
/// Days from 1970 to 2000.
const EPOCH_DAYS: i32 = 10_957;

/// Form of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Text,
    Binary,
}

impl Format {
    /// Returns the form of value number `at`. One code counts for all values, none means text.
    ///
    /// # Errors
    /// `08P01` for other codes or another number of them.
    pub fn of(codes: &[i16], at: usize) -> Result<Format, SqlError> {
        let code = match codes {
            [] => Some(&0),
            [code] => Some(code),
            codes => codes.get(at),
        };
        match code {
            Some(0) => Ok(Format::Text),
            Some(1) => Ok(Format::Binary),
            _ => Err(SqlError::new("08P01", format!("value {at} has no format"))),
        }
    }
}

/// Returns the type of an array's elements.
fn element(kind: PgType) -> Option<PgType> {
    Some(match kind {
        PgType::BoolArray => PgType::Bool,
        PgType::CharArray => PgType::Char,
        PgType::NameArray => PgType::Name,
        PgType::Int2Array | PgType::Int2Vector => PgType::Int2,
        PgType::Int4Array => PgType::Int4,
        PgType::TextArray => PgType::Text,
        PgType::VarcharArray => PgType::Varchar,
        PgType::Int8Array => PgType::Int8,
        PgType::Float8Array => PgType::Float8,
        PgType::OidArray => PgType::Oid,
        PgType::TimestamptzArray => PgType::Timestamptz,
        PgType::NumericArray => PgType::Numeric,
        _ => return None,
    })
}

/// Returns the size that the description of a column has; -1 for values of any length.
pub fn size(kind: PgType) -> i16 {
    match kind {
        PgType::Bool | PgType::Char => 1,
        PgType::Int2 => 2,
        PgType::Int4 | PgType::Float4 | PgType::Oid | PgType::Date => 4,
        PgType::Int8 | PgType::Float8 | PgType::Timestamp | PgType::Timestamptz => 8,
        PgType::Interval => 16,
        PgType::Name => 64,
        _ => -1,
    }
}

/// Checks that values of a type can be sent in a form.
///
/// # Errors
/// `0A000`.
pub fn check_format(kind: PgType, format: Format) -> Result<(), SqlError> {
    match (format, kind) {
        (Format::Binary, PgType::Other(oid)) => {
            let text = format!("values of the type with the number {oid} are sent as text only");
            Err(SqlError::new("0A000", text))
        }
        _ => Ok(()),
    }
}

/// Adds a value with its length.
///
/// # Errors
/// `XX000` for a value that is none of the type.
pub fn encode(
    value: &PgValue,
    kind: PgType,
    format: Format,
    row: &mut BytesMut,
) -> Result<(), SqlError> {
    if *value == PgValue::Null {
        row.put_i32(-1);
        return Ok(());
    }
    let begin = row.len();
    row.put_i32(0);
    match format {
        Format::Text => row.put_slice(output(value, kind).as_bytes()),
        Format::Binary => encode_binary(value, kind, row)
            .ok_or_else(|| SqlError::new("XX000", format!("{value:?} is no {kind:?}")))?,
    }
    let length = i32::try_from(row.len() - begin - 4)
        .map_err(|_| SqlError::new("54000", "a value has more than 2 GiB"))?;
    row[begin..begin + 4].copy_from_slice(&length.to_be_bytes());
    Ok(())
}

fn encode_binary(value: &PgValue, kind: PgType, row: &mut BytesMut) -> Option<()> {
    match (kind, value) {
        (PgType::Bool, PgValue::Bool(value)) => row.put_u8(u8::from(*value)),
        (PgType::Int2, PgValue::Int(value)) => row.put_i16((*value).try_into().ok()?),
        (PgType::Int4, PgValue::Int(value)) => row.put_i32((*value).try_into().ok()?),
        (PgType::Int8, PgValue::Int(value)) => row.put_i64(*value),
        (PgType::Oid, PgValue::Int(value)) => row.put_u32((*value).try_into().ok()?),
        (PgType::Float4, PgValue::Float(value)) => row.put_f32(*value as f32),
        (PgType::Float8, PgValue::Float(value)) => row.put_f64(*value),
        (PgType::Numeric, PgValue::Text(digits)) => encode_numeric(digits, row)?,
        (
            PgType::Text | PgType::Name | PgType::Varchar | PgType::Char | PgType::Json,
            PgValue::Text(value),
        ) => row.put_slice(value.as_bytes()),
        (PgType::Bytea, PgValue::Bytes(value)) => row.put_slice(value),
        (PgType::Timestamp | PgType::Timestamptz, PgValue::Instant(us)) => {
            row.put_i64(us.saturating_sub(EPOCH_US));
        }
        (PgType::Date, PgValue::Date(days)) => row.put_i32(days.saturating_sub(EPOCH_DAYS)),
        (PgType::Interval, PgValue::Interval { months, days, us }) => {
            row.put_i64(*us);
            row.put_i32(*days);
            row.put_i32(*months);
        }
        (kind, PgValue::Array(values)) => {
            let element = element(kind)?;
            row.put_i32(i32::from(!values.is_empty()));
            row.put_i32(i32::from(values.contains(&PgValue::Null)));
            row.put_u32(element.oid());
            if !values.is_empty() {
                row.put_i32(values.len().try_into().ok()?);
                row.put_i32(i32::from(kind != PgType::Int2Vector));
            }
            for value in values {
                encode(value, element, Format::Binary, row).ok()?;
            }
        }
        _ => return None,
    }
    Some(())
}

/// Digits of a `numeric`: groups of four, the weight of the first, the sign, and the number of
/// digits after the point.
fn encode_numeric(text: &str, row: &mut BytesMut) -> Option<()> {
    if text == "NaN" {
        [0, 0, 0xc000, 0].into_iter().for_each(|part| row.put_u16(part));
        return Some(());
    }
    let (sign, digits) = text.strip_prefix('-').map_or((0, text), |digits| (0x4000, digits));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let groups_before = whole.len().div_ceil(4);
    let mut all = "0".repeat(groups_before * 4 - whole.len()) + whole + fraction;
    all += &"0".repeat(all.len().next_multiple_of(4) - all.len());
    let groups = all.as_bytes().chunks(4).map(|four| {
        let digit = |sum: u16, byte: &u8| Some(sum * 10 + char::from(*byte).to_digit(10)? as u16);
        four.iter().try_fold(0, digit)
    });
    let groups: Vec<u16> = groups.collect::<Option<_>>()?;
    let first = groups.iter().position(|group| *group != 0).unwrap_or(groups.len());
    let last = groups.iter().rposition(|group| *group != 0).map_or(first, |at| at + 1);
    let weight = if first == last { 0 } else { groups_before as i64 - 1 - first as i64 };
    row.put_i16((last - first).try_into().ok()?);
    row.put_i16(weight.try_into().ok()?);
    row.put_u16(sign);
    row.put_u16(fraction.len().try_into().ok()?);
    groups[first..last].iter().for_each(|group| row.put_u16(*group));
    Some(())
}

/// Reads a parameter. A text stays one, whatever the type: the engine reads it.
///
/// # Errors
/// `22P03` for bytes that are no value of the type, `22021` for a text that is not UTF-8.
pub fn decode(bytes: Option<&[u8]>, kind: PgType, format: Format) -> Result<PgValue, SqlError> {
    let Some(bytes) = bytes else { return Ok(PgValue::Null) };
    match format {
        Format::Text => text(bytes).map(PgValue::Text),
        Format::Binary => match decode_binary(bytes, kind) {
            Some(value) => Ok(value),
            None if matches!(kind, PgType::Other(_)) => {
                check_format(kind, format).map(|()| PgValue::Null)
            }
            None => {
                let text = format!("incorrect binary data format in a parameter of type {kind:?}");
                Err(SqlError::new("22P03", text))
            }
        },
    }
}

fn text(bytes: &[u8]) -> Result<String, SqlError> {
    let text = std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    text.map(str::to_owned).ok_or_else(|| {
        SqlError::new("22021", "invalid byte sequence for encoding \"UTF8\" in a parameter")
    })
}

fn decode_binary(mut bytes: &[u8], kind: PgType) -> Option<PgValue> {
    if let Some(element) = element(kind) {
        return decode_array(bytes, element);
    }
    let width = size(kind);
    if width > 0 && kind != PgType::Name && kind != PgType::Char && bytes.len() != width as usize {
        return None;
    }
    Some(match kind {
        PgType::Bool => PgValue::Bool(bytes.get_u8() != 0),
        PgType::Int2 => PgValue::Int(bytes.get_i16().into()),
        PgType::Int4 => PgValue::Int(bytes.get_i32().into()),
        PgType::Int8 => PgValue::Int(bytes.get_i64()),
        PgType::Oid => PgValue::Int(bytes.get_u32().into()),
        PgType::Float4 => PgValue::Float(bytes.get_f32().into()),
        PgType::Float8 => PgValue::Float(bytes.get_f64()),
        PgType::Numeric => PgValue::Text(decode_numeric(bytes)?),
        PgType::Text | PgType::Name | PgType::Varchar | PgType::Char | PgType::Json => {
            PgValue::Text(text(bytes).ok()?)
        }
        PgType::Bytea => PgValue::Bytes(bytes.to_vec()),
        PgType::Timestamp | PgType::Timestamptz => {
            PgValue::Instant(bytes.get_i64().checked_add(EPOCH_US)?)
        }
        PgType::Date => PgValue::Date(bytes.get_i32().checked_add(EPOCH_DAYS)?),
        PgType::Interval => {
            let (us, days, months) = (bytes.get_i64(), bytes.get_i32(), bytes.get_i32());
            PgValue::Interval { months, days, us }
        }
        _ => return None,
    })
}

fn decode_array(mut bytes: &[u8], element: PgType) -> Option<PgValue> {
    let dimensions = bytes.try_get_i32().ok()?;
    let (_, oid) = (bytes.try_get_i32().ok()?, bytes.try_get_u32().ok()?);
    if dimensions == 0 {
        return Some(PgValue::Array(Vec::new()));
    }
    let (length, _) = (bytes.try_get_i32().ok()?, bytes.try_get_i32().ok()?);
    if dimensions != 1 || oid != element.oid() {
        return None;
    }
    let mut values = Vec::new();
    for _ in 0..length {
        let value = match bytes.try_get_i32().ok()? {
            -1 => PgValue::Null,
            length => {
                let (value, rest) = bytes.split_at_checked(length.try_into().ok()?)?;
                bytes = rest;
                decode_binary(value, element)?
            }
        };
        values.push(value);
    }
    bytes.is_empty().then_some(PgValue::Array(values))
}

fn decode_numeric(mut bytes: &[u8]) -> Option<String> {
    let (count, weight) = (bytes.try_get_u16().ok()?, bytes.try_get_i16().ok()?);
    let (sign, scale) = (bytes.try_get_u16().ok()?, usize::from(bytes.try_get_u16().ok()?));
    if sign == 0xc000 {
        return Some("NaN".to_owned());
    }
    if bytes.len() != usize::from(count) * 2 || !matches!(sign, 0 | 0x4000) {
        return None;
    }
    let groups: Vec<u16> = (0..count).map(|_| bytes.get_u16()).collect();
    let group = |weight_of: i32| {
        let at = usize::try_from(i32::from(weight) - weight_of).ok();
        at.and_then(|at| groups.get(at)).copied().unwrap_or(0)
    };
    let whole: String =
        (0..=i32::from(weight)).rev().map(|at| format!("{:04}", group(at))).collect();
    let groups_behind = scale.div_ceil(4) as i32;
    let mut fraction: String = (1..=groups_behind).map(|at| format!("{:04}", group(-at))).collect();
    fraction.truncate(scale);
    let whole = whole.trim_start_matches('0');
    let mut text = if sign == 0 { String::new() } else { "-".to_owned() };
    text += if whole.is_empty() { "0" } else { whole };
    if scale > 0 {
        text = text + "." + &fraction;
    }
    Some(text)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn through(value: &PgValue, kind: PgType) {
        let mut row = BytesMut::new();
        encode(value, kind, Format::Binary, &mut row).unwrap();
        assert_eq!(row.get_i32() as usize, row.len());
        assert_eq!(&decode(Some(&row), kind, Format::Binary).unwrap(), value, "{kind:?}");
    }

    #[test]
    fn binary_values_come_back() {
        for digits in
            ["0", "1", "-12345.678", "0.00012", "100000000", "9999.9", "10000.0010", "NaN"]
        {
            through(&PgValue::Text(digits.to_owned()), PgType::Numeric);
        }
        through(&PgValue::Int(-7), PgType::Int2);
        through(&PgValue::Int(4_000_000_000), PgType::Oid);
        through(&PgValue::Float(0.5), PgType::Float4);
        through(&PgValue::Instant(1), PgType::Timestamptz);
        through(&PgValue::Date(-3), PgType::Date);
        through(&PgValue::Interval { months: 1, days: -2, us: 3 }, PgType::Interval);
        let texts = vec![PgValue::Text("é".to_owned()), PgValue::Null];
        through(&PgValue::Array(texts), PgType::TextArray);
        through(&PgValue::Array(Vec::new()), PgType::Int8Array);
    }

    #[test]
    fn bytes_of_another_length_are_refused() {
        for kind in [PgType::Int4, PgType::Timestamptz, PgType::Numeric, PgType::Int4Array] {
            for length in [1, 3, 5, 9, 13] {
                assert!(decode(Some(&vec![1; length]), kind, Format::Binary).is_err(), "{kind:?}");
            }
        }
        assert!(decode(Some(&[0xff]), PgType::Text, Format::Text).is_err());
    }
}
