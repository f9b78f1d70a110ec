//! The shadow delta: desired − reported.
//!
//! Invariant: the delta is empty if and only if desired is a subset of reported. Values in the
//! delta keep their timestamps from desired.

use std::sync::Arc;

use super::tree::{Member, Node, Object};

/// Returns the part of desired that is missing or different in reported, or `None` if there is
/// none. Recurses only where both sides are objects. Other values are compared and returned whole.
pub fn delta(desired: &Object, reported: Option<&Object>) -> Option<Object> {
    let Some(reported) = reported else {
        return (!desired.is_empty()).then(|| desired.clone());
    };
    let members: Vec<Member> = desired
        .iter()
        .filter_map(|(key, want)| Some((Arc::clone(key), difference(want, reported.get(key))?)))
        .collect();
    (!members.is_empty()).then(|| Object::from_sorted(members))
}

fn difference(want: &Node, have: Option<&Node>) -> Option<Node> {
    match (want, have) {
        (Node::Object(want), Some(Node::Object(have))) => delta(want, Some(have)).map(Node::Object),
        (want, Some(have)) if want.same_value(have) => None,
        (want, _) => Some(want.clone()),
    }
}
