//! [`Numeric`]: exact numbers, with as many digits as PostgreSQL gives to each result.

use std::cmp::Ordering;
use std::fmt;

use num_bigint::{BigInt, BigUint, Sign};

use super::SqlError;

/// Most digits of a number.
const DIGITS_MAX: usize = 1_000;

/// Decimal number that knows how many digits follow the point.
#[derive(Clone, Debug)]
pub(super) struct Numeric {
    /// The number without its point.
    digits: BigInt,
    scale: u32,
}

fn power_of_ten(exponent: u32) -> BigInt {
    BigInt::from(10).pow(exponent)
}

/// Divides, and rounds half away from zero.
fn divide_rounded(dividend: &BigInt, divisor: &BigInt) -> BigInt {
    let (quotient, rest) = (dividend / divisor, dividend % divisor);
    let twice: BigUint = rest.magnitude() * 2_u32;
    if twice < *divisor.magnitude() {
        return quotient;
    }
    let away = if dividend.sign() == divisor.sign() { 1 } else { -1 };
    quotient + away
}

fn too_long() -> SqlError {
    SqlError::unsupported(format!("a number of more than {DIGITS_MAX} digits"))
}

impl Numeric {
    fn checked(digits: BigInt, scale: u32) -> Result<Numeric, SqlError> {
        // 3.33 bits are a digit.
        if digits.bits() > 3_330 || scale as usize > DIGITS_MAX {
            return Err(too_long());
        }
        Ok(Numeric { digits, scale })
    }

    /// Reads `-12.50` or `1e5`; nothing for another text.
    pub(super) fn parse(text: &str) -> Result<Option<Numeric>, SqlError> {
        let (number, exponent) = match text.split_once(['e', 'E']) {
            Some((number, exponent)) => {
                let Ok(exponent) = exponent.parse::<i64>() else { return Ok(None) };
                (number, exponent)
            }
            None => (text, 0),
        };
        let unsigned = number.strip_prefix(['+', '-']).unwrap_or(number);
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let all_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        if !all_digits(whole) || !all_digits(fraction) || whole.len() + fraction.len() == 0 {
            return Ok(None);
        }
        if unsigned.len() > DIGITS_MAX || exponent.unsigned_abs() > DIGITS_MAX as u64 {
            return Err(too_long());
        }
        let digits = format!("{whole}{fraction}").parse::<BigInt>().unwrap_or_default();
        let digits = if number.starts_with('-') { -digits } else { digits };
        let scale = i64::try_from(fraction.len()).unwrap_or(0) - exponent;
        let shift = power_of_ten(u32::try_from(-scale).unwrap_or(0));
        Numeric::checked(digits * shift, u32::try_from(scale).unwrap_or(0)).map(Some)
    }

    /// Makes the number `digits / 10^scale`.
    pub(super) fn new(digits: i128, scale: u32) -> Numeric {
        Numeric { digits: digits.into(), scale }
    }

    /// Takes over a `real` or `double precision`, of which this many digits are certain.
    pub(super) fn from_real(real: f64, certain: usize) -> Result<Numeric, SqlError> {
        let text = format!("{real:.*e}", certain - 1);
        let (number, exponent) = text.split_once('e').unwrap_or((&text, "0"));
        let number = number.trim_end_matches('0').trim_end_matches('.');
        let parsed = Numeric::parse(&format!("{number}e{exponent}"))?;
        parsed.ok_or_else(|| SqlError::unsupported(format!("the number {real}")))
    }

    pub(super) fn to_real(&self) -> f64 {
        self.to_string().parse().unwrap_or(f64::INFINITY)
    }

    /// Returns the number rounded to a whole one.
    pub(super) fn to_integer(&self) -> Option<i64> {
        i64::try_from(&divide_rounded(&self.digits, &power_of_ten(self.scale))).ok()
    }

    fn rescaled(&self, scale: u32) -> BigInt {
        &self.digits * power_of_ten(scale.saturating_sub(self.scale))
    }

    fn aligned(&self, other: &Numeric) -> (BigInt, BigInt, u32) {
        let scale = self.scale.max(other.scale);
        (self.rescaled(scale), other.rescaled(scale), scale)
    }

    pub(super) fn add(&self, other: &Numeric) -> Result<Numeric, SqlError> {
        let (left, right, scale) = self.aligned(other);
        Numeric::checked(left + right, scale)
    }

    pub(super) fn negate(&self) -> Numeric {
        Numeric { digits: -self.digits.clone(), scale: self.scale }
    }

    pub(super) fn absolute(&self) -> Numeric {
        Numeric { digits: self.digits.magnitude().clone().into(), scale: self.scale }
    }

    pub(super) fn multiply(&self, other: &Numeric) -> Result<Numeric, SqlError> {
        Numeric::checked(&self.digits * &other.digits, self.scale + other.scale)
    }

    /// Returns the first of the groups of four digits in which PostgreSQL stores a number, and that
    /// group's place: 0 is the one before the point.
    fn leading_group(&self) -> (i64, u32) {
        if self.digits.sign() == Sign::NoSign {
            return (0, 0);
        }
        let digits = self.digits.magnitude().to_string();
        let before_point = i64::try_from(digits.len()).unwrap_or(0) - i64::from(self.scale);
        let length = usize::try_from((before_point - 1).rem_euclid(4)).unwrap_or(0) + 1;
        let group: String = digits.chars().chain("000".chars()).take(length).collect();
        ((before_point - 1).div_euclid(4), group.parse().unwrap_or(0))
    }

    pub(super) fn divide(&self, other: &Numeric) -> Result<Numeric, SqlError> {
        if other.digits.sign() == Sign::NoSign {
            return Err(division_by_zero());
        }
        // At least 16 digits of the quotient count, as `select_div_scale` of PostgreSQL has it.
        let ((left, left_first), (right, right_first)) =
            (self.leading_group(), other.leading_group());
        let weight = left - right - i64::from(left_first <= right_first);
        let scale = u32::try_from(16 - 4 * weight).unwrap_or(0);
        let scale = scale.max(self.scale).max(other.scale).min(1_000);
        let dividend = &self.digits * power_of_ten(scale + other.scale);
        let divisor = &other.digits * power_of_ten(self.scale);
        Numeric::checked(divide_rounded(&dividend, &divisor), scale)
    }

    /// Returns what is left of a division; its sign is that of `self`.
    pub(super) fn remainder(&self, other: &Numeric) -> Result<Numeric, SqlError> {
        if other.digits.sign() == Sign::NoSign {
            return Err(division_by_zero());
        }
        let (left, right, scale) = self.aligned(other);
        Numeric::checked(left % right, scale)
    }

    /// Rounds to some digits after the point, or before it for a negative number of them.
    pub(super) fn round(&self, places: i64) -> Result<Numeric, SqlError> {
        self.cut(places, divide_rounded)
    }

    /// Leaves out the digits after some place.
    pub(super) fn truncate(&self, places: i64) -> Result<Numeric, SqlError> {
        self.cut(places, |dividend, divisor| dividend / divisor)
    }

    fn cut(
        &self,
        places: i64,
        divide: impl Fn(&BigInt, &BigInt) -> BigInt,
    ) -> Result<Numeric, SqlError> {
        let limit = DIGITS_MAX as i64;
        let places = places.clamp(-limit, limit);
        let scale = u32::try_from(places).unwrap_or(0);
        let lost = u32::try_from(i64::from(self.scale) - places).unwrap_or(0);
        if lost == 0 {
            return Numeric::checked(self.rescaled(scale), scale);
        }
        let digits = divide(&self.digits, &power_of_ten(lost));
        let before_point = power_of_ten(u32::try_from(-places).unwrap_or(0));
        Numeric::checked(digits * before_point, scale)
    }

    /// Returns the largest whole number that is not larger.
    pub(super) fn floor(&self) -> Result<Numeric, SqlError> {
        let whole = self.truncate(0)?;
        if whole.cmp(self) == Ordering::Greater {
            whole.add(&Numeric::new(-1, 0))
        } else {
            Ok(whole)
        }
    }

    pub(super) fn sign(&self) -> i64 {
        match self.digits.sign() {
            Sign::Minus => -1,
            Sign::NoSign => 0,
            Sign::Plus => 1,
        }
    }

    /// Returns whether there are at most this many digits before the point.
    pub(super) fn fits(&self, whole_digits: i32) -> bool {
        let whole = (self.digits.magnitude() / power_of_ten(self.scale).magnitude()).to_string();
        whole == "0" || i32::try_from(whole.len()).is_ok_and(|length| length <= whole_digits)
    }
}

pub(super) fn division_by_zero() -> SqlError {
    SqlError::new("22012", "division by zero")
}

impl fmt::Display for Numeric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scale = self.scale as usize;
        let digits = format!("{:0>width$}", self.digits.magnitude().to_string(), width = scale + 1);
        let (whole, fraction) = digits.split_at(digits.len() - scale);
        let sign = if self.digits.sign() == Sign::Minus { "-" } else { "" };
        let point = if scale == 0 { "" } else { "." };
        write!(f, "{sign}{whole}{point}{fraction}")
    }
}

impl PartialEq for Numeric {
    fn eq(&self, other: &Numeric) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Numeric {}

impl PartialOrd for Numeric {
    fn partial_cmp(&self, other: &Numeric) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Numeric {
    fn cmp(&self, other: &Numeric) -> Ordering {
        let (left, right, _) = self.aligned(other);
        left.cmp(&right)
    }
}
