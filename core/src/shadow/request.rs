//! What is asked of a shadow: bytes → a checked request.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Limits, error::ShadowError};
use crate::{
    ids::{ClientId, SessionEpoch},
    json::{self, Json, Members},
    topic::{ShadowKind, Verb},
};

/// Most bytes of a client token.
pub const TOKEN_BYTES_MAX: usize = 64;

/// How a request came in. Only MQTT requests are refused by message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// Published by a client.
    Mqtt {
        /// Who published.
        client: ClientId,
    },
    /// Sent over HTTP.
    Http,
    /// Published by a client, through this connection. Since 0.2.
    Connection {
        /// Who published.
        client: ClientId,
        /// The connection. Once a newer one has taken over, it changes nothing of the client's own shadows.
        epoch: SessionEpoch,
    },
}

impl Origin {
    /// Whether a client published the request, and is told by message what came of it.
    pub const fn is_mqtt(&self) -> bool {
        match self {
            Self::Mqtt { .. } | Self::Connection { .. } => true,
            Self::Http => false,
        }
    }
}

/// A request to a shadow, its payload not yet looked at.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// Which shadow.
    pub shadow: ShadowKind,
    /// What to do.
    pub verb: Verb,
    /// The request's body.
    pub payload: Bytes,
    /// How it came.
    pub origin: Origin,
}

/// What a patch does to a section.
#[derive(Clone, Copy, Debug)]
pub(super) enum SectionPatch<'a> {
    /// The section was not mentioned.
    Keep,
    /// The section is null.
    Drop,
    /// The section is an object.
    Merge(&'a Members),
}

/// A checked update: shape, version and token are valid; depth and size are judged with the document.
#[derive(Clone, Debug)]
pub(super) struct Update {
    version: Option<u64>,
    /// `None` is `"state":null`.
    state: Option<Members>,
}

impl Update {
    /// One that nobody sent.
    pub(super) const fn of(state: Members) -> Self {
        Self {
            version: None,
            state: Some(state),
        }
    }

    /// The version the shadow must have.
    pub(super) fn version(&self) -> Option<u64> {
        self.version
    }

    /// What was sent as `state`.
    pub(super) fn state(&self) -> Option<&Members> {
        self.state.as_ref()
    }

    pub(super) fn desired(&self) -> SectionPatch<'_> {
        self.section("desired")
    }

    pub(super) fn reported(&self) -> SectionPatch<'_> {
        self.section("reported")
    }

    fn section(&self, name: &str) -> SectionPatch<'_> {
        match self.state.as_ref().map(|state| state.get(name)) {
            None | Some(Some(Json::Null)) => SectionPatch::Drop,
            Some(Some(Json::Object(members))) => SectionPatch::Merge(members),
            Some(_) => SectionPatch::Keep,
        }
    }
}

/// The token and the checked body of an update. The token comes back even when the body is refused, as long as
/// it can be read: a client that waits for its token must not wait for nothing.
pub(super) fn parse_update(
    payload: &[u8],
    limits: &Limits,
) -> (Option<Arc<str>>, Result<Update, ShadowError>) {
    let mut root = match json::read(payload, &limits.json) {
        Ok(Json::Object(root)) => root,
        Ok(_) => {
            return (
                None,
                Err(ShadowError::invalid_json("the payload is not an object")),
            );
        },
        Err(json::JsonError::TooDeep { .. }) => {
            return (
                salvage_token(payload),
                Err(ShadowError::too_deep(limits.depth)),
            );
        },
        Err(error) => return (salvage_token(payload), Err(error.into())),
    };
    match take_token(&mut root) {
        Ok(token) => (token, check_update(root)),
        Err(error) => (None, Err(error)),
    }
}

fn check_update(mut root: Members) -> Result<Update, ShadowError> {
    let version = root.get("version").map(check_version).transpose()?;
    let state = match root.remove("state") {
        None => return Err(ShadowError::missing_state()),
        Some(Json::Null) => None,
        Some(Json::Object(state)) => Some(state),
        Some(_) => return Err(ShadowError::not_an_object("State")),
    };
    for (key, value) in state.iter().flat_map(Members::iter) {
        let node = match key.as_ref() {
            "desired" => "Desired",
            "reported" => "Reported",
            _ => return Err(ShadowError::invalid_node(key)),
        };
        if !matches!(value, Json::Object(_) | Json::Null) {
            return Err(ShadowError::not_an_object(node));
        }
    }
    Ok(Update { version, state })
}

fn check_version(value: &Json) -> Result<u64, ShadowError> {
    let Json::Number(number) = value else {
        return Err(ShadowError::invalid_version());
    };
    if let Some(version) = number.as_u64() {
        return Ok(version);
    }
    // 3.0 is the number 3; a client that counts in floats is not punished for it.
    Some(number.as_f64())
        .filter(|float| *float >= 0.0 && float.fract() == 0.0)
        .and_then(|float| format!("{float:.0}").parse().ok())
        .ok_or_else(ShadowError::invalid_version)
}

/// The token of a get or delete. Everything else in the body, JSON or not, is ignored.
pub(super) fn parse_token(
    payload: &[u8],
    limits: &Limits,
) -> Result<Option<Arc<str>>, ShadowError> {
    match json::read(payload, &limits.json) {
        Ok(Json::Object(mut root)) => take_token(&mut root),
        Ok(_) => Ok(None),
        Err(_) => Ok(salvage_token(payload)),
    }
}

/// The version that a shadow must have to be deleted. Only our own API asks for one: AWS sends no body over HTTP, and of
/// what MQTT clients send everything but the token is ignored.
pub(super) fn version_to_delete(request: &Request, limits: &Limits) -> Option<u64> {
    match (&request.origin, json::read(&request.payload, &limits.json)) {
        (Origin::Http, Ok(Json::Object(root))) => check_version(root.get("version")?).ok(),
        _ => None,
    }
}

fn take_token(root: &mut Members) -> Result<Option<Arc<str>>, ShadowError> {
    match root.remove("clientToken") {
        None => Ok(None),
        Some(Json::Text(token)) if token.len() <= TOKEN_BYTES_MAX => Ok(Some(token)),
        Some(_) => Err(ShadowError::invalid_token()),
    }
}

/// The token of a body that is JSON, but beyond our limits. Reads without building anything else.
pub(super) fn salvage_token(payload: &[u8]) -> Option<Arc<str>> {
    #[derive(Deserialize)]
    struct TokenOnly {
        #[serde(rename = "clientToken")]
        token: Option<String>,
    }
    let payload = payload
        .strip_prefix("\u{feff}".as_bytes())
        .unwrap_or(payload);
    let TokenOnly { token } = serde_json::from_slice(payload).ok()?;
    token
        .filter(|token| token.len() <= TOKEN_BYTES_MAX)
        .map(Arc::from)
}
