//! Sync fields of a device record. Each property, tag, attribute and group is one field. The site
//! is omitted because the link implies it.

use serde_json::{Map, Value};

use super::content::field;
use crate::json::unescape_token;
use crate::{
    device::{Attributes, DeviceRecord},
    ids::Name,
    json::escape_token,
    sites::{Content, Field},
};

pub(super) const LISTED: &str = "/listed";

/// The path of the field that marks membership in `group`.
pub fn group_path(group: &Name) -> String {
    format!("/groups/{group}")
}

/// Encodes a device record as fields.
pub fn encode_record(record: &DeviceRecord) -> Content {
    let mut patch = record.attributes.to_patch();
    patch.remove("site");

    let mut content = Content::new();
    for (name, value) in patch {
        match value {
            Value::Null | Value::Bool(false) => {},
            Value::Array(items) => {
                for item in items.iter().filter_map(Value::as_str) {
                    content.insert(format!("/{name}/{item}"), field(&true, None));
                }
            },
            Value::Object(entries) => {
                for (key, entry) in entries {
                    content.insert(
                        format!("/{name}/{}", escape_token(&key)),
                        field(&entry, None),
                    );
                }
            },
            Value::Bool(true) | Value::Number(_) | Value::String(_) => {
                content.insert(format!("/{name}"), field(&value, None));
            },
        }
    }

    if record.listed {
        content.insert(LISTED.to_owned(), field(&true, None));
    }
    content
}

/// Decodes a device's attributes and its `listed` flag. Returns `None` if the fields are not a
/// valid record.
pub fn decode_record(content: &Content) -> Option<(Attributes, bool)> {
    let mut attributes = Map::new();
    let mut groups = Vec::new();
    for (path, field) in content.iter().filter(|(path, _)| *path != LISTED) {
        let value: Value = serde_json::from_str(&field.text).ok()?;
        let path = path.strip_prefix('/')?;
        match path.split_once('/') {
            None if ["type", "region", "maintenance"].contains(&path) => {
                attributes.insert(path.to_owned(), value);
            },
            Some(("groups", name)) => groups.push(Value::from(name)),
            Some((map @ ("tags" | "attributes" | "location"), name)) => {
                let name = unescape_token(name);
                let map = attributes.entry(map).or_insert_with(|| Map::new().into());
                map.as_object_mut()?.insert(name, value);
            },
            None | Some(_) => return None,
        }
    }

    attributes.insert("groups".to_owned(), groups.into());
    let attributes = Value::Object(attributes).to_string().into();
    let attributes = Attributes::default().patched(&attributes).ok()?;
    Some((attributes, content.contains_key(LISTED)))
}

/// Whether the path and value are valid in a device record.
pub fn is_valid_record_field(path: &str, text: &str) -> bool {
    let text = text.to_owned();
    let at = None;
    decode_record(&Content::from([(path.to_owned(), Field { text, at })])).is_some()
}
