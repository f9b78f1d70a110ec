//! Decimal numbers with 34 digits, as on AWS.

use std::{borrow::Cow, cmp::Ordering};

use bigdecimal::{BigDecimal, RoundingMode, ToPrimitive as _, Zero as _};

const DIGITS: u64 = 34;
const EXPONENT_MAX: u64 = 999;
/// A longer number passes through a rule unchanged, but is `Undefined` in a calculation.
const TEXT_BYTES_MAX: usize = 100;

/// The JSON text of a number, because most numbers are only copied. A point or an exponent makes it a `Decimal`.
#[derive(Clone, Debug)]
pub(super) struct Number<'a>(pub(super) Cow<'a, str>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

impl Number<'_> {
    /// Parses a literal or a numeric string.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let is_numeric = text
            .strip_prefix('-')
            .unwrap_or(text)
            .starts_with(|c: char| c.is_ascii_digit())
            && text.parse::<f64>().is_ok();
        let number = is_numeric.then(|| Number(text.into()))?;
        Some(Self::new(&number.exact()?, number.is_integer()))
    }

    pub(super) fn from_f64(value: f64) -> Option<Self> {
        value.is_finite().then(|| Self(format!("{value:?}").into()))
    }

    fn new(value: &BigDecimal, is_integer: bool) -> Self {
        let value = if value.digits() > DIGITS {
            Cow::Owned(value.with_prec(DIGITS))
        } else {
            Cow::Borrowed(value)
        };

        let mut text =
            if value.fractional_digit_count().unsigned_abs() > DIGITS + 6 || value.is_zero() {
                value.normalized().to_string()
            } else {
                value.to_plain_string()
            };
        if text.contains('.') && !text.contains(['e', 'E']) {
            text.truncate(text.trim_end_matches('0').trim_end_matches('.').len());
        }

        if is_integer {
            Self(text.into())
        } else {
            Self(text.into()).into_decimal()
        }
    }

    pub(super) fn into_decimal(mut self) -> Self {
        if self.is_integer() {
            self.0.to_mut().push_str(".0");
        }
        self
    }

    /// The work of a calculation with big integers, whose length grows with the exponent.
    pub(super) fn cost(&self) -> usize {
        let exponent = self.0.split_once(['e', 'E']).map(|(_, digits)| digits);
        let exponent = exponent.and_then(|digits| digits.parse::<isize>().ok());
        let zeros = exponent.map_or(0, |exponent| exponent.unsigned_abs().min(1200));
        512 + 16 * self.0.len() + 64 * (self.0.len().min(TEXT_BYTES_MAX) + zeros)
    }

    /// The work of a comparison, sum or product, for which short numbers need no big integers.
    pub(super) fn simple_cost(&self) -> usize {
        if self.0.len() <= 9 && !self.0.bytes().any(|byte| byte.is_ascii_alphabetic()) {
            64
        } else {
            self.cost()
        }
    }

    fn is_integer(&self) -> bool {
        !self.0.contains(['.', 'e', 'E'])
    }

    /// Writes `10.0` as `10`, as version 2016-03-23 does.
    pub(super) fn as_json(&self) -> &str {
        if !self.0.ends_with('0') {
            return &self.0;
        }
        match self.0.split_once('.') {
            Some((integer_part, fraction)) if fraction.bytes().all(|digit| digit == b'0') => {
                integer_part
            },
            Some(_) | None => &self.0,
        }
    }

    fn exact(&self) -> Option<BigDecimal> {
        let value: BigDecimal = Some(&self.0)
            .filter(|text| text.len() <= TEXT_BYTES_MAX)?
            .parse()
            .ok()?;
        (value.fractional_digit_count().unsigned_abs() <= EXPONENT_MAX + DIGITS).then_some(value)
    }

    pub(super) fn to_f64(&self) -> Option<f64> {
        self.0.parse().ok()
    }

    /// Rounds down, and saturates.
    pub(super) fn to_i64(&self) -> Option<i64> {
        let saturated = if self.0.starts_with('-') {
            i64::MIN
        } else {
            i64::MAX
        };

        self.0.parse().ok().or_else(|| {
            Some(
                self.exact()?
                    .with_scale_round(0, RoundingMode::Floor)
                    .to_i64()
                    .unwrap_or(saturated),
            )
        })
    }

    pub(super) fn round(&self, decimal_places: i64, mode: RoundingMode) -> Option<Self> {
        Some(Self::new(
            &self.exact()?.with_scale_round(decimal_places, mode),
            decimal_places == 0,
        ))
    }

    pub(super) fn compare(&self, other: &Self) -> Option<Ordering> {
        if let Some((left, right, _)) = self.aligned(other) {
            return Some(left.cmp(&right));
        }
        // Rounding preserves the order, so only a tie needs all digits.
        match self.to_f64()?.partial_cmp(&other.to_f64()?)? {
            Ordering::Equal if self.0 != other.0 => Some(self.exact()?.cmp(&other.exact()?)),
            order @ (Ordering::Less | Ordering::Equal | Ordering::Greater) => Some(order),
        }
    }

    /// Returns the digits of a short number, and how many of them follow the point.
    fn scaled(&self) -> Option<(i64, usize)> {
        let (sign, unsigned) = match self.0.as_bytes() {
            [b'-', unsigned @ ..] => (-1, unsigned),
            unsigned => (1, unsigned),
        };

        let mut digits = 0_i64;
        let mut scale = 0;
        for (index, byte) in unsigned.iter().enumerate() {
            match byte {
                b'0'..=b'9' if index < 18 => digits = digits * 10 + i64::from(byte - b'0'),
                b'.' => scale = unsigned.len() - index - 1,
                _ => return None,
            }
        }
        Some((sign * digits, scale))
    }

    /// Returns the digits of two short numbers, scaled to the same number of places.
    fn aligned(&self, other: &Self) -> Option<(i64, i64, usize)> {
        let left = self.scaled()?;
        let right = other.scaled()?;
        let scale = left.1.max(right.1);
        let align = |(digits, operand_scale): (i64, usize)| {
            (operand_scale..scale).try_fold(digits, |n, _| n.checked_mul(10))
        };
        Some((align(left)?, align(right)?, scale))
    }

    /// Avoids big integers, which cost as much as the rest of a typical rule. `None` if it needs them.
    fn calculate_short(&self, operation: Arithmetic, other: &Self) -> Option<Self> {
        let (digits, scale) = match operation {
            Arithmetic::Add | Arithmetic::Subtract => {
                let (left, right, scale) = self.aligned(other)?;
                let sign = if operation == Arithmetic::Add { 1 } else { -1 };
                (left.checked_add(right.checked_mul(sign)?)?, scale)
            },
            Arithmetic::Multiply => {
                let left = self.scaled()?;
                let right = other.scaled()?;
                (left.0.checked_mul(right.0)?, left.1 + right.1)
            },
            Arithmetic::Divide | Arithmetic::Remainder => return None,
        };

        let mut buffer = itoa::Buffer::new();
        let mut text = String::with_capacity(24);
        let unsigned = buffer.format(digits.unsigned_abs());
        let (integer_part, fraction) = unsigned.split_at(unsigned.len().saturating_sub(scale));

        if digits < 0 {
            text.push('-');
        }
        text.push_str(if integer_part.is_empty() {
            "0"
        } else {
            integer_part
        });
        if scale > 0 {
            text.push('.');
            let min_len = text.len() + 1;
            text.extend(std::iter::repeat_n('0', scale - fraction.len()));
            text.push_str(fraction);
            text.truncate(text.trim_end_matches('0').len().max(min_len));
        }
        Some(Self(text.into()))
    }

    pub(super) fn calculate(&self, operation: Arithmetic, other: &Self) -> Option<Self> {
        self.calculate_short(operation, other)
            .or_else(|| self.calculate_long(operation, other))
    }

    fn calculate_long(&self, operation: Arithmetic, other: &Self) -> Option<Self> {
        let left = self.exact()?;
        let right = other.exact()?;
        let is_integer = self.is_integer() && other.is_integer();

        let result = match operation {
            Arithmetic::Add => left + right,
            Arithmetic::Subtract => left - right,
            Arithmetic::Multiply => left * right,
            Arithmetic::Divide | Arithmetic::Remainder if right.is_zero() => return None,
            Arithmetic::Remainder => left % right,
            Arithmetic::Divide => {
                // The library's division computes 100 digits, one at a time.
                let extra_scale = if is_integer {
                    0
                } else {
                    (DIGITS + 1 + right.digits()).cast_signed()
                };

                let (dividend, scale) = left
                    .with_scale(left.fractional_digit_count() + extra_scale)
                    .into_bigint_and_scale();
                let (divisor, divisor_scale) = right.into_bigint_and_scale();
                BigDecimal::new(dividend / divisor, scale - divisor_scale)
            },
        };

        Some(Self::new(&result, is_integer))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NUMBER: &str = r"-?(0|[1-9][0-9]{0,10})(\.[0015-9]{1,10})?";

    proptest! {
        #[test]
        fn short_and_long_calculations_agree(left in NUMBER, right in NUMBER) {
            let (left, right) = (Number(left.into()), Number(right.into()));
            for operation in [Arithmetic::Add, Arithmetic::Subtract, Arithmetic::Multiply] {
                let expected = left.calculate_long(operation, &right).unwrap();
                prop_assert_eq!(left.calculate(operation, &right).unwrap().0, expected.0);
            }
            prop_assert_eq!(left.compare(&right), left.exact().partial_cmp(&right.exact()));
        }
    }
}
