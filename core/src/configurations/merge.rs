//! Layers into one body: the same merge as everywhere (RFC 7396), which also remembers who said what.

use std::{collections::BTreeMap, fmt};

use crate::{
    device::Version,
    ids::Name,
    json::{Json, Members, escape_token},
};

/// Who says something.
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

/// What one origin says. Null takes away what the layers below say.
#[derive(Clone, Copy, Debug)]
pub struct Layer<'a> {
    /// Who.
    pub origin: &'a Origin,
    /// What.
    pub body: &'a Members,
}

/// Several layers as one.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Merged {
    /// What they come to, without nulls.
    pub members: Members,
    /// Who said each value, by its JSON pointer. Objects with members have none: their members do.
    pub origins: BTreeMap<String, Origin>,
}

/// Lays one layer over the other, the last on top.
///
/// Laws: *the members are those of the merges one after the other*, *each value has one origin, whose layer says it*.
pub fn merge<'a>(layers: impl IntoIterator<Item = Layer<'a>>) -> Merged {
    let mut merged = Merged::default();
    for layer in layers {
        let Merged { members, origins } = &mut merged;
        lay(members, origins, layer, "");
    }
    merged
}

fn lay(
    members: &mut Members,
    origins: &mut BTreeMap<String, Origin>,
    layer: Layer<'_>,
    place: &str,
) {
    for (name, value) in layer.body.iter() {
        let place = format!("{place}/{}", escape_token(name));
        let before = members.remove(name);
        let Json::Object(body) = value else {
            forget(origins, &place);
            if *value != Json::Null {
                members.insert(name, value.clone());
                origins.insert(place, layer.origin.clone());
            }
            continue;
        };
        let mut inner = if let Some(Json::Object(inner)) = before {
            inner
        } else {
            forget(origins, &place);
            Members::default()
        };
        lay(&mut inner, origins, Layer { body, ..layer }, &place);
        if inner.is_empty() {
            origins.insert(place, layer.origin.clone());
        } else {
            origins.remove(&place);
        }
        members.insert(name, Json::Object(inner));
    }
}

/// Nobody says what stands at a place any more, or below it.
fn forget(origins: &mut BTreeMap<String, Origin>, place: &str) {
    origins.remove(place);
    let below = format!("{place}/");
    let after = origins.range(below.clone()..);
    let after = after.take_while(|(known, _)| known.starts_with(&below));
    let gone: Vec<_> = after.map(|(known, _)| known.clone()).collect();
    for place in gone {
        origins.remove(&place);
    }
}
