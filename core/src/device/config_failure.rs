//! Configuration errors that a device reports in `reported.config_error`, as
//! `{"version": …, "reason": …}`.

use super::config_shadow::VERSION;
use crate::shadow::{Node, Scalar, Shadow};

const CONFIG_ERROR: &str = "config_error";

/// Returns the reason why the device cannot run the desired version. An error older than the
/// desired version belongs to an earlier attempt.
pub(crate) fn reason(shadow: &Shadow) -> Option<&str> {
    let Node::Object(error) = shadow
        .document()?
        .reported
        .as_ref()?
        .tree()
        .get(CONFIG_ERROR)?
    else {
        return None;
    };

    let (desired, desired_at) = desired_version(shadow)?;
    let (failed_version, failed_at) = text(error.get(VERSION))?;
    let reason = text(error.get("reason")).map_or("the device gave no reason", |(text, _)| text);
    (desired == failed_version && failed_at >= desired_at).then_some(reason)
}

/// Returns whether an update's delta would request a version that has already failed. The device
/// would report the error again and cause an endless loop of deltas.
pub(crate) fn repeats_failed_version(before: &Shadow, after: &Shadow) -> bool {
    reason(after).is_some() && desired_version(before) == desired_version(after)
}

fn desired_version(shadow: &Shadow) -> Option<(&str, u64)> {
    text(shadow.document()?.desired.as_ref()?.tree().get(VERSION))
}

/// Returns a string value and its write time in seconds.
fn text(node: Option<&Node>) -> Option<(&str, u64)> {
    match node {
        Some(Node::Leaf(Scalar::Text(text), written_at)) => Some((text, *written_at)),
        _ => None,
    }
}
