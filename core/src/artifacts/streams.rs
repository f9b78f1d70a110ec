//! The MQTT file streams of AWS. Each artifact is a stream of version 1 with the single file 0.

use std::ops::{Range, RangeInclusive};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde_json::{Map, Value, json};

use super::Artifact;
use crate::{ids::DeviceId, payload, topic::aws::Format};

const RESPONSE_BYTES_MAX: u64 = 128 << 10;
const BLOCK_BYTES: RangeInclusive<u64> = 256..=RESPONSE_BYTES_MAX;
const TOKEN_BYTES_MAX: usize = 64;
/// AWS's C library sends these bytes as the bitmap of every CBOR request, and expects consecutive blocks.
const CONSTANT_BITMAP: &[u8] = b"MQ==";

/// An error code of AWS, and a message.
pub type Rejection = (&'static str, &'static str);
/// A topic and a payload.
pub type Response = (String, Bytes);

/// Whether a topic carries blocks of a file.
pub fn is_data_topic(topic: &str) -> bool {
    (topic.ends_with("/data/json") || topic.ends_with("/data/cbor"))
        && topic.starts_with("$aws/things/")
        && topic.split('/').nth(3) == Some("streams")
}

#[derive(Debug)]
pub struct Request {
    /// The thing of the topic. A gateway can request a file for another device.
    pub device: Option<DeviceId>,
    pub stream: String,
    pub is_describe: bool,
    /// The topic up to the stream's name.
    topic_prefix: String,
    format: Format,
    fields: Option<Map<String, Value>>,
}

impl Request {
    /// Returns `None` for other topics.
    pub fn parse(topic: &str, body: &Bytes) -> Option<Self> {
        let (thing, rest) = topic.strip_prefix("$aws/things/")?.split_once('/')?;
        let (stream, rest) = rest.strip_prefix("streams/")?.split_once('/')?;
        let (operation @ ("describe" | "get"), format @ ("json" | "cbor")) =
            rest.split_once('/')?
        else {
            return None;
        };

        let format = if format == "json" {
            Format::Json
        } else {
            Format::Cbor
        };
        Some(Self {
            device: DeviceId::parse(thing).ok(),
            stream: stream.to_owned(),
            is_describe: operation == "describe",
            topic_prefix: format!("$aws/things/{thing}/streams/{stream}"),
            format,
            fields: payload::read(format, body).ok(),
        })
    }

    fn token(&self) -> Option<&str> {
        self.fields
            .as_ref()?
            .get("c")?
            .as_str()
            .filter(|token| token.len() <= TOKEN_BYTES_MAX)
    }

    fn topic(&self, kind: &str) -> String {
        format!(
            "{}/{kind}/{}",
            self.topic_prefix,
            if self.format == Format::Json {
                "json"
            } else {
                "cbor"
            }
        )
    }

    fn respond(&self, kind: &str, mut body: Value) -> Response {
        if let (Some(fields), Some(token)) = (body.as_object_mut(), self.token()) {
            fields.insert("c".to_owned(), token.into());
        }
        (self.topic(kind), payload::write(self.format, &body))
    }

    pub fn rejected(&self, (code, message): Rejection) -> Response {
        self.respond("rejected", json!({"o": code, "m": message}))
    }

    pub fn description(&self, artifact: &Artifact) -> Response {
        self.respond(
            "description",
            json!({"s": 1, "d": artifact.version, "r": [{"f": 0, "z": artifact.size}]}),
        )
    }

    /// Returns the index and the byte range of each requested block.
    pub fn blocks(&self, file_bytes: u64) -> Result<Vec<(u64, Range<u64>)>, Rejection> {
        let fields = self.fields.as_ref().ok_or((
            if self.format == Format::Json {
                "InvalidJson"
            } else {
                "InvalidCbor"
            },
            "the request must be an object",
        ))?;
        let read_number = |name, default| {
            fields.get(name).map_or(default, Value::as_u64).ok_or((
                "InvalidRequest",
                "`f` and `l` are required, and `s`, `f`, `l`, `o` and `n` must be whole numbers",
            ))
        };

        let block_size = read_number("l", None)?;
        let first_block = read_number("o", Some(0))?;
        if read_number("s", Some(1))? != 1 {
            return Err(("VersionMismatch", "the stream has the version 1"));
        }
        if read_number("f", None)? != 0 {
            return Err(("ResourceNotFound", "the stream has only the file 0"));
        }
        if !BLOCK_BYTES.contains(&block_size) {
            return Err(("BlockSizeOutOfBounds", "`l` must be from 256 to 131072"));
        }
        if first_block.saturating_mul(block_size) >= file_bytes {
            return Err(("OffsetOutOfBounds", "`o` is beyond the end of the file"));
        }

        let bitmap = self.bitmap(fields)?;
        let block_limit = Some(read_number("n", Some(0))?)
            .filter(|block_limit| *block_limit > 0)
            .unwrap_or(u64::MAX)
            .min(RESPONSE_BYTES_MAX / block_size);

        let blocks = (first_block..file_bytes.div_ceil(block_size))
            .enumerate()
            .take(bitmap.as_ref().map_or(usize::MAX, |bits| bits.len() * 8));
        let requested = blocks.filter(|(bit, _)| {
            bitmap
                .as_ref()
                .and_then(|bits| bits.get(bit / 8))
                .is_none_or(|byte| (byte >> (bit % 8)) & 1 == 1)
        });
        Ok(requested
            .zip(0..block_limit)
            .map(|((_, index), _)| {
                (
                    index,
                    index * block_size..file_bytes.min((index + 1) * block_size),
                )
            })
            .collect())
    }

    fn bitmap(&self, fields: &Map<String, Value>) -> Result<Option<Vec<u8>>, Rejection> {
        let Some(value) = fields.get("b") else {
            return Ok(None);
        };

        let bits = value.as_str().and_then(|text| match self.format {
            Format::Json => hex::decode(text.trim_start_matches("0x")).ok(),
            Format::Cbor => STANDARD.decode(text).ok(),
        });
        let bits = bits.ok_or((
            "InvalidRequest",
            "`b` must be hexadecimal text in JSON, and bytes in CBOR",
        ))?;
        Ok(Some(bits).filter(|bits| !bits.is_empty() && bits != CONSTANT_BITMAP))
    }

    pub fn data(&self, block_index: u64, block: &[u8]) -> Response {
        if self.format == Format::Json {
            return self.respond(
                "data",
                json!({"f": 0, "i": block_index, "l": block.len(), "p": STANDARD.encode(block)}),
            );
        }

        let mut encoder = minicbor::Encoder::new(Vec::with_capacity(block.len() + 128));
        let mut encode = || {
            match self.token() {
                Some(token) => encoder.map(5)?.str("c")?.str(token)?,
                None => encoder.map(4)?,
            };
            encoder
                .str("f")?
                .u8(0)?
                .str("i")?
                .u64(block_index)?
                .str("l")?
                .u64(block.len() as u64)?
                .str("p")?
                .bytes(block)
                .map(drop)
        };

        encode().expect("writing to a Vec cannot fail");
        (self.topic("data"), encoder.into_writer().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(format: &str, body: &[u8]) -> Request {
        Request::parse(
            &format!("$aws/things/a/streams/s/get/{format}"),
            &body.to_vec().into(),
        )
        .unwrap()
    }

    #[test]
    fn a_request_selects_blocks_or_is_rejected_with_the_code_of_aws() {
        let blocks = |body: &str| {
            request("json", body.as_bytes())
                .blocks(2600)
                .map_err(|(code, _)| code)
        };
        assert_eq!(
            blocks(r#"{"f":0,"l":256,"o":9}"#),
            Ok(vec![(9, 2304..2560), (10, 2560..2600)])
        );
        assert_eq!(
            blocks(r#"{"f":0,"l":256,"o":1,"b":"0x0201"}"#),
            Ok(vec![(2, 512..768), (9, 2304..2560)])
        );
        for (body, code) in [
            (r#"{"f":0,"l":255}"#, "BlockSizeOutOfBounds"),
            (r#"{"f":0,"l":256,"o":11}"#, "OffsetOutOfBounds"),
            (r#"{"f":0,"l":256,"s":2}"#, "VersionMismatch"),
            ("[", "InvalidJson"),
        ] {
            assert_eq!(blocks(body), Err(code));
        }
    }

    #[test]
    fn the_constant_bitmap_of_the_c_library_selects_consecutive_blocks() {
        let request = request(
            "cbor",
            b"\xa4\x61f\x00\x61l\x19\x01\x00\x61n\x02\x61b\x44MQ==",
        );
        assert_eq!(request.blocks(2600), Ok(vec![(0, 0..256), (1, 256..512)]));
        assert_eq!(
            request.data(1, b"x").1,
            b"\xa4\x61f\x00\x61i\x01\x61l\x01\x61p\x41x"[..]
        );
    }
}
