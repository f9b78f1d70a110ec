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
    pub fields: JsonObject,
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
        let Merged { fields, origins } = &mut merged;
        apply_layer(fields, origins, layer, "");
    }
    merged
}

fn apply_layer(
    fields: &mut JsonObject,
    origins: &mut BTreeMap<String, Origin>,
    layer: Layer<'_>,
    pointer: &str,
) {
    for (name, value) in layer.body.iter() {
        let pointer = format!("{pointer}/{}", escape_token(name));
        let previous = fields.remove(name);
        let Json::Object(body) = value else {
            remove_origins(origins, &pointer);
            if *value != Json::Null {
                fields.insert(name, value.clone());
                origins.insert(pointer, layer.origin.clone());
            }
            continue;
        };

        let mut nested_fields = if let Some(Json::Object(nested_fields)) = previous {
            nested_fields
        } else {
            remove_origins(origins, &pointer);
            JsonObject::default()
        };
        apply_layer(
            &mut nested_fields,
            origins,
            Layer { body, ..layer },
            &pointer,
        );
        if nested_fields.is_empty() {
            origins.insert(pointer, layer.origin.clone());
        } else {
            origins.remove(&pointer);
        }
        fields.insert(name, Json::Object(nested_fields));
    }
}

/// Removes the origins at and below a pointer.
fn remove_origins(origins: &mut BTreeMap<String, Origin>, pointer: &str) {
    origins.remove(pointer);
    let prefix = format!("{pointer}/");
    let descendants = origins.range(prefix.clone()..);
    let descendants = descendants.take_while(|(key, _)| key.starts_with(&prefix));
    let removed: Vec<_> = descendants.map(|(key, _)| key.clone()).collect();
    for pointer in removed {
        origins.remove(&pointer);
    }
}
