//! What people say of a device: a few named facts, groups, tags, and free attributes; changed by JSON merge patch.

mod location;
mod stored;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value};
use thiserror::Error;

use super::{Derived, ENROLMENT};
use crate::{
    ids::{Name, NameError},
    json::{self, JsonError, JsonLimits},
};

pub use location::Location;

/// Most bytes of type, site and region.
pub const FACT_BYTES_MAX: usize = 128;
/// Most groups that a device is in (AWS: the same).
pub const GROUPS_MAX: usize = 10;
/// Most tags, and most free attributes (AWS: 50 each).
pub const ENTRIES_MAX: usize = 50;
/// Most bytes of a tag's or attribute's name.
pub const NAME_BYTES_MAX: usize = 128;
/// Most bytes of a tag's value.
pub const TAG_BYTES_MAX: usize = 256;
/// Most bytes of a free attribute's value.
pub const ATTRIBUTE_BYTES_MAX: usize = 800;

/// A patch has at most three levels: the record, its location, a position. Bytes and values leave room for a patch
/// that replaces every tag and attribute.
const PATCH_LIMITS: JsonLimits = JsonLimits {
    bytes: 128 * 1024,
    depth: 3,
    nodes: 512,
    key_bytes: 1024,
    wide_numbers: false,
    repeated_keys: false,
};

/// What people say of a device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "stored::Stored")]
pub struct Attributes {
    /// What it is: camera, controller, …
    pub device_type: Option<String>,
    /// Where it is.
    pub site: Option<String>,
    /// Where the site is.
    pub region: Option<String>,
    /// The groups that somebody put it into. They need not be in the catalog.
    pub groups: BTreeSet<Name>,
    /// Short facts by which devices are chosen.
    pub tags: BTreeMap<String, String>,
    /// Anything else; `attributes` in a patch.
    pub free: BTreeMap<String, String>,
    /// Where in its site it is.
    pub location: Location,
    /// Somebody works on it, or has taken it out of service.
    pub maintenance: bool,
    /// What follows from its shadows. No patch changes it; it stands here because it is stored among the tags.
    pub derived: Derived,
    /// Revisions that AWS would not count in the version of a thing: those of groups, tags and what only Umbel knows.
    pub unversioned: u64,
}

/// Why attributes are not acceptable. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AttributesError {
    /// The patch is not acceptable JSON.
    #[error("invalid JSON: {0}")]
    Json(#[from] JsonError),
    /// The patch, or a map in it, is not an object.
    #[error("{field} must be an object")]
    NotAnObject {
        /// Which part.
        field: &'static str,
    },
    /// There is no such fact.
    #[error("unknown field '{0}'")]
    Unknown(String),
    /// A value is not text.
    #[error("{field} must contain strings")]
    NotText {
        /// Which part.
        field: &'static str,
    },
    /// A text is too long or holds control characters.
    #[error("{field} must be at most {max} bytes without control characters")]
    Text {
        /// Which part.
        field: &'static str,
        /// Most bytes allowed.
        max: usize,
    },
    /// A name is empty, too long or holds a character that names cannot hold.
    #[error(
        "{field}: '{name}' is not a valid name: use 1 to 128 of a-z, A-Z, 0-9 and _.,@/:#-; tags can also contain spaces, = + and letters of any script"
    )]
    Name {
        /// Which part.
        field: &'static str,
        /// The name, cut.
        name: String,
    },
    /// A position cannot be read.
    #[error("location.gps: {0}")]
    Position(String),
    /// The maintenance state is no boolean.
    #[error("maintenance must be true or false")]
    Maintenance,
    /// Groups are not a list.
    #[error("groups must be a list of names, which replaces the current list")]
    NotAList,
    /// A name that no group can have.
    #[error("groups: '{name}' is not a valid name: {why}")]
    Group {
        /// The name, cut.
        name: String,
        /// What names are like.
        why: NameError,
    },
    /// Not every node would understand it.
    #[error(
        "a node of the cluster runs release 0.1, which does not support groups, locations or maintenance of devices: upgrade it first; `umbel ctl nodes` shows which"
    )]
    GroupsTooEarly,
    /// A site gives no device away.
    #[error(
        "site: this cluster is the site `{0}`, so its devices belong to that site: move them in the cloud"
    )]
    OtherSite(String),
    /// There would be too many entries.
    #[error("{field} can have at most {max} entries")]
    TooMany {
        /// Which part.
        field: &'static str,
        /// Most entries allowed.
        max: usize,
    },
}

impl Attributes {
    /// The attributes of a thing of AWS: without the mark of enrolment, which scripts that replace all must not take away.
    pub fn of_thing(&self) -> impl Iterator<Item = (&String, &String)> {
        self.free.iter().filter(|(name, _)| *name != ENROLMENT)
    }

    /// Whether both have the same type and attributes, which is all that AWS keeps in a thing.
    pub fn is_same_thing(&self, other: &Self) -> bool {
        self.device_type == other.device_type && self.of_thing().eq(other.of_thing())
    }

    /// The attributes after a JSON merge patch: null removes, maps are merged, everything else is replaced, groups as a whole.
    pub fn patched(&self, patch: &Bytes) -> Result<Self, AttributesError> {
        let mut next = self.clone();
        if patch.iter().all(u8::is_ascii_whitespace) {
            return Ok(next);
        }
        let Value::Object(members) = json::parse(patch, &PATCH_LIMITS)? else {
            return Err(AttributesError::NotAnObject { field: "the patch" });
        };
        for (key, value) in members {
            match key.as_str() {
                "type" => next.device_type = fact("type", value)?,
                "site" => next.site = fact("site", value)?,
                "region" => next.region = fact("region", value)?,
                "groups" => next.groups = groups(value)?,
                "location" => next.location = next.location.patched(value)?,
                "maintenance" if value.is_null() => next.maintenance = false,
                "maintenance" => {
                    next.maintenance = value.as_bool().ok_or(AttributesError::Maintenance)?;
                },
                "tags" => merge("tags", &mut next.tags, value, TAG_BYTES_MAX)?,
                "attributes" => {
                    merge("attributes", &mut next.free, value, ATTRIBUTE_BYTES_MAX)?;
                },
                _ => return Err(AttributesError::Unknown(cut(&key))),
            }
        }
        Ok(next)
    }

    /// Whether they differ in what release 0.1 does not know.
    pub(super) fn needs_0_2(&self, before: &Self) -> bool {
        self.groups != before.groups
            || self.location != before.location
            || self.maintenance != before.maintenance
    }

    /// Whether people have said nothing. The cluster of a site says by itself where a device is.
    pub(super) fn is_blank(&self) -> bool {
        *self
            == Self {
                derived: self.derived.clone(),
                site: self.site.clone(),
                ..Self::default()
            }
    }
}

fn fact(field: &'static str, value: Value) -> Result<Option<String>, AttributesError> {
    if value.is_null() {
        Ok(None)
    } else {
        text(field, value, FACT_BYTES_MAX).map(Some)
    }
}

/// The groups of a patch, which take the place of all.
fn groups(value: Value) -> Result<BTreeSet<Name>, AttributesError> {
    let names = match value {
        Value::Null => return Ok(BTreeSet::new()),
        Value::Array(names) => names,
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Object(_) => {
            return Err(AttributesError::NotAList);
        },
    };
    let groups = names.into_iter().map(|name| {
        let Value::String(name) = name else {
            return Err(AttributesError::NotText { field: "groups" });
        };
        Name::parse(&name).map_err(|why| AttributesError::Group {
            name: cut(&name),
            why,
        })
    });
    let groups: BTreeSet<_> = groups.collect::<Result<_, _>>()?;
    if groups.len() > GROUPS_MAX {
        return Err(AttributesError::TooMany {
            field: "groups",
            max: GROUPS_MAX,
        });
    }
    Ok(groups)
}

fn merge(
    field: &'static str,
    entries: &mut BTreeMap<String, String>,
    patch: Value,
    value_bytes_max: usize,
) -> Result<(), AttributesError> {
    let members: Map<String, Value> = match patch {
        Value::Null => {
            entries.clear();
            return Ok(());
        },
        Value::Object(members) => members,
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
            return Err(AttributesError::NotAnObject { field });
        },
    };
    for (name, value) in members {
        if value.is_null() {
            entries.remove(&name);
            continue;
        }
        if !is_name(&name, field == "tags") {
            return Err(AttributesError::Name {
                field,
                name: cut(&name),
            });
        }
        entries.insert(name, text(field, value, value_bytes_max)?);
    }
    if entries.len() > ENTRIES_MAX {
        return Err(AttributesError::TooMany {
            field,
            max: ENTRIES_MAX,
        });
    }
    Ok(())
}

fn text(field: &'static str, value: Value, max: usize) -> Result<String, AttributesError> {
    let Value::String(text) = value else {
        return Err(AttributesError::NotText { field });
    };
    if text.len() > max || text.chars().any(char::is_control) {
        return Err(AttributesError::Text { field, max });
    }
    Ok(text)
}

fn is_name(name: &str, is_tag: bool) -> bool {
    let in_any = |c: char| c.is_ascii_alphanumeric() || "_.,@/:#-".contains(c);
    let in_tags = |c: char| " =+".contains(c) || !(c.is_ascii() || c.is_control());
    let allowed = |c| in_any(c) || is_tag && in_tags(c);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(allowed)
}

/// A stranger's text, short enough to be shown.
fn cut(text: &str) -> String {
    text.chars().take(40).collect()
}
