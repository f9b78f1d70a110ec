//! Shadow documents and their names.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, value::RawValue};
use umbel_core::{contracts::Violation, json::Json};
use utoipa::ToSchema;

/// A page of shadow names.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Shadows {
    /// The names, sorted. The classic shadow, if it exists, is listed first on the first page as `$classic`.
    pub items: Vec<String>,
    /// The cursor of the next page. Omitted on the last page. The `Link` header has the full URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A shadow document.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Shadow {
    /// The device ID.
    pub device: String,
    /// The shadow name, or `$classic` for the classic shadow.
    pub name: String,
    /// The version. It increases with each change and serves as the `ETag`.
    pub version: u64,
    /// The desired state.
    #[schema(value_type = Object)]
    pub desired: Box<RawValue>,
    /// The state that the device reported.
    #[schema(value_type = Object)]
    pub reported: Box<RawValue>,
    /// The fields of `desired` that differ from `reported`.
    #[schema(value_type = Object)]
    pub delta: Box<RawValue>,
    /// When each leaf of `desired` and `reported` was set, in Unix seconds as in AWS.
    #[schema(value_type = Object)]
    pub metadata: Box<RawValue>,
}

/// The two sections of a shadow.
///
/// PATCH merges each section (RFC 7396: `null` removes a field, and arrays are replaced). A section that is `null` is cleared.
/// PUT clears omitted sections.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(
    dead_code,
    reason = "validates and documents the body, which is forwarded as text"
)]
pub(crate) struct ShadowSections {
    /// The desired state.
    #[schema(value_type = Option<Object>, required = false)]
    pub desired: Option<Map<String, Value>>,
    /// The state that the device reported.
    #[schema(value_type = Option<Object>, required = false)]
    pub reported: Option<Map<String, Value>>,
}

/// The result of a shadow write.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ShadowWritten {
    /// The device ID.
    pub device: String,
    /// The shadow's name.
    pub name: String,
    /// The shadow version after this write. It serves as the `ETag`.
    pub version: u64,
    /// The first changed field that violates the schema, if the device type has `validation: warn`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<ShadowViolation>,
}

/// A field that violates the schema of the device type.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ShadowViolation {
    /// A JSON pointer inside `desired`.
    pointer: String,
    /// The violated rule.
    detail: String,
}

impl From<Violation> for ShadowViolation {
    fn from(Violation { pointer, detail }: Violation) -> Self {
        Self { pointer, detail }
    }
}

/// Keeps every digit of a number.
pub(super) fn raw(value: &Json) -> Box<RawValue> {
    RawValue::from_string(value.to_text()).expect("core writes valid JSON")
}
