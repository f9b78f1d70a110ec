//! What a device is told: from the shadow as it is to the one that is wanted.

use std::sync::Arc;

use bytes::Bytes;

use super::Wanted;
use crate::{
    device::{Held, Label, VERSION, config_shadow::mark},
    json::{self, Json, Members, difference},
};

/// What has to be done for a device.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Nothing: it is told so already.
    Nothing,
    /// This update of the shadow, which makes it say this.
    Tell(Label, Bytes),
    /// Nothing: somebody else uses the shadow.
    LeaveAlone,
}

/// Decides what a device has to be told. A shadow whose `desired` has no version of ours is somebody else's.
///
/// Laws: *what was told is not told again*, *another content never has the label of the one before*.
pub fn step(held: &Held, wanted: &Wanted) -> Step {
    let told = held.label();
    if told.is_none() && !held.desired.is_empty() {
        return Step::LeaveAlone;
    }
    let is_told = told.is_some_and(|told| told.version == wanted.version);
    if is_told && held.body() == wanted.body {
        return Step::Nothing;
    }
    let label = Label {
        version: wanted.version,
        mark: is_ambiguous(held, wanted).then(|| mark(&wanted.body)),
    };
    let mut desired = wanted.body.clone();
    desired.insert(VERSION, Json::Text(label.to_string().into()));
    let patch = Json::Object(difference(&held.desired, &desired));
    let state = Members::from_iter([(Arc::from("desired"), patch)]);
    let mut request = String::from("{\"state\":");
    json::write_value(&mut request, &Json::Object(state));
    if let Some(version) = held.version {
        request.push_str(",\"version\":");
        request.push_str(&version.to_string());
    }
    request.push('}');
    Step::Tell(label, request.into())
}

/// Whether the device may know something else by the same version. What a single configuration says never changes, but it may
/// be another one's turn, or another layer's.
fn is_ambiguous(held: &Held, wanted: &Wanted) -> bool {
    let plain = Some(Label {
        version: wanted.version,
        mark: None,
    });
    let is_same = |label: Option<Label>| label.is_some_and(|one| one.version == wanted.version);
    match wanted.issued {
        Some(content) => content != mark(&wanted.body) || held.label() == plain,
        None => is_same(held.label()) || is_same(held.running()),
    }
}
