//! Operators that can be carried out, as text for SQLite with `{0}` and `{1}` for the operands.

use super::facts::Signature;
use super::types::PgType;
use super::values::{Storage, storage};

/// Returns the text for an operator whose operands have the types of the signature. Nothing, if it
/// is not on the list.
pub(super) fn sql(operator: &Signature) -> Option<String> {
    let name = operator.name;
    match operator.arguments.as_slice() {
        [operand] => prefix(name, *operand),
        [left, right] => {
            if matches!(name, "=" | "<>" | "<" | "<=" | ">" | ">=") {
                return comparison(name, *left, *right);
            }
            arithmetic(name, *left, *right, operator.result)
                .or_else(|| moments(name, *left, *right))
                .or_else(|| texts(name, *left, *right))
        }
        _ => None,
    }
}

fn is_whole(kind: PgType) -> bool {
    matches!(kind, PgType::Int2 | PgType::Int4 | PgType::Int8)
}

/// Returns the collation that compares values of a type, with a blank before it. It belongs to the
/// left operand. Texts have one, too: without it, SQLite takes any that is somewhere in an operand.
pub(super) fn collation(kind: PgType) -> &'static str {
    match storage(kind) {
        Storage::Numeric => " COLLATE numeric",
        Storage::Interval => " COLLATE interval",
        Storage::Text | Storage::Array | Storage::Opaque => " COLLATE binary",
        _ => "",
    }
}

fn comparison(name: &str, left: PgType, right: PgType) -> Option<String> {
    let kind = storage(left);
    let named = |storage| matches!(storage, Storage::Integer | Storage::Name);
    let alike = kind == storage(right) || (named(kind) && named(storage(right)));
    let comparable = match kind {
        Storage::Opaque => false,
        // Only equal arrays have equal texts.
        Storage::Array => matches!(name, "=" | "<>") && left == right,
        _ => true,
    };
    (alike && comparable).then(|| format!("({{0}}{} {name} {{1}})", collation(left)))
}

fn arithmetic(name: &str, left: PgType, right: PgType, result: PgType) -> Option<String> {
    let word = match name {
        "+" => "add",
        "-" => "subtract",
        "*" => "multiply",
        "/" => "divide",
        "%" => "remainder",
        _ => return None,
    };
    let bits = 8 * match result {
        PgType::Int2 => 2,
        PgType::Int4 => 4,
        _ => 8,
    };
    if is_whole(left) && is_whole(right) {
        Some(format!("whole_{word}({{0}}, {{1}}, {bits})"))
    } else if left == PgType::Numeric && right == PgType::Numeric {
        Some(format!("numeric_{word}({{0}}, {{1}})"))
    } else if left == PgType::Float8 && right == PgType::Float8 && name != "%" {
        Some(format!("real_{word}({{0}}, {{1}})"))
    } else {
        None
    }
}

fn moments(name: &str, left: PgType, right: PgType) -> Option<String> {
    use Storage::{Days, Instant, Interval, Real};
    let text = match (name, storage(left), storage(right)) {
        ("+", Instant, Interval) => "instant_add({0}, {1})",
        ("+", Interval, Instant) => "instant_add({1}, {0})",
        ("-", Instant, Interval) => "instant_add({0}, interval_negate({1}))",
        ("-", Instant, Instant) if left == right => "instant_subtract({0}, {1})",
        ("+", Days, Interval) => "instant_add({0} * 86400000000, {1})",
        ("-", Days, Interval) => "instant_add({0} * 86400000000, interval_negate({1}))",
        ("+", Days, _) if right == PgType::Int4 => "whole_add({0}, {1}, 32)",
        ("-", Days, _) if right == PgType::Int4 => "whole_subtract({0}, {1}, 32)",
        ("-", Days, Days) => "whole_subtract({0}, {1}, 32)",
        ("+", Interval, Interval) => "interval_add({0}, {1})",
        ("-", Interval, Interval) => "interval_add({0}, interval_negate({1}))",
        ("*", Interval, Real) => "interval_multiply({0}, {1})",
        ("*", Real, Interval) => "interval_multiply({1}, {0})",
        _ => return None,
    };
    Some(text.to_owned())
}

fn texts(name: &str, left: PgType, right: PgType) -> Option<String> {
    if name == "||" && left == right && storage(left) == Storage::Array {
        return Some("join_arrays({0}, {1})".to_owned());
    }
    let texts = storage(left) == Storage::Text && storage(right) == Storage::Text;
    let text = match name {
        "||" if left == PgType::Text && right == PgType::Text => "({0} || {1})",
        "&" if is_whole(left) && is_whole(right) => "({0} & {1})",
        _ if !texts => return None,
        "~~" => "is_like({0}, {1})",
        "!~~" => "(NOT is_like({0}, {1}))",
        "~~*" => "is_like(lower({0}), lower({1}))",
        "!~~*" => "(NOT is_like(lower({0}), lower({1})))",
        "~" => "matches({0}, {1}, 0)",
        "!~" => "(NOT matches({0}, {1}, 0))",
        "~*" => "matches(lower({0}), {1}, 1)",
        "!~*" => "(NOT matches(lower({0}), {1}, 1))",
        "^@" => "starts_with({0}, {1})",
        _ => return None,
    };
    Some(text.to_owned())
}

fn prefix(name: &str, operand: PgType) -> Option<String> {
    let text = match (name, operand) {
        ("+", PgType::Int2 | PgType::Int4 | PgType::Int8 | PgType::Numeric | PgType::Float8) => {
            "{0}"
        }
        ("-", PgType::Int2) => "whole_subtract(0, {0}, 16)",
        ("-", PgType::Int4) => "whole_subtract(0, {0}, 32)",
        ("-", PgType::Int8) => "whole_subtract(0, {0}, 64)",
        ("-", PgType::Numeric) => "numeric_negate({0})",
        ("-", PgType::Float8) => "real_negate({0})",
        ("-", PgType::Interval) => "interval_negate({0})",
        _ => return None,
    };
    Some(text.to_owned())
}
