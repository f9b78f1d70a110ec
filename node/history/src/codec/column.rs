//! Column encoding for integers and measurements. Invariant: values round-trip bit for bit.
//!
//! Sensors send slowly changing decimals with few digits. Scaled to integers, their deltas need
//! only a few bits each.

use super::varint::{Reader, VarintWrite as _, unzigzag, zigzag};

/// Powers of ten, indexed by the number of decimal places.
const POWERS: [i32; 7] = [1, 10, 100, 1_000, 10_000, 100_000, 1_000_000];
/// Marker in `digits` for a raw 64-bit float.
const FLOAT: u8 = 7;
/// Integers below this limit are exact as floats, so one exact division decodes a decimal at any
/// scale.
const EXACT_MAX: u64 = 1 << 53;

/// Stored representation of a value.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Number {
    /// Number of decimal places, or [`FLOAT`].
    decimal_places: u8,
    integer: i64,
}

impl Number {
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the result is compared with the value"
    )]
    pub(crate) fn from_f64(value: f64) -> Self {
        for (decimal_places, power) in (0..).zip(POWERS) {
            let integer = (value * f64::from(power) + 0.5_f64.copysign(value)) as i64;
            let decimal = Self {
                decimal_places,
                integer,
            };
            if integer.unsigned_abs() < EXACT_MAX && decimal.value().to_bits() == value.to_bits() {
                return decimal;
            }
        }
        Self::float(value)
    }

    const fn float(value: f64) -> Self {
        Self {
            decimal_places: FLOAT,
            integer: value.to_bits().cast_signed(),
        }
    }

    #[expect(clippy::cast_precision_loss, reason = "integers are below 2^53")]
    pub(crate) fn value(self) -> f64 {
        match POWERS.get(usize::from(self.decimal_places)) {
            Some(power) => self.integer as f64 / f64::from(*power),
            None => f64::from_bits(self.integer.cast_unsigned()),
        }
    }

    /// Encodes a single number, usually in one to three bytes.
    pub(crate) fn put(self, out: &mut Vec<u8>) {
        if self.decimal_places == FLOAT {
            out.push(FLOAT);
            out.extend_from_slice(&self.integer.to_le_bytes());
        } else {
            out.put_unsigned((zigzag(self.integer) << 3) | u64::from(self.decimal_places));
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let header = reader.unsigned()?;
        let decimal_places = header.to_le_bytes()[0] & 7;
        let integer = match decimal_places {
            FLOAT => i64::from_le_bytes(reader.take(8)?.try_into().ok()?),
            _ => unzigzag(header >> 3),
        };
        Some(Self {
            decimal_places,
            integer,
        })
    }

    /// Returns the integer rescaled to `decimal_places` decimal places.
    fn scaled(self, decimal_places: u8) -> Option<i64> {
        let power = POWERS.get(usize::from(
            decimal_places.checked_sub(self.decimal_places)?,
        ))?;
        let scaled = self.integer.checked_mul(i64::from(*power))?;
        (decimal_places != FLOAT && scaled.unsigned_abs() < EXACT_MAX).then_some(scaled)
    }
}

/// Writes the first integer, the minimum delta, and each delta's excess over that minimum,
/// bit-packed to the width of the largest. A steady clock or counter needs zero bits per value.
pub(crate) fn put_integers(out: &mut Vec<u8>, integers: &[i64]) {
    let Some(first) = integers.first() else {
        return;
    };
    out.put_signed(*first);

    let pairs = integers.iter().zip(integers.iter().skip(1));
    let differences = pairs.map(|(previous, next)| next.wrapping_sub(*previous));
    let Some(min_difference) = differences.clone().min() else {
        return;
    };
    let excesses =
        differences.map(|difference| difference.wrapping_sub(min_difference).cast_unsigned());
    let bit_width = 64 - excesses.clone().max().unwrap_or(0).leading_zeros();
    out.put_signed(min_difference);
    out.put_unsigned(bit_width.into());

    let mut bit_buffer = 0_u128;
    let mut buffered_bits = 0;
    for excess in excesses {
        bit_buffer |= u128::from(excess) << buffered_bits;
        buffered_bits += bit_width;
        while buffered_bits >= 8 {
            out.push(bit_buffer.to_le_bytes()[0]);
            bit_buffer >>= 8;
            buffered_bits -= 8;
        }
    }
    if buffered_bits > 0 {
        out.push(bit_buffer.to_le_bytes()[0]);
    }
}

/// Reads `count` integers.
pub(crate) fn read_integers<T>(
    reader: &mut Reader<'_>,
    count: usize,
    convert: impl Fn(i64) -> T,
) -> Option<Vec<T>> {
    let mut values = Vec::with_capacity(count);
    if count == 0 {
        return Some(values);
    }

    let mut integer = reader.signed()?;
    values.push(convert(integer));
    if count == 1 {
        return Some(values);
    }

    let min_difference = reader.signed()?;
    let bit_width = reader.size().filter(|bit_width| *bit_width <= 64)?;
    let mut bytes = reader.take(((count - 1) * bit_width).div_ceil(8))?.iter();

    let mut bit_buffer = 0_u128;
    let mut buffered_bits = 0;
    for _ in 1..count {
        while buffered_bits < bit_width {
            bit_buffer |= u128::from(*bytes.next()?) << buffered_bits;
            buffered_bits += 8;
        }
        let excess = u64::try_from(bit_buffer & ((1 << bit_width) - 1)).ok()?;
        bit_buffer >>= bit_width;
        buffered_bits -= bit_width;
        integer = integer
            .wrapping_add(min_difference)
            .wrapping_add_unsigned(excess);
        values.push(convert(integer));
    }
    Some(values)
}

/// Writes the numbers as decimals at their largest scale if possible, otherwise as floats.
pub(crate) fn put_numbers(out: &mut Vec<u8>, numbers: impl Iterator<Item = Number> + Clone) {
    let decimal_places = numbers.clone().map(|number| number.decimal_places).max();
    let decimal_places = decimal_places.unwrap_or(0);
    let mut integers = Vec::with_capacity(numbers.size_hint().0);
    let are_decimals = numbers.clone().all(|number| {
        let scaled = number.scaled(decimal_places);
        integers.extend(scaled);
        scaled.is_some()
    });
    if !are_decimals {
        integers.clear();
        integers.extend(numbers.map(|number| Number::float(number.value()).integer));
    }

    out.push(if are_decimals { decimal_places } else { FLOAT });
    put_integers(out, &integers);
}

/// Reads `count` values.
pub(crate) fn read_values(reader: &mut Reader<'_>, count: usize) -> Option<Vec<f64>> {
    let decimal_places = *reader.take(1)?.first()?;
    read_integers(reader, count, |integer| {
        Number {
            decimal_places,
            integer,
        }
        .value()
    })
}
