//! The records of a pack in CBOR (RFC 8428, section 6).

use minicbor::{Decoder, data::Type, decode::Error};

use super::{Pack, Value, wrong};
use crate::streams::{DecodeError, scale::widened};

/// The labels from -6 on (table 4).
const LABELS: [&str; 15] = [
    "bs", "bv", "bu", "bt", "bn", "bver", "n", "u", "v", "vs", "vb", "s", "t", "ut", "vd",
];

/// The tag of a decimal fraction (RFC 8949, 3.4.4).
const DECIMAL_FRACTION: u64 = 4;

pub(super) fn read<'a>(bytes: &'a [u8], pack: &mut Pack<'a, '_>) -> Result<(), DecodeError> {
    let mut decoder = Decoder::new(bytes);
    let mut records = decoder.array().map_err(wrong)?;
    while goes_on(&mut decoder, &mut records).map_err(wrong)? {
        let mut fields = decoder.map().map_err(wrong)?;
        while goes_on(&mut decoder, &mut fields).map_err(wrong)? {
            let label = label(&mut decoder).map_err(wrong)?;
            pack.field(label, value(&mut decoder).map_err(wrong)?)?;
        }
        pack.end_record();
    }
    if decoder.position() < bytes.len() {
        return Err(wrong("there are bytes after the pack"));
    }
    Ok(())
}

/// Whether an array or a map has another item. `left` is `None` if its length was not told.
fn goes_on(decoder: &mut Decoder<'_>, left: &mut Option<u64>) -> Result<bool, Error> {
    match left {
        Some(0) => return Ok(false),
        Some(left) => *left -= 1,
        None if decoder.datatype()? == Type::Break => {
            decoder.set_position(decoder.position() + 1);
            return Ok(false);
        },
        None => {},
    }
    Ok(true)
}

fn label<'a>(decoder: &mut Decoder<'a>) -> Result<&'a str, Error> {
    if decoder.datatype()? == Type::String {
        return decoder.str();
    }
    let at = usize::try_from(decoder.i64()?.saturating_add(6)).ok();
    Ok(at
        .and_then(|at| LABELS.get(at))
        .copied()
        .unwrap_or_default())
}

#[expect(
    clippy::cast_precision_loss,
    reason = "a metric is a double, also if it came in 64 bits"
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
        Type::F16 => Value::Number(half(decoder)?),
        Type::F32 => Value::Number(widened(decoder.f32()?)),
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

/// A float of 16 bits (IEEE 754), which the library reads only with one more dependency.
fn half(decoder: &mut Decoder<'_>) -> Result<f64, Error> {
    let at = decoder.position();
    let Some(&[_, high, low]) = decoder.input().get(at..at + 3) else {
        return Err(Error::end_of_input());
    };
    decoder.set_position(at + 3);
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
