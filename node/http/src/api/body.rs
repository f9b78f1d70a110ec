//! Reading JSON bodies: content type, then bounded JSON, then shape.

use axum::{
    extract::{FromRequest, Request},
    http::{HeaderMap, header},
};
use bytes::Bytes;
use serde::{Deserializer, de::DeserializeOwned};
use serde_json::Value;
use umbel_core::{
    json::escape_token,
    json::{self, Json, Members},
};

pub(super) use crate::json::{bytes, members, read};
use crate::problem::{Kind, Problem};

/// A whole resource.
pub(super) const JSON: &[&str] = &["application/json"];
/// A change of a resource. Plain JSON is read as a merge patch too: nothing else could be meant.
pub(super) const MERGE_PATCH: &[&str] = &["application/merge-patch+json", "application/json"];

/// A body that is a JSON object; its numbers keep every digit.
pub(super) fn object(
    headers: &HeaderMap,
    body: &[u8],
    accepted: &[&str],
) -> Result<Members, Problem> {
    check_type(headers, accepted)?;
    match read(body)? {
        Json::Object(members) => Ok(members),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::Text(_) | Json::Array(_) => Err(
            Problem::invalid("#", "type", "the body must be a JSON object"),
        ),
    }
}

/// A body of a known shape, for handlers that need nothing else of the request.
pub(super) struct Shape<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for Shape<T> {
    type Rejection = Problem;

    async fn from_request(mut request: Request, state: &S) -> Result<Self, Problem> {
        let headers = std::mem::take(request.headers_mut());
        let body = Bytes::from_request(request, state).await;
        let body = body.map_err(|error| Problem::invalid("#", "invalid", error.body_text()))?;
        shape(&headers, &body).map(Self)
    }
}

/// Reads a body of a known shape.
pub(super) fn shape<T: DeserializeOwned>(headers: &HeaderMap, body: &[u8]) -> Result<T, Problem> {
    let members = object(headers, body, JSON)?;
    shaped(Value::from(Json::Object(members)))
}

/// Likewise, where raw values in it are to keep every digit. Their members are sorted, and blanks are gone.
pub(super) fn exact_shape<T: DeserializeOwned>(
    headers: &HeaderMap,
    body: &[u8],
) -> Result<T, Problem> {
    let text = text(object(headers, body, JSON)?);
    shaped(&mut serde_json::Deserializer::from_str(&text))
}

/// Reads JSON of a known shape.
pub(super) fn shaped<'a, T: DeserializeOwned>(
    json: impl Deserializer<'a, Error = serde_json::Error>,
) -> Result<T, Problem> {
    serde_path_to_error::deserialize(json).map_err(|error| {
        // Line and column are not those of what was sent.
        let place = format!(" at line 1 column {}", error.inner().column());
        let detail = error.inner().to_string();
        Problem::invalid(
            pointer(error.path()),
            "shape",
            detail.trim_end_matches(&place),
        )
    })
}

/// The place of a value as a JSON pointer (RFC 6901).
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

/// An object as JSON.
pub(super) fn text(members: Members) -> String {
    let mut out = String::new();
    json::write_value(&mut out, &Json::Object(members));
    out
}

/// Whether the body says that it is one of these, in UTF-8.
pub(super) fn check_type(headers: &HeaderMap, accepted: &[&str]) -> Result<(), Problem> {
    let given = headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let mut parts = given.split(';').map(str::trim);
    let essence = parts.next().unwrap_or_default();
    let is_known = |name: &&str| essence.eq_ignore_ascii_case(name);
    let cause = if essence.is_empty() {
        "the request has no Content-Type".to_owned()
    } else if !accepted.iter().any(is_known) {
        format!("the Content-Type is `{essence}`")
    } else if let Some(charset) = parts.find_map(foreign_charset) {
        format!("the charset is `{charset}`, but only UTF-8 is supported")
    } else {
        return Ok(());
    };
    let expected = accepted.join(" or ");
    let detail = format!("{cause}; send {expected}");
    Err(Problem::new(Kind::UnsupportedMediaType).with_detail(detail))
}

/// The charset that a parameter of a content type names, if it is another than UTF-8. Values may be quoted
/// (RFC 9110, 5.6.6); other parameters, such as a profile, say nothing about how to read JSON.
fn foreign_charset(parameter: &str) -> Option<&str> {
    let (name, value) = parameter.split_once('=')?;
    let value = value.trim().trim_matches('"');
    let is_ours = ["utf-8", "utf8", "us-ascii"]
        .iter()
        .any(|known| value.eq_ignore_ascii_case(known));
    (name.trim().eq_ignore_ascii_case("charset") && !is_ours).then_some(value)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_replacing_patch_names_what_has_to_go() {
        let old = members(&json!({"a": 1, "b": {"c": 1, "d": 2}, "e": [1], "f": {"g": 1}}));
        let new = members(&json!({"b": {"c": 5}, "e": [2], "f": 1, "h": {}, "i": null}));
        assert_eq!(
            text(Members::replacing(&old, &new)),
            r#"{"a":null,"b":{"c":5,"d":null},"e":[2],"f":1,"h":{}}"#
        );
    }

    #[test]
    fn a_value_of_the_wrong_shape_is_named() {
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
                shape::<crate::api::devices::model::Registration>(&headers, body.as_bytes());
            let problem = refused.expect_err(body);
            let pointers: Vec<_> = problem.errors.iter().map(|one| &one.pointer).collect();
            assert_eq!(pointers, [pointer], "{body}");
        }
    }

    #[test]
    fn a_body_says_what_it_is() {
        let mut headers = HeaderMap::new();
        assert!(object(&headers, b"{}", JSON).is_err());
        for (given, good) in [
            ("application/json", true),
            ("Application/JSON; charset=UTF-8", true),
            ("application/json;charset=\"utf-8\"", true),
            ("application/json; profile=\"x\"; Charset = utf8", true),
            ("application/json; charset=latin1", false),
            ("text/plain", false),
            ("application/merge-patch+json", false),
        ] {
            headers.insert(header::CONTENT_TYPE, given.parse().expect("header"));
            assert_eq!(object(&headers, b"{}", JSON).is_ok(), good, "{given}");
        }
    }
}
