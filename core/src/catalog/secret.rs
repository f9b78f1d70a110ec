//! Secret fields. They are stored hashed or encrypted, and displayed as `set`.

use std::{borrow::Cow, sync::LazyLock};

use crate::{
    alerts::channel_fields::CHANNEL,
    json::{Json, JsonObject, members, write_value},
    policy::versions,
    resource::{Kind, REDACTED_SECRET, STATUS_FIELD},
    sinks::spec::fields::SINK,
};

static CHANNEL_SECRETS: LazyLock<Vec<&str>> = LazyLock::new(|| CHANNEL.secret_names());
static SINK_SECRETS: LazyLock<Vec<&str>> = LazyLock::new(|| SINK.secret_names());

impl Kind {
    pub fn secret_fields(self) -> &'static [&'static str] {
        match self {
            Self::User => &["password"],
            Self::Token => &["secret", "signing_key"],
            Self::Session => &["csrf", "previous", "secret"],
            Self::Authority => &["key"],
            Self::Channel => CHANNEL_SECRETS.as_slice(),
            Self::Sink => SINK_SECRETS.as_slice(),
            Self::Authorizer => &["authorization"],
            Self::Rule
            | Self::Artifact
            | Self::Site
            | Self::AlertRule
            | Self::Silence
            | Self::Group
            | Self::Policy
            | Self::Role
            | Self::Setting
            | Self::Profile
            | Self::Stream
            | Self::Template
            | Self::Type
            | Self::Configuration
            | Self::Command
            | Self::Rollout => &[],
        }
    }

    /// Returns the spec for display, with secrets redacted and without status or version history.
    pub fn redact(self, spec: &str) -> Cow<'_, str> {
        if self == Self::Policy {
            return versions::document_json(spec);
        }
        if self.secret_fields().is_empty() && !self.has_status() {
            return spec.into();
        }

        // An unparsable spec is displayed as empty.
        let mut fields = members(spec).unwrap_or_default();
        fields.remove(STATUS_FIELD);
        for secret_field in self.secret_fields() {
            if fields
                .get(secret_field)
                .is_some_and(|value| *value != Json::Null)
            {
                fields.insert(secret_field, Json::Text(REDACTED_SECRET.into()));
            }
        }

        let mut text = String::new();
        write_value(&mut text, &Json::Object(fields));
        text.into()
    }
}

/// Keeps the secrets that a change omits or sets to the placeholder. Only `null` removes one.
pub(super) fn preserve(
    kind: Kind,
    old_spec: Option<&JsonObject>,
    submitted_spec: &JsonObject,
    new_spec: &mut JsonObject,
) {
    for secret_field in kind.secret_fields() {
        let is_kept = match submitted_spec.get(secret_field) {
            None => true,
            Some(value) => value.as_str() == Some(REDACTED_SECRET),
        };
        if !is_kept {
            continue;
        }
        match old_spec.and_then(|old_spec| old_spec.get(secret_field)) {
            Some(value) => new_spec.insert(secret_field, value.clone()),
            None => drop(new_spec.remove(secret_field)),
        }
    }
}
