//! A device says that it cannot run a version: `reported.config_error` is `{"version": …, "reason": …}`.

use super::config_shadow::VERSION;
use crate::shadow::{Node, Scalar, Shadow};

const CONFIG_ERROR: &str = "config_error";

/// Why a device cannot run what it was told. What it said before it was told is of an earlier try.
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
    let ((told, told_at), (failed, failed_at)) = (told(shadow)?, text(error.get(VERSION))?);
    let reason = text(error.get("reason")).map_or("the device gave no reason", |(text, _)| text);
    (told == failed && failed_at >= told_at).then_some(reason)
}

/// Whether the delta of an update would ask for what the device has given up. It would report its error again, which makes the
/// next delta, without end.
pub(crate) fn is_given_up(before: &Shadow, after: &Shadow) -> bool {
    reason(after).is_some() && told(before) == told(after)
}

fn told(shadow: &Shadow) -> Option<(&str, u64)> {
    text(shadow.document()?.desired.as_ref()?.tree().get(VERSION))
}

/// A text, and the second in which it was written.
fn text(node: Option<&Node>) -> Option<(&str, u64)> {
    match node {
        Some(Node::Leaf(Scalar::Text(text), at)) => Some((text, *at)),
        _ => None,
    }
}
