//! Functions of numbers.

use super::{Answer, Routine, numeric, real, whole};
use crate::engine::SqlError;
use crate::engine::number::{Numeric, division_by_zero};
use crate::engine::plan::Datum;
use crate::engine::types::PgType;
use crate::engine::values::in_range;

/// Returns a whole number that has to fit into some bits.
fn fitted(number: Option<i64>, bits: i64) -> Answer {
    let kind = match bits {
        16 => PgType::Int2,
        32 => PgType::Int4,
        _ => PgType::Int8,
    };
    let number = number.filter(|number| in_range(*number, kind));
    number.map(Datum::Integer).ok_or_else(|| {
        let name = crate::engine::values::type_label(kind);
        SqlError::new("22003", format!("{name} out of range"))
    })
}

fn exact(number: Result<Numeric, SqlError>) -> Answer {
    number.map(|number| Datum::Text(number.to_string()))
}

/// Returns a real number. PostgreSQL refuses what grows beyond all numbers, and what becomes zero.
fn finite(number: f64, may_be_zero: bool) -> Answer {
    if !number.is_finite() {
        return Err(SqlError::new("22003", "value out of range: overflow"));
    }
    if number == 0.0 && !may_be_zero {
        return Err(SqlError::new("22003", "value out of range: underflow"));
    }
    Ok(Datum::Real(number))
}

pub(super) const ROUTINES: &[Routine] = &[
    ("whole_add", 3, |_, a| fitted(whole(a, 0)?.checked_add(whole(a, 1)?), whole(a, 2)?)),
    ("whole_subtract", 3, |_, a| fitted(whole(a, 0)?.checked_sub(whole(a, 1)?), whole(a, 2)?)),
    ("whole_multiply", 3, |_, a| fitted(whole(a, 0)?.checked_mul(whole(a, 1)?), whole(a, 2)?)),
    ("whole_divide", 3, |_, a| match whole(a, 1)? {
        0 => Err(division_by_zero()),
        divisor => fitted(whole(a, 0)?.checked_div(divisor), whole(a, 2)?),
    }),
    ("whole_remainder", 3, |_, a| match whole(a, 1)? {
        0 => Err(division_by_zero()),
        // The smallest number has no remainder by -1 in a processor.
        -1 => Ok(Datum::Integer(0)),
        divisor => fitted(whole(a, 0)?.checked_rem(divisor), whole(a, 2)?),
    }),
    ("whole_absolute", 2, |_, a| fitted(whole(a, 0)?.checked_abs(), whole(a, 1)?)),
    ("as_oid", 1, |_, a| match whole(a, 0)? {
        number if in_range(number, PgType::Oid) => Ok(Datum::Integer(number)),
        _ => Err(SqlError::new("22003", "OID out of range")),
    }),
    ("as_real", 1, |_, a| Ok(Datum::Real(whole(a, 0)? as f64))),
    ("numeric_add", 2, |_, a| exact(numeric(a, 0)?.add(&numeric(a, 1)?))),
    ("numeric_subtract", 2, |_, a| exact(numeric(a, 0)?.add(&numeric(a, 1)?.negate()))),
    ("numeric_multiply", 2, |_, a| exact(numeric(a, 0)?.multiply(&numeric(a, 1)?))),
    ("numeric_divide", 2, |_, a| exact(numeric(a, 0)?.divide(&numeric(a, 1)?))),
    ("numeric_remainder", 2, |_, a| exact(numeric(a, 0)?.remainder(&numeric(a, 1)?))),
    ("numeric_negate", 1, |_, a| exact(Ok(numeric(a, 0)?.negate()))),
    ("numeric_absolute", 1, |_, a| exact(Ok(numeric(a, 0)?.absolute()))),
    ("numeric_round", 2, |_, a| exact(numeric(a, 0)?.round(whole(a, 1)?))),
    ("numeric_truncate", 2, |_, a| exact(numeric(a, 0)?.truncate(whole(a, 1)?))),
    ("numeric_floor", 1, |_, a| exact(numeric(a, 0)?.floor())),
    ("numeric_sign", 1, |_, a| exact(Ok(Numeric::new(numeric(a, 0)?.sign().into(), 0)))),
    ("numeric_fit", 3, |_, a| {
        let (digits, scale) = (whole(a, 1)?, whole(a, 2)?);
        let number = numeric(a, 0)?.round(scale)?;
        if number.fits(i32::try_from(digits - scale).unwrap_or(0)) {
            exact(Ok(number))
        } else {
            Err(SqlError::new("22003", "numeric field overflow"))
        }
    }),
    ("numeric_real", 1, |_, a| finite(numeric(a, 0)?.to_real(), true)),
    ("numeric_whole", 2, |_, a| fitted(numeric(a, 0)?.to_integer(), whole(a, 1)?)),
    ("real_add", 2, |_, a| finite(real(a, 0)? + real(a, 1)?, true)),
    ("real_subtract", 2, |_, a| finite(real(a, 0)? - real(a, 1)?, true)),
    ("real_multiply", 2, |_, a| {
        let (left, right) = (real(a, 0)?, real(a, 1)?);
        finite(left * right, left == 0.0 || right == 0.0)
    }),
    ("real_divide", 2, |_, a| {
        let (left, right) = (real(a, 0)?, real(a, 1)?);
        if right == 0.0 { Err(division_by_zero()) } else { finite(left / right, left == 0.0) }
    }),
    ("real_negate", 1, |_, a| Ok(Datum::Real(-real(a, 0)?))),
    ("real_absolute", 1, |_, a| Ok(Datum::Real(real(a, 0)?.abs()))),
    ("real_sign", 1, |_, a| {
        let number = real(a, 0)?;
        Ok(Datum::Real(if number == 0.0 { 0.0 } else { number.signum() }))
    }),
    ("real_round", 1, |_, a| Ok(Datum::Real(real(a, 0)?.round_ties_even()))),
    ("real_truncate", 1, |_, a| Ok(Datum::Real(real(a, 0)?.trunc()))),
    ("real_floor", 1, |_, a| Ok(Datum::Real(real(a, 0)?.floor()))),
    ("real_ceiling", 1, |_, a| Ok(Datum::Real(real(a, 0)?.ceil()))),
    ("real_root", 1, |_, a| {
        let number = real(a, 0)?;
        if number < 0.0 {
            return Err(SqlError::new("2201F", "cannot take square root of a negative number"));
        }
        Ok(Datum::Real(number.sqrt()))
    }),
    ("real_whole", 2, |_, a| {
        let number = real(a, 0)?.round_ties_even();
        // Beyond this, the next larger number would not fit.
        let fits = (-9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0).contains(&number);
        #[allow(clippy::cast_possible_truncation)]
        fitted(fits.then_some(number as i64), whole(a, 1)?)
    }),
    ("real_numeric", 2, |_, a| {
        exact(Numeric::from_real(real(a, 0)?, usize::try_from(whole(a, 1)?).unwrap_or(15)))
    }),
];
