//! Numbers that are packed into bytes, as Modbus and radio modules send them.

use std::borrow::Cow;

use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};

use super::{DecodeError, Readings, Scale, error::Flaw, scale::widened};

/// How the bytes of a frame are written as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Hex,
    Base64,
}

/// What the bytes of a number mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NumberType {
    /// Two's complement.
    Signed,
    Unsigned,
    /// IEEE 754, of four or eight bytes.
    Float,
}

/// In which order they stand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ByteOrder {
    Big,
    Little,
    /// Big-endian registers of 16 bits, the lowest first: CDAB, as many Modbus devices have it.
    WordSwapped,
}

/// One metric of a frame.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct FrameField {
    pub(crate) name: String,
    pub(crate) offset: usize,
    /// 1 to 8.
    pub(crate) length: usize,
    pub(crate) number: NumberType,
    pub(crate) order: ByteOrder,
    pub(crate) scale: Scale,
}

impl Encoding {
    /// The bytes that a text spells.
    pub(super) fn bytes(self, text: &str) -> Result<Vec<u8>, DecodeError> {
        match self {
            Self::Hex => hex(text).map_err(|cause| DecodeError::malformed("hex", cause)),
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

/// Pairs of digits, with or without `0x` and what people put between them.
fn hex(text: &str) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(text.len() / 2);
    let mut high = None;
    for group in text.split(|c: char| c.is_whitespace() || matches!(c, ':' | '-' | ',')) {
        let digits = group
            .strip_prefix("0x")
            .or_else(|| group.strip_prefix("0X"));
        for digit in digits.unwrap_or(group).chars() {
            let value = digit
                .to_digit(16)
                .and_then(|value| u8::try_from(value).ok());
            let value = value.ok_or_else(|| format!("{digit:?} is not a valid digit"))?;
            match high.take() {
                Some(high) => bytes.push(high << 4 | value),
                None => high = Some(value),
            }
        }
        if high.is_some() {
            return Err("each byte needs two digits".to_owned());
        }
    }
    Ok(bytes)
}

/// Adds the value of each field that the frame is long enough for.
pub(super) fn read(fields: &[FrameField], frame: &[u8], readings: &mut Readings, flaw: &mut Flaw) {
    for field in fields {
        let end = field.offset + field.length;
        let Some(bytes) = frame.get(field.offset..end) else {
            flaw.note(|| {
                let cause = format!("it needs {end} bytes, and the frame has {}", frame.len());
                DecodeError::reading(&field.name, cause)
            });
            continue;
        };
        let value = field.scale.apply(field.value(bytes));
        flaw.check(&field.name, readings.push(&field.name, value));
    }
}

impl FrameField {
    #[expect(
        clippy::cast_precision_loss,
        reason = "a metric is a double, also if it came in 64 bits"
    )]
    fn value(&self, bytes: &[u8]) -> f64 {
        let add = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        let bits = match self.order {
            ByteOrder::Big => bytes.iter().fold(0, add),
            ByteOrder::Little => bytes.iter().rev().fold(0, add),
            ByteOrder::WordSwapped => bytes.rchunks(2).flatten().fold(0, add),
        };
        match (self.number, u32::try_from(bits)) {
            (NumberType::Unsigned, _) => bits as f64,
            (NumberType::Signed, _) => {
                let unused = 64 - 8 * self.length;
                ((bits << unused).cast_signed() >> unused) as f64
            },
            (NumberType::Float, Ok(bits)) if self.length == 4 => widened(f32::from_bits(bits)),
            (NumberType::Float, _) => f64::from_bits(bits),
        }
    }
}
