//! Parses JSON bodies: checks the content type, then the JSON limits, then the schema.

use axum::{
    extract::{FromRequest, Request},
    http::{HeaderMap, header},
};
use bytes::Bytes;
use serde::{Deserializer, de::DeserializeOwned};
use serde_json::Value;
use umbel_core::{
    json::escape_token,
    json::{self, Json, JsonObject},
};

pub(super) use crate::json::{bytes, read, to_fields};
use crate::problem::{Kind, Problem};

/// Content types of a complete resource.
pub(super) const JSON: &[&str] = &["application/json"];
/// Content types of a patch. Plain JSON is also read as a merge patch.
pub(super) const MERGE_PATCH: &[&str] = &["application/merge-patch+json", "application/json"];
/// A field of the patch schemas that no caller sets. It is null only if the client sends all unset
/// fields as null, like the `from_dict` methods of OpenAPI Generator.
pub(super) const UNSET_MARKER: &str = "unset_marker";

/// Parses a JSON object. Numbers keep their full precision.
pub(super) fn object(
    headers: &HeaderMap,
    body: &[u8],
    media_types: &[&str],
) -> Result<JsonObject, Problem> {
    check_content_type(headers, media_types)?;
    match read(body)? {
        Json::Object(fields) if media_types == MERGE_PATCH && has_unset_marker(&fields) => {
            let detail = "the client sent unset fields as null, which would remove them: send only the fields to change. In a generated Python client, use the constructor or a plain dict instead of `from_dict`";
            Err(Problem::invalid("#", "invalid", detail))
        },
        Json::Object(mut fields) => {
            // The PUT of a shadow shares its schema with the PATCH.
            if fields.get(UNSET_MARKER) == Some(&Json::Null) {
                fields.remove(UNSET_MARKER);
            }
            Ok(fields)
        },
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::Text(_) | Json::Array(_) => Err(
            Problem::invalid("#", "type", "the body must be a JSON object"),
        ),
    }
}

fn has_unset_marker(patch: &JsonObject) -> bool {
    patch.get(UNSET_MARKER) == Some(&Json::Null)
        || patch
            .iter()
            .any(|(_, value)| value.as_object().is_some_and(has_unset_marker))
}

/// Extractor for a typed JSON body. It consumes the request's headers.
pub(super) struct JsonBody<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = Problem;

    async fn from_request(mut request: Request, state: &S) -> Result<Self, Problem> {
        let headers = std::mem::take(request.headers_mut());
        let body = Bytes::from_request(request, state).await;
        let body = body.map_err(|error| Problem::invalid("#", "invalid", error.body_text()))?;
        parse_body(&headers, &body).map(Self)
    }
}

/// Deserializes a JSON body.
pub(super) fn parse_body<T: DeserializeOwned>(
    headers: &HeaderMap,
    body: &[u8],
) -> Result<T, Problem> {
    let fields = object(headers, body, JSON)?;
    deserialize_json(Value::from(Json::Object(fields)))
}

/// Deserializes a body whose raw values must keep their full precision. Their fields are sorted,
/// and whitespace is removed.
pub(super) fn parse_body_exact<T: DeserializeOwned>(
    headers: &HeaderMap,
    body: &[u8],
) -> Result<T, Problem> {
    let text = text(object(headers, body, JSON)?);
    deserialize_json(&mut serde_json::Deserializer::from_str(&text))
}

/// Deserializes JSON and reports errors with a JSON pointer.
pub(super) fn deserialize_json<'a, T: DeserializeOwned>(
    json: impl Deserializer<'a, Error = serde_json::Error>,
) -> Result<T, Problem> {
    serde_path_to_error::deserialize(json).map_err(|error| {
        // The line and column do not refer to the original body.
        let position = format!(" at line 1 column {}", error.inner().column());
        let detail = error.inner().to_string();
        Problem::invalid(
            pointer(error.path()),
            "shape",
            detail.trim_end_matches(&position),
        )
    })
}

/// Converts a path to a JSON pointer (RFC 6901).
fn pointer(path: &serde_path_to_error::Path) -> String {
    use serde_path_to_error::Segment;

    let mut pointer = "#".to_owned();
    for segment in path {
        match segment {
            Segment::Map { key } => pointer.extend(["/", &escape_token(key)]),
            Segment::Seq { index } => pointer.extend(["/", &index.to_string()]),
            Segment::Enum { .. } | Segment::Unknown => {},
        }
    }
    pointer
}

/// Serializes an object to JSON text.
pub(super) fn text(fields: JsonObject) -> String {
    let mut out = String::new();
    json::write_value(&mut out, &Json::Object(fields));
    out
}

/// Checks that the content type is in `media_types` and the charset is UTF-8.
pub(super) fn check_content_type(headers: &HeaderMap, media_types: &[&str]) -> Result<(), Problem> {
    let content_type = headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let mut parts = content_type.split(';').map(str::trim);
    let media_type = parts.next().unwrap_or_default();
    let matches_type = |name: &&str| media_type.eq_ignore_ascii_case(name);

    let cause = if media_type.is_empty() {
        "the request has no Content-Type".to_owned()
    } else if !media_types.iter().any(matches_type) {
        format!("the Content-Type is `{media_type}`")
    } else if let Some(charset) = parts.find_map(unsupported_charset) {
        format!("the charset is `{charset}`, but only UTF-8 is supported")
    } else {
        return Ok(());
    };

    let expected = media_types.join(" or ");
    let detail = format!("{cause}; send {expected}");
    Err(Problem::new(Kind::UnsupportedMediaType).with_detail(detail))
}

/// Returns the charset of a content type parameter, unless it is UTF-8. Values may be quoted (RFC
/// 9110, 5.6.6). Other parameters, such as a profile, are ignored.
fn unsupported_charset(parameter: &str) -> Option<&str> {
    let (name, value) = parameter.split_once('=')?;
    let value = value.trim().trim_matches('"');
    let is_supported = ["utf-8", "utf8", "us-ascii"]
        .iter()
        .any(|charset| value.eq_ignore_ascii_case(charset));
    (name.trim().eq_ignore_ascii_case("charset") && !is_supported).then_some(value)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn replacing_patch_nulls_removed_fields() {
        let old = to_fields(&json!({"a": 1, "b": {"c": 1, "d": 2}, "e": [1], "f": {"g": 1}}));
        let new = to_fields(&json!({"b": {"c": 5}, "e": [2], "f": 1, "h": {}, "i": null}));
        assert_eq!(
            text(JsonObject::replacement_patch(&old, &new)),
            r#"{"a":null,"b":{"c":5,"d":null},"e":[2],"f":1,"h":{}}"#
        );
    }

    #[test]
    fn type_error_names_the_field() {
        let mut headers = HeaderMap::new();
        headers.insert(
            header::CONTENT_TYPE,
            "application/json".parse().expect("ok"),
        );
        for (body, pointer) in [
            (r#"{"site":5}"#, "#/site"),
            (r#"{"tags":{"a/b":5}}"#, "#/tags/a~1b"),
            (r#"{"sight":"x"}"#, "#/sight"),
        ] {
            let refused =
                parse_body::<crate::api::devices::model::Registration>(&headers, body.as_bytes());
            let problem = refused.expect_err(body);
            let pointers: Vec<_> = problem.errors.iter().map(|error| &error.pointer).collect();
            assert_eq!(pointers, [pointer], "{body}");
        }
    }

    #[test]
    fn content_type_is_validated() {
        let mut headers = HeaderMap::new();
        assert!(object(&headers, b"{}", JSON).is_err());
        for (content_type, is_valid) in [
            ("application/json", true),
            ("Application/JSON; charset=UTF-8", true),
            ("application/json;charset=\"utf-8\"", true),
            ("application/json; profile=\"x\"; Charset = utf8", true),
            ("application/json; charset=latin1", false),
            ("text/plain", false),
            ("application/merge-patch+json", false),
        ] {
            headers.insert(header::CONTENT_TYPE, content_type.parse().expect("header"));
            assert_eq!(
                object(&headers, b"{}", JSON).is_ok(),
                is_valid,
                "{content_type}"
            );
        }
    }
}
