//! Merges configuration layers (RFC 7396) and tracks the origin of each value.

use std::{collections::BTreeMap, fmt};

use crate::{
    device::Version,
    ids::Name,
    json::{Json, JsonObject, escape_token},
};

/// The source of a layer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// A version of a configuration.
    Configuration(Name, Version),
    /// The device's own attribute.
    Device,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Configuration(name, version) => write!(f, "{name} {version}"),
            Self::Device => f.write_str("device"),
        }
    }
}

/// The content from one origin. Null removes a field of the lower layers.
#[derive(Clone, Copy, Debug)]
pub struct Layer<'a> {
    pub origin: &'a Origin,
    pub body: &'a JsonObject,
}

/// The result of merging layers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Merged {
    /// The merged fields, without nulls.
    pub members: JsonObject,
    /// The origin of each leaf value, by JSON pointer. Nonempty objects have no entry.
    pub origins: BTreeMap<String, Origin>,
}

/// Merges layers. Later layers win.
///
/// Invariants: the result equals applying the layers as merge patches in order, and each value has
/// one origin, whose layer contains it.
pub fn merge<'a>(layers: impl IntoIterator<Item = Layer<'a>>) -> Merged {
    let mut merged = Merged::default();
    for layer in layers {
        let Merged { members, origins } = &mut merged;
        apply_layer(members, origins, layer, "");
    }
    merged
}

fn apply_layer(
    members: &mut JsonObject,
    origins: &mut BTreeMap<String, Origin>,
    layer: Layer<'_>,
    place: &str,
) {
    for (name, value) in layer.body.iter() {
        let place = format!("{place}/{}", escape_token(name));
        let before = members.remove(name);
        let Json::Object(body) = value else {
            remove_origins(origins, &place);
            if *value != Json::Null {
                members.insert(name, value.clone());
                origins.insert(place, layer.origin.clone());
            }
            continue;
        };
        let mut inner = if let Some(Json::Object(inner)) = before {
            inner
        } else {
            remove_origins(origins, &place);
            JsonObject::default()
        };
        apply_layer(&mut inner, origins, Layer { body, ..layer }, &place);
        if inner.is_empty() {
            origins.insert(place, layer.origin.clone());
        } else {
            origins.remove(&place);
        }
        members.insert(name, Json::Object(inner));
    }
}

/// Removes the origins at and below a pointer.
fn remove_origins(origins: &mut BTreeMap<String, Origin>, place: &str) {
    origins.remove(place);
    let below = format!("{place}/");
    let after = origins.range(below.clone()..);
    let after = after.take_while(|(known, _)| known.starts_with(&below));
    let gone: Vec<_> = after.map(|(known, _)| known.clone()).collect();
    for place in gone {
        origins.remove(&place);
    }
}
