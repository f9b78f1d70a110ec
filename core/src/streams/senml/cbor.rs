//! The records of a pack in CBOR (RFC 8428, section 6).

use minicbor::{Decoder, data::Type, decode::Error};

use super::{Pack, Value, malformed_senml};
use crate::streams::{DecodeError, scale::widen_f32};

/// Names of the integer labels, starting at -6 (table 4).
const LABELS: [&str; 15] = [
    "bs", "bv", "bu", "bt", "bn", "bver", "n", "u", "v", "vs", "vb", "s", "t", "ut", "vd",
];

/// The tag of a decimal fraction (RFC 8949, 3.4.4).
const DECIMAL_FRACTION: u64 = 4;

pub(super) fn read<'a>(bytes: &'a [u8], pack: &mut Pack<'a, '_>) -> Result<(), DecodeError> {
    let mut decoder = Decoder::new(bytes);
    let mut remaining_records = decoder.array().map_err(malformed_senml)?;
    while has_next_item(&mut decoder, &mut remaining_records).map_err(malformed_senml)? {
        let mut remaining_fields = decoder.map().map_err(malformed_senml)?;
        while has_next_item(&mut decoder, &mut remaining_fields).map_err(malformed_senml)? {
            let label = read_label(&mut decoder).map_err(malformed_senml)?;
            pack.field(label, value(&mut decoder).map_err(malformed_senml)?)?;
        }
        pack.end_record();
    }

    if decoder.position() < bytes.len() {
        return Err(malformed_senml("there are bytes after the pack"));
    }
    Ok(())
}

/// Whether an array or map has another item. `remaining` is `None` for indefinite length.
fn has_next_item(decoder: &mut Decoder<'_>, remaining: &mut Option<u64>) -> Result<bool, Error> {
    match remaining {
        Some(0) => return Ok(false),
        Some(remaining) => *remaining -= 1,
        None if decoder.datatype()? == Type::Break => {
            decoder.set_position(decoder.position() + 1);
            return Ok(false);
        },
        None => {},
    }
    Ok(true)
}

fn read_label<'a>(decoder: &mut Decoder<'a>) -> Result<&'a str, Error> {
    if decoder.datatype()? == Type::String {
        return decoder.str();
    }
    let index = usize::try_from(decoder.i64()?.saturating_add(6)).ok();
    Ok(index
        .and_then(|index| LABELS.get(index))
        .copied()
        .unwrap_or_default())
}

#[expect(
    clippy::cast_precision_loss,
    reason = "metrics are f64, even for 64-bit integers"
)]
fn value<'a>(decoder: &mut Decoder<'a>) -> Result<Value<'a>, Error> {
    Ok(match decoder.datatype()? {
        Type::Bool => Value::Bool(decoder.bool()?),
        Type::String => Value::Text(decoder.str()?.into()),
        Type::U8
        | Type::U16
        | Type::U32
        | Type::U64
        | Type::I8
        | Type::I16
        | Type::I32
        | Type::I64
        | Type::Int => Value::Number(i128::from(decoder.int()?) as f64),
        Type::F16 => Value::Number(read_f16(decoder)?),
        Type::F32 => Value::Number(widen_f32(decoder.f32()?)),
        Type::F64 => Value::Number(decoder.f64()?),
        Type::Tag if decoder.probe().tag()?.as_u64() == DECIMAL_FRACTION => {
            decoder.tag()?;
            let [exponent, mantissa]: [i64; 2] = decoder.decode()?;
            let number = format!("{mantissa}e{exponent}").parse();
            number.map_or(Value::Other, Value::Number)
        },
        Type::Null
        | Type::Undefined
        | Type::Simple
        | Type::Bytes
        | Type::BytesIndef
        | Type::StringIndef
        | Type::Array
        | Type::ArrayIndef
        | Type::Map
        | Type::MapIndef
        | Type::Tag
        | Type::Break
        | Type::Unknown(_) => decoder.skip().map(|()| Value::Other)?,
    })
}

/// Decodes an IEEE 754 half-precision float. The CBOR library would need an extra dependency for
/// this.
fn read_f16(decoder: &mut Decoder<'_>) -> Result<f64, Error> {
    let offset = decoder.position();
    let Some(&[_, high, low]) = decoder.input().get(offset..offset + 3) else {
        return Err(Error::end_of_input());
    };
    decoder.set_position(offset + 3);

    let fraction = f64::from(u16::from_be_bytes([high & 0b11, low]));
    let magnitude = match i32::from(high >> 2 & 0b1_1111) {
        0 => fraction * 2_f64.powi(-24),
        31 => f64::NAN,
        exponent => (fraction + 1024.0) * 2_f64.powi(exponent - 25),
    };
    Ok(if high >> 7 == 0 {
        magnitude
    } else {
        -magnitude
    })
}
