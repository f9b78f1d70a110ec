//! Numbers that keep every digit that was written.

use std::{cmp::Ordering, sync::Arc};

/// A JSON number. One that neither 64 bits nor a double hold exactly, such as the twenty digits of a SIM's ICCID, is
/// kept as it was written.
#[derive(Clone, Debug, PartialEq)]
pub enum Number {
    /// A number that a 64-bit integer or an `f64` represents.
    Plain(serde_json::Number),
    /// The source text of any other number.
    Exact(Arc<str>),
}

impl Number {
    pub fn as_u64(&self) -> Option<u64> {
        match self {
            Self::Plain(number) => number.as_u64(),
            Self::Exact(_) => None,
        }
    }

    /// The nearest double; infinite beyond its range.
    pub fn as_f64(&self) -> f64 {
        match self {
            Self::Plain(number) => number.as_f64().unwrap_or(f64::NAN),
            Self::Exact(text) => text.parse().unwrap_or(f64::NAN),
        }
    }

    /// Compares by value. Two integers are compared exactly. Other numbers are compared as `f64`,
    /// as devices do. Beyond the `f64` range, the digits must match.
    pub fn same_value(&self, other: &Self) -> bool {
        if self == other {
            return true;
        }
        if !self.is_float() && !other.is_float() {
            return false;
        }

        let left = self.as_f64();
        let right = other.as_f64();
        if left.is_infinite() && right.is_infinite() {
            return Decimal::from_number(self) == Decimal::from_number(other);
        }
        // No tolerance: a device that reports a different `f64` has not reached the desired state.
        left.partial_cmp(&right) == Some(Ordering::Equal)
    }

    fn is_float(&self) -> bool {
        match self {
            Self::Plain(number) => number.is_f64(),
            Self::Exact(text) => !is_integer(text),
        }
    }
}

impl From<serde_json::Number> for Number {
    fn from(number: serde_json::Number) -> Self {
        Self::Plain(number)
    }
}

/// Whether a number is written without fraction and exponent.
fn is_integer(text: &str) -> bool {
    !text.bytes().any(|byte| matches!(byte, b'.' | b'e' | b'E'))
}

/// A precisely parsed number that the parser would round or reject.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct PreciseNumber {
    pub(super) number: Number,
    /// An integer beyond 64 bits, or anything beyond the range of doubles: release 0.1.0 does not read it.
    pub(super) is_wide: bool,
}

/// Parses a number precisely. Returns `None` if the parser handles it without loss, or if it is
/// invalid.
pub(super) fn parse_precise(text: &str) -> Option<PreciseNumber> {
    // Fast path: up to 15 digits without an exponent always round-trip.
    if text.len() <= 15 && !text.bytes().any(|byte| matches!(byte, b'e' | b'E')) {
        return None;
    }

    let decimal = Decimal::parse(text)?;
    let build_exact = |is_wide| PreciseNumber {
        number: Number::Exact(text.into()),
        is_wide,
    };
    if is_integer(text) {
        let fits_in_64_bits = text.parse::<u64>().is_ok() || text.parse::<i64>().is_ok();
        return (!fits_in_64_bits).then(|| build_exact(true));
    }

    let nearest: f64 = text.parse().ok()?;
    let Some(number) = serde_json::Number::from_f64(nearest) else {
        return Some(build_exact(true));
    };
    let round_trips = Decimal::parse(&number.to_string()) == Some(decimal);
    Some(if round_trips {
        PreciseNumber {
            number: Number::Plain(number),
            is_wide: false,
        }
    } else {
        build_exact(false)
    })
}

/// A normalized decimal: `0.digits × 10^exponent`, without leading or trailing zeros.
#[derive(Debug, PartialEq, Eq)]
struct Decimal {
    is_negative: bool,
    digits: String,
    exponent: i64,
}

impl Decimal {
    fn from_number(number: &Number) -> Option<Self> {
        match number {
            Number::Plain(number) => Self::parse(&number.to_string()),
            Number::Exact(text) => Self::parse(text),
        }
    }

    /// `None` if the text is not a number in the grammar of JSON, or its exponent is beyond 64 bits.
    fn parse(text: &str) -> Option<Self> {
        let (is_negative, rest) = match text.strip_prefix('-') {
            Some(rest) => (true, rest),
            None => (false, text),
        };
        let (mantissa, exponent) = match rest.split_once(['e', 'E']) {
            Some((mantissa, exponent)) => {
                let unsigned = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
                all_digits(unsigned)?;
                (mantissa, exponent.parse::<i64>().ok()?)
            },
            None => (rest, 0),
        };

        let (integer, fraction) = match mantissa.split_once('.') {
            Some((integer, fraction)) => (integer, all_digits(fraction)?),
            None => (mantissa, ""),
        };
        all_digits(integer)?;
        if integer.len() > 1 && integer.starts_with('0') {
            return None;
        }

        let mantissa_digits = format!("{integer}{fraction}");
        let significant = mantissa_digits.trim_start_matches('0');
        let leading_zeros = i64::try_from(mantissa_digits.len() - significant.len()).ok()?;
        let digits = significant.trim_end_matches('0').to_owned();
        let integer_digits = i64::try_from(integer.len()).ok()?;
        let exponent = if digits.is_empty() {
            0
        } else {
            exponent
                .checked_add(integer_digits)?
                .checked_sub(leading_zeros)?
        };

        Some(Self {
            is_negative: is_negative && !digits.is_empty(),
            digits,
            exponent,
        })
    }
}

fn all_digits(text: &str) -> Option<&str> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unrepresentable_numbers_are_kept_as_text() {
        for plain in [
            "0",
            "-0",
            "1.50",
            "18446744073709551615",
            "-9223372036854775808",
            "1e20",
            "0.30000000000000004",
            "5e-324",
            "1.7976931348623157e308",
            "100000000000000000000.0",
            "0.00000000000000000000000000001",
            "0e999999",
        ] {
            let read = parse_precise(plain);
            let is_text = matches!(
                read,
                Some(PreciseNumber {
                    number: Number::Exact(_),
                    ..
                })
            );
            assert!(!is_text, "{plain}: {read:?}");
        }
        for (text, is_wide) in [
            ("89010303310033979663", true),
            ("-9223372036854775809", true),
            ("1E400", true),
            ("-1.5e+309", true),
            ("1734537600.123456789", false),
            ("52.520006600000002", false),
            ("1e-400", false),
        ] {
            let number = Number::Exact(text.into());
            assert_eq!(
                parse_precise(text),
                Some(PreciseNumber { number, is_wide }),
                "{text}"
            );
        }
        for none in [
            "00000000000000000001",
            "1234567890123456789012.",
            "--12345678901234567890",
            "1234567890123456789e",
        ] {
            assert_eq!(parse_precise(none), None, "{none}");
        }
    }

    fn number(text: &str) -> Number {
        match parse_precise(text) {
            Some(read) => read.number,
            None => Number::Plain(text.parse().expect("a number")),
        }
    }

    #[test]
    fn numbers_are_the_same_whatever_way_they_are_written() {
        for (left, right) in [
            ("1", "1.0"),
            ("89010303310033979663", "89010303310033979663"),
            ("89010303310033979663", "8.9010303310033979663e19"),
            ("52.520006600000002", "52.5200066"),
            ("1E400", "10.0e399"),
        ] {
            assert!(number(left).same_value(&number(right)), "{left} {right}");
        }
        for (left, right) in [
            ("89010303310033979663", "89010303310033979664"),
            ("18446744073709551615", "18446744073709551616"),
            ("1E400", "1E401"),
            ("1E400", "-1E400"),
            ("1E400", "1"),
        ] {
            assert!(!number(left).same_value(&number(right)), "{left} {right}");
        }
    }
}
