//! Binary frames of packed numbers, as sent by Modbus devices and radio modules.

use std::borrow::Cow;

use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};

use super::{DecodeError, Readings, Scale, error::FirstError, scale::widen_f32};

/// The text encoding of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Hex,
    Base64,
}

/// The binary representation of a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NumberType {
    /// Two's complement.
    Signed,
    Unsigned,
    /// IEEE 754, of four or eight bytes.
    Float,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ByteOrder {
    Big,
    Little,
    /// Big-endian 16-bit registers, least significant first (CDAB). Common in Modbus devices.
    WordSwapped,
}

/// One metric of a frame.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct FrameField {
    pub(crate) name: String,
    pub(crate) offset: usize,
    /// Length in bytes, 1 to 8.
    pub(crate) length: usize,
    pub(crate) number_type: NumberType,
    pub(crate) order: ByteOrder,
    pub(crate) scale: Scale,
}

impl Encoding {
    pub(super) fn decode(self, text: &str) -> Result<Vec<u8>, DecodeError> {
        match self {
            Self::Hex => decode_hex(text).map_err(|cause| DecodeError::malformed("hex", cause)),
            Self::Base64 => {
                let text = text.trim().trim_end_matches('=');
                let text = if text.contains(['-', '_']) {
                    Cow::Owned(text.replace('-', "+").replace('_', "/"))
                } else {
                    Cow::Borrowed(text)
                };
                let bytes = STANDARD_NO_PAD.decode(text.as_bytes());
                bytes.map_err(|cause| DecodeError::malformed("base64", cause))
            },
        }
    }
}

/// Decodes pairs of hex digits, with optional `0x` prefixes and separators.
fn decode_hex(text: &str) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(text.len() / 2);
    let mut high_nibble = None;

    for group in text.split(|c: char| c.is_whitespace() || matches!(c, ':' | '-' | ',')) {
        let digits = group
            .strip_prefix("0x")
            .or_else(|| group.strip_prefix("0X"));
        for digit in digits.unwrap_or(group).chars() {
            let value = digit
                .to_digit(16)
                .and_then(|value| u8::try_from(value).ok());
            let value = value.ok_or_else(|| format!("{digit:?} is not a valid digit"))?;
            match high_nibble.take() {
                Some(high_nibble) => bytes.push(high_nibble << 4 | value),
                None => high_nibble = Some(value),
            }
        }
        if high_nibble.is_some() {
            return Err("each byte needs two digits".to_owned());
        }
    }

    Ok(bytes)
}

/// Adds a reading for each field that lies within the frame.
pub(super) fn read(
    fields: &[FrameField],
    frame: &[u8],
    readings: &mut Readings,
    first_error: &mut FirstError,
) {
    for field in fields {
        let end = field.offset + field.length;
        let Some(bytes) = frame.get(field.offset..end) else {
            first_error.record(|| {
                let cause = format!("it needs {end} bytes, and the frame has {}", frame.len());
                DecodeError::reading(&field.name, cause)
            });
            continue;
        };

        let value = field.scale.apply(field.value(bytes));
        first_error.check(&field.name, readings.push(&field.name, value));
    }
}

impl FrameField {
    #[expect(
        clippy::cast_precision_loss,
        reason = "metrics are f64, even for 64-bit integers"
    )]
    fn value(&self, bytes: &[u8]) -> f64 {
        let append_byte = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        let bits = match self.order {
            ByteOrder::Big => bytes.iter().fold(0, append_byte),
            ByteOrder::Little => bytes.iter().rev().fold(0, append_byte),
            ByteOrder::WordSwapped => bytes.rchunks(2).flatten().fold(0, append_byte),
        };

        match (self.number_type, u32::try_from(bits)) {
            (NumberType::Unsigned, _) => bits as f64,
            (NumberType::Signed, _) => {
                let unused_bits = 64 - 8 * self.length;
                ((bits << unused_bits).cast_signed() >> unused_bits) as f64
            },
            (NumberType::Float, Ok(bits)) if self.length == 4 => widen_f32(f32::from_bits(bits)),
            (NumberType::Float, _) => f64::from_bits(bits),
        }
    }
}
