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
pub fn plan_shadow_update(held: &ConfigShadow, wanted: &EffectiveConfig) -> ConfigAction {
    let told = held.label();
    if told.is_none() && !held.desired.is_empty() {
        return ConfigAction::Unmanaged;
    }
    let is_told = told.is_some_and(|told| told.version == wanted.version);
    if is_told && held.body() == wanted.body {
        return ConfigAction::UpToDate;
    }
    let label = Label {
        version: wanted.version,
        mark: is_ambiguous(held, wanted).then(|| content_hash(&wanted.body)),
    };
    let mut desired = wanted.body.clone();
    desired.insert(VERSION, Json::Text(label.to_string().into()));
    let patch = Json::Object(difference(&held.desired, &desired));
    let state = JsonObject::from_iter([(Arc::from("desired"), patch)]);
    let mut request = String::from("{\"state\":");
    json::write_value(&mut request, &Json::Object(state));
    if let Some(version) = held.version {
        request.push_str(",\"version\":");
        request.push_str(&version.to_string());
    }
    request.push('}');
    ConfigAction::Update(label, request.into())
}

impl EffectiveConfig {
    /// Whether the device returns to a configuration that it had before, as after an aborted rollout.
    pub fn is_restored(&self, held: &ConfigShadow) -> bool {
        let content = Some(content_hash(&self.body));
        let is_older = held
            .label()
            .is_some_and(|label| self.version < label.version);
        self.issued == content
            || held
                .reported_label()
                .is_some_and(|label| label.mark == content)
            || (is_older && self.issued.is_some())
    }
}

/// Returns whether the device may know different content under the same version. Versions are
/// immutable, but another configuration may apply now, or another layer may have changed.
fn is_ambiguous(held: &ConfigShadow, wanted: &EffectiveConfig) -> bool {
    let plain = Some(Label {
        version: wanted.version,
        mark: None,
    });
    let is_same = |label: Option<Label>| label.is_some_and(|one| one.version == wanted.version);
    match wanted.issued {
        Some(content) => content != content_hash(&wanted.body) || held.label() == plain,
        None => is_same(held.label()) || is_same(held.reported_label()),
    }
}
