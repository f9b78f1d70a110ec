//! JSON merge patch (RFC 7396).

use std::sync::Arc;

use super::build::{Json, Members};

/// The members after a patch: null removes, objects are merged, everything else is replaced. Applied to nothing, it leaves
/// out what is null.
pub fn merged(target: &Members, patch: &Members) -> Members {
    let mut after = target.clone();
    for (name, value) in patch.iter() {
        match value {
            Json::Null => drop(after.remove(name)),
            Json::Object(patch) => {
                let nothing = Members::default();
                let before = after.get(name).and_then(Json::members);
                let merged = merged(before.unwrap_or(&nothing), patch);
                after.insert(name, Json::Object(merged));
            },
            Json::Bool(_) | Json::Number(_) | Json::Text(_) | Json::Array(_) => {
                after.insert(name, value.clone());
            },
        }
    }
    after
}

/// The merge patch that makes one object of another, and says nothing of what is the same.
///
/// Law: *the patch makes it so*, in a shadow, too.
pub fn difference(old: &Members, new: &Members) -> Members {
    let gone = old.iter().filter(|(key, _)| new.get(key).is_none());
    let gone = gone.map(|(key, _)| (Arc::clone(key), Json::Null));
    let changed = new.iter().filter_map(|(key, value)| {
        let value = match (old.get(key), value) {
            (Some(before), value) if before == value => return None,
            (Some(Json::Object(before)), Json::Object(value)) => {
                Json::Object(difference(before, value))
            },
            (_, value) => value.clone(),
        };
        Some((Arc::clone(key), value))
    });
    gone.chain(changed).collect()
}
