//! What devices say and are told, in JSON and in CBOR.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use minicbor::{Decoder, Encoder, data::Type, decode, encode};
use serde_json::{Map, Value};

use crate::{
    json::{self, JsonLimits},
    topic::aws::Format,
};

/// What a device may say: parameters of a template, one of which may be a signing request, or the result of a command, whose
/// bytes some SDKs write as a list of numbers.
const LIMITS: JsonLimits = JsonLimits {
    bytes: 64 << 10,
    depth: 4,
    nodes: 16 << 10,
    key_bytes: 1024,
    wide_numbers: false,
    repeated_keys: true,
};

/// Reads a request. A device that has nothing to say may send nothing.
pub fn read(format: Format, payload: &Bytes) -> Result<Map<String, Value>, String> {
    if payload.iter().all(u8::is_ascii_whitespace) {
        return Ok(Map::new());
    }
    if payload.len() > LIMITS.bytes {
        return Err(format!("longer than {} bytes", LIMITS.bytes));
    }
    let value = match format {
        Format::Json => json::parse(payload, &LIMITS).map_err(|error| error.to_string())?,
        Format::Cbor => {
            let mut decoder = Decoder::new(payload);
            decoded(&mut decoder, LIMITS.depth).map_err(|error| error.to_string())?
        },
    };
    match value {
        Value::Object(members) => Ok(members),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
            Err("it is not an object".to_owned())
        },
    }
}

/// Writes an answer: in CBOR a map whose length is known, with texts as keys, as small clients need it.
pub fn write(format: Format, answer: &Value) -> Bytes {
    match format {
        Format::Json => answer.to_string().into(),
        Format::Cbor => {
            let mut bytes = Vec::new();
            encoded(&mut Encoder::new(&mut bytes), answer).expect("a vector takes all bytes");
            bytes.into()
        },
    }
}

/// The values of CBOR that a request may have. Memory follows what is there and not what lengths promise.
fn decoded(decoder: &mut Decoder<'_>, depth: usize) -> Result<Value, decode::Error> {
    let kind = decoder.datatype()?;
    if kind == Type::String {
        return Ok(decoder.str()?.into());
    }
    if kind == Type::Bool {
        return Ok(decoder.bool()?.into());
    }
    if kind == Type::Bytes {
        // As JSON has them.
        return Ok(STANDARD.encode(decoder.bytes()?).into());
    }
    if kind == Type::Null {
        return decoder.null().map(|()| Value::Null);
    }
    if !matches!(kind, Type::Map | Type::MapIndef) || depth == 0 {
        let wrong = decode::Error::type_mismatch(kind);
        return Err(
            wrong.with_message("only strings, bytes, booleans and maps of them are allowed here")
        );
    }
    let mut members = Map::new();
    let mut left = decoder.map()?;
    while left != Some(0) {
        if left.is_none() && decoder.datatype()? == Type::Break {
            decoder.skip()?;
            break;
        }
        let name = decoder.str()?.to_owned();
        members.insert(name, decoded(decoder, depth - 1)?);
        left = left.map(|left| left - 1);
    }
    Ok(Value::Object(members))
}

fn encoded(
    encoder: &mut Encoder<&mut Vec<u8>>,
    value: &Value,
) -> Result<(), encode::Error<std::convert::Infallible>> {
    match value {
        Value::Null => encoder.null()?,
        Value::Bool(flag) => encoder.bool(*flag)?,
        Value::Number(number) => match (number.as_u64(), number.as_i64()) {
            (Some(whole), _) => encoder.u64(whole)?,
            (None, Some(negative)) => encoder.i64(negative)?,
            (None, None) => encoder.f64(number.as_f64().unwrap_or(f64::NAN))?,
        },
        Value::String(text) => encoder.str(text)?,
        Value::Array(items) => {
            encoder.array(items.len() as u64)?;
            return items.iter().try_for_each(|item| encoded(encoder, item));
        },
        Value::Object(members) => {
            encoder.map(members.len() as u64)?;
            return members.iter().try_for_each(|(name, member)| {
                encoder.str(name)?;
                encoded(encoder, member)
            });
        },
    };
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn cbor_says_what_json_says() {
        let said =
            json!({ "certificateOwnershipToken": "t", "parameters": { "SerialNumber": "1" } });
        for format in [Format::Json, Format::Cbor] {
            let read = read(format, &write(format, &said)).unwrap();
            assert_eq!(Value::Object(read), said);
            assert!(super::read(format, &Bytes::new()).unwrap().is_empty());
        }
        // A map of two, then a text of 25 bytes.
        assert_eq!(write(Format::Cbor, &said)[..3], [0xa2, 0x78, 25]);
    }

    #[test]
    fn what_is_no_request_is_refused() {
        for (format, payload) in [
            (Format::Json, &b"[]"[..]),
            (Format::Json, b"{"),
            (Format::Cbor, b"{}"),
            (Format::Cbor, &[0x80]),
            (
                Format::Cbor,
                &[0xbb, 255, 255, 255, 255, 255, 255, 255, 255],
            ),
            (Format::Cbor, &[0x81; 4000]),
            (Format::Cbor, &[0xa1, 0x61, b'a', 0x81, 0]),
        ] {
            assert!(
                read(format, &Bytes::copy_from_slice(payload)).is_err(),
                "{payload:x?}"
            );
        }
    }
}
