//! Members that nobody is shown: they are stored as hashes, or sealed, and read as `set`.

use std::borrow::Cow;

use crate::{
    json::{Json, Members, members, write_value},
    policy::versions,
    resource::{Kind, SHOWN, STATUS},
};

impl Kind {
    /// The members of a spec that are secret.
    pub const fn secrets(self) -> &'static [&'static str] {
        match self {
            Self::User => &["password"],
            Self::Token => &["secret", "signing_key"],
            Self::Session => &["csrf", "previous", "secret"],
            Self::Authority => &["key"],
            Self::Channel => crate::alerts::channel_spec::SECRETS,
            Self::Sink => &["password", "key", "secret", "authorization"],
            Self::Site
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

    /// A spec as it may be shown.
    pub fn shown(self, spec: &str) -> Cow<'_, str> {
        if self == Self::Policy {
            return versions::shown(spec);
        }
        if self.secrets().is_empty() && !self.has_status() {
            return spec.into();
        }
        // What cannot be read is not shown.
        let mut members = members(spec).unwrap_or_default();
        members.remove(STATUS);
        for secret in self.secrets() {
            if members
                .get(secret)
                .is_some_and(|value| *value != Json::Null)
            {
                members.insert(secret, Json::Text(SHOWN.into()));
            }
        }
        let mut text = String::new();
        write_value(&mut text, &Json::Object(members));
        text.into()
    }
}

/// Keeps the secrets that a change does not name, or names as they are shown. Only `null` takes one away.
pub(super) fn keep(kind: Kind, current: Option<&Members>, said: &Members, wanted: &mut Members) {
    for secret in kind.secrets() {
        let is_kept = match said.get(secret) {
            None => true,
            Some(value) => value.text() == Some(SHOWN),
        };
        if !is_kept {
            continue;
        }
        match current.and_then(|current| current.get(secret)) {
            Some(value) => wanted.insert(secret, value.clone()),
            None => drop(wanted.remove(secret)),
        }
    }
}
