//! Format and validation of list entries. A device discards a whole response if one entry is
//! invalid, so invalid entries must never be stored.

use std::ops::RangeInclusive;

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, STANDARD_NO_PAD},
};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use umbel_actors::lists::Entry;
use umbel_core::lists::{Content, ENTRY_BYTES_MAX, FACES};
use utoipa::ToSchema;

use super::validate_id;
use crate::{
    api::body,
    problem::{Kind, Problem},
};

/// Embedding dimensions that devices accept for a face.
const FACE_DIMENSIONS: RangeInclusive<usize> = 128..=2048;

/// An entry of an enrollment list. Entries of the list `faces` require `embedding` and `model`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Enrollment {
    /// The entry ID. Optional if the path contains it.
    #[serde(default)]
    pub(super) user_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    embedding: Option<Embedding>,
    /// The number of dimensions of the embedding. Default: the length of `embedding`.
    #[serde(skip_serializing_if = "Option::is_none")]
    dim: Option<usize>,
    /// The model that produced the embedding. Devices that request another model do not receive the entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) model: Option<String>,
    /// The detector that found the face.
    #[serde(skip_serializing_if = "Option::is_none")]
    detector: Option<String>,
    /// The display name. Sent only to devices with the attribute `dev-mode` = `true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) display_name: Option<String>,
    /// Any JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Value>)]
    data: Option<Box<RawValue>>,
}

/// A vector of little-endian float32 values in Base64. An array of numbers is also accepted, and stored in the same form.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(
    untagged,
    expecting = "an embedding must be base64 of float32 values, or a list of numbers"
)]
enum Embedding {
    Base64(String),
    Numbers(Vec<f32>),
}

impl Embedding {
    fn bytes(&self) -> Result<Vec<u8>, String> {
        let bytes = match self {
            Self::Numbers(numbers) => numbers
                .iter()
                .flat_map(|number| number.to_le_bytes())
                .collect(),
            Self::Base64(text) => {
                // Accept line breaks and missing padding.
                let text: String = text.split_ascii_whitespace().collect();
                STANDARD_NO_PAD
                    .decode(text.trim_end_matches('='))
                    .map_err(|error| format!("is not base64: {error}"))?
            },
        };

        let (numbers, rest) = bytes.as_chunks::<4>();
        if !rest.is_empty() {
            return Err(format!(
                "has {} bytes, but each float32 needs 4",
                bytes.len()
            ));
        }
        match numbers
            .iter()
            .position(|number| !f32::from_le_bytes(*number).is_finite())
        {
            Some(index) => Err(format!(
                "has no finite float32 (little-endian) at index {index}"
            )),
            None => Ok(bytes),
        }
    }
}

impl Enrollment {
    /// Parses a stored entry.
    pub(super) fn from_stored(body: &str) -> Result<Self, Problem> {
        serde_json::from_str(body).map_err(|_damaged| {
            Problem::new(Kind::Internal).with_detail("a stored entry cannot be read")
        })
    }

    /// Validates the entry and converts it for storage. `pointer` is its JSON pointer in the
    /// request.
    pub(super) fn into_entry(mut self, list: &str, pointer: &str) -> Result<Entry, Problem> {
        validate_id(&format!("{pointer}/user_id"), &self.user_id)?;
        let invalid = |field: &str, reason: &str| {
            Problem::invalid(
                format!("{pointer}/{field}"),
                "invalid",
                format!("`{field}` of {} {reason}", self.user_id),
            )
        };

        let bytes = self.embedding.as_ref().map(Embedding::bytes).transpose();
        let bytes = bytes.map_err(|reason| invalid("embedding", &reason))?;
        let dim = bytes.as_ref().map_or(0, |bytes| bytes.len() / 4);
        if list == FACES && !FACE_DIMENSIONS.contains(&dim) {
            let (min, max) = FACE_DIMENSIONS.into_inner();
            return Err(invalid(
                "embedding",
                &format!("has {dim} numbers, but a face embedding must have {min} to {max}"),
            ));
        }
        if self.dim.is_some_and(|declared| declared != dim) {
            return Err(invalid(
                "dim",
                &format!("is not {dim}, the number of float32 in its embedding"),
            ));
        }

        match &self.model {
            Some(model) => validate_id(&format!("{pointer}/model"), model)?,
            None if list == FACES => {
                return Err(invalid(
                    "model",
                    "is missing: name the model that produced the embedding, such as ArcFace",
                ));
            },
            None => {},
        }

        self.embedding = bytes
            .as_ref()
            .map(|bytes| Embedding::Base64(STANDARD.encode(bytes)));
        self.dim = bytes.as_ref().map(|_| dim);
        let body = String::from_utf8_lossy(&body::bytes(&self)).into_owned();
        if body.len() > ENTRY_BYTES_MAX {
            let detail = format!(
                "{} has {} bytes, but the limit for an entry is {ENTRY_BYTES_MAX}",
                self.user_id,
                body.len()
            );
            return Err(Problem::new(Kind::TooLarge).with_detail(detail));
        }

        let data = self.data.as_deref().map_or("", RawValue::get).as_bytes();
        let digest = digest(&SHA256, bytes.as_deref().unwrap_or(data));
        let digest = digest.as_ref().try_into().expect("SHA-256 has 32 bytes");
        Ok(Entry {
            content: Content {
                model: self.model,
                digest,
            },
            body,
        })
    }
}
