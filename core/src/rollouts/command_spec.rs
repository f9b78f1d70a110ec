//! Stored commands, which callers can send by name without knowing the payload.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;

use crate::{
    ids::Name,
    json::Json,
    message::Command,
    resource::{Catalog, InvalidField, Kind, SPEC_BYTES_MAX, Spec},
};

const JSON: &str = "application/json";

pub(crate) fn check(spec: &Spec<'_>) -> Result<(), InvalidField> {
    spec.deny_unknown_fields(&[
        "description",
        "payload",
        "payload_base64",
        "content_type",
        "deprecated",
        "annotations",
    ])?;

    spec.text_up_to("description", 4 << 10)?;
    spec.flag("deprecated")?;
    spec.object("annotations")?;
    payload(spec).map(drop)
}

/// Returns the payload of a spec and its content type.
pub(crate) fn payload(spec: &Spec<'_>) -> Result<Option<(Bytes, String)>, InvalidField> {
    let encoded = spec.text_up_to("payload_base64", SPEC_BYTES_MAX)?;
    let content_type = spec.text_up_to("content_type", 128)?;

    let (field, bytes, default_type) = match (spec.fields().get("payload"), encoded) {
        (None, None) => return Ok(None),
        (Some(json), None) => ("payload", json.to_text().into_bytes(), JSON),
        (None, Some(encoded)) => {
            let invalid =
                |error| spec.error("payload_base64", format!("is not valid base64: {error}"));
            let bytes = STANDARD.decode(encoded).map_err(invalid)?;
            ("payload_base64", bytes, "application/octet-stream")
        },
        (Some(_), Some(_)) => {
            return Err(spec.error("payload_base64", "cannot be combined with `payload`"));
        },
    };

    if bytes.len() > Command::BYTES_MAX {
        let detail = format!("can have at most {} bytes", Command::BYTES_MAX);
        return Err(spec.error(field, detail));
    }
    Ok(Some((
        bytes.into(),
        content_type.unwrap_or(default_type).into(),
    )))
}

impl Catalog {
    /// Builds a command. The payload is `explicit_payload`, else that of the stored command, else
    /// `{"command": NAME}`.
    pub fn command(&self, name: &Name, explicit_payload: Option<&Json>) -> Command {
        let stored = || {
            let stored = self.get(Kind::Command, name)?.fields();
            payload(&Spec::new(&stored)).ok()?
        };
        let explicit_payload =
            explicit_payload.map(|json| (json.to_text().into(), JSON.to_owned()));
        let default_payload = || (format!(r#"{{"command":"{name}"}}"#).into(), JSON.to_owned());

        let (payload, content_type) = explicit_payload
            .or_else(stored)
            .unwrap_or_else(default_payload);
        Command {
            name: name.clone(),
            payload,
            content_type,
            is_serial: false,
        }
    }

    pub fn is_deprecated(&self, command: &Name) -> bool {
        let stored = self.get(Kind::Command, command);
        stored.is_some_and(|stored| stored.fields().get("deprecated") == Some(&Json::Bool(true)))
    }
}
