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

const LISTED: &str = "/listed";

/// The path of the field that marks membership in `group`.
pub fn group_path(group: &Name) -> String {
    format!("/groups/{group}")
}

/// Encodes a device record as fields.
pub fn encode_record(record: &DeviceRecord) -> Content {
    let (said, at) = (&record.attributes, &record.attributes.location);
    let facts = [
        ("/type", &said.device_type),
        ("/region", &said.region),
        ("/location/zone", &at.zone),
        ("/location/floor", &at.floor),
        ("/location/description", &at.description),
    ];
    let facts = facts.into_iter();
    let facts = facts.filter_map(|(path, text)| Some((path.to_owned(), text.as_ref()?)));
    let maps = [("tags", &said.tags), ("attributes", &said.free)];
    let entries = maps.into_iter().flat_map(|(map, entries)| {
        let entries = entries.iter();
        entries.map(move |(name, text)| (format!("/{map}/{}", escape_token(name)), text))
    });
    let texts = facts.chain(entries);
    let mut content: Content = texts
        .map(|(path, text)| (path, field(text, None)))
        .collect();
    let flags = [(LISTED, record.listed), ("/maintenance", said.maintenance)];
    let flags = flags.into_iter().filter(|(_, is_set)| *is_set);
    let flags = flags.map(|(path, _)| path.to_owned());
    let flags = flags.chain(said.groups.iter().map(group_path));
    content.extend(flags.map(|path| (path, field(&true, None))));
    let gps = at.gps.map(|gps| field(&gps, None));
    content.extend(gps.map(|gps| ("/location/gps".to_owned(), gps)));
    content
}

/// Decodes a device's attributes and its `listed` flag. Returns `None` if the fields are not a
/// valid record.
pub fn decode_record(content: &Content) -> Option<(Attributes, bool)> {
    let (mut said, mut groups) = (Map::new(), Vec::new());
    for (path, field) in content.iter().filter(|(path, _)| *path != LISTED) {
        let value: Value = serde_json::from_str(&field.text).ok()?;
        let path = path.strip_prefix('/')?;
        match path.split_once('/') {
            None if ["type", "region", "maintenance"].contains(&path) => {
                said.insert(path.to_owned(), value);
            },
            Some(("groups", name)) => groups.push(Value::from(name)),
            Some((map @ ("tags" | "attributes" | "location"), name)) => {
                let name = unescape_token(name);
                let map = said.entry(map).or_insert_with(|| Map::new().into());
                map.as_object_mut()?.insert(name, value);
            },
            None | Some(_) => return None,
        }
    }
    said.insert("groups".to_owned(), groups.into());
    let said = Value::Object(said).to_string().into();
    let said = Attributes::default().patched(&said).ok()?;
    Some((said, content.contains_key(LISTED)))
}

/// Whether the path and value are valid in a device record.
pub fn is_valid_record_field(path: &str, text: &str) -> bool {
    let (text, at) = (text.to_owned(), None);
    decode_record(&Content::from([(path.to_owned(), Field { text, at })])).is_some()
}
