//! Computes the shadow update that delivers a configuration.

use std::sync::Arc;

use bytes::Bytes;

use super::EffectiveConfig;
use crate::{
    device::{ConfigShadow, Label, VERSION, config_shadow::content_hash},
    json::{self, Json, JsonObject, difference},
};

/// The action that brings a configuration shadow up to date.
#[derive(Clone, Debug, PartialEq)]
pub enum ConfigAction {
    UpToDate,
    /// Apply this shadow update, which sets this label.
    Update(Label, Bytes),
    /// Another application uses the shadow, so leave it unchanged.
    Unmanaged,
}

/// Computes the update for a configuration shadow. A nonempty `desired` section without an Umbel
/// label belongs to another application.
///
/// Invariants: an update is never repeated, and changed content always gets a different label.
pub fn plan_shadow_update(shadow: &ConfigShadow, config: &EffectiveConfig) -> ConfigAction {
    let current_label = shadow.label();
    if current_label.is_none() && !shadow.desired.is_empty() {
        return ConfigAction::Unmanaged;
    }
    let is_same_version =
        current_label.is_some_and(|current_label| current_label.version == config.version);
    if is_same_version && shadow.body() == config.body {
        return ConfigAction::UpToDate;
    }

    let label = Label {
        version: config.version,
        hash: is_ambiguous(shadow, config).then(|| content_hash(&config.body)),
    };
    let mut desired = config.body.clone();
    desired.insert(VERSION, Json::Text(label.to_string().into()));
    let patch = Json::Object(difference(&shadow.desired, &desired));
    let state = JsonObject::from_iter([(Arc::from("desired"), patch)]);

    let mut request = String::from("{\"state\":");
    json::write_value(&mut request, &Json::Object(state));
    if let Some(version) = shadow.version {
        request.push_str(",\"version\":");
        request.push_str(&version.to_string());
    }
    request.push('}');
    ConfigAction::Update(label, request.into())
}

impl EffectiveConfig {
    /// Whether the device returns to a configuration that it had before, as after an aborted rollout.
    pub fn is_restored(&self, shadow: &ConfigShadow) -> bool {
        let hash = Some(content_hash(&self.body));
        let is_older = shadow
            .label()
            .is_some_and(|label| self.version < label.version);
        self.issued_hash == hash
            || shadow
                .reported_label()
                .is_some_and(|label| label.hash == hash)
            || (is_older && self.issued_hash.is_some())
    }
}

/// Returns whether the device may know different content under the same version. Versions are
/// immutable, but another configuration may apply now, or another layer may have changed.
fn is_ambiguous(shadow: &ConfigShadow, config: &EffectiveConfig) -> bool {
    let label_without_hash = Some(Label {
        version: config.version,
        hash: None,
    });
    let has_same_version =
        |label: Option<Label>| label.is_some_and(|label| label.version == config.version);
    match config.issued_hash {
        Some(hash) => hash != content_hash(&config.body) || shadow.label() == label_without_hash,
        None => has_same_version(shadow.label()) || has_same_version(shadow.reported_label()),
    }
}
