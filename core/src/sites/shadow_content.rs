//! Sync fields of a shadow. Each leaf value is one field. Arrays are replaced whole, as in an
//! update.

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    json::{self, DEPTH_MAX, Json, JsonLimits, escape_token, unescape_token},
    shadow::{Node, Object, Patch, Shadow, StoredDocument, StoredSection},
    sites::{Content, Field},
    time::Timestamp,
};

/// Limits on the number of fields per section and the total size of their pointers. A larger
/// section syncs as a single field, because a long key would be repeated in the pointer of every
/// value below it.
const FIELDS_MAX: usize = 1_024;
const POINTER_BYTES_MAX: usize = 32 << 10;
/// Maximum depth of a pointer and of its value, so that their combined depth can be stored.
const LEVELS_MAX: usize = DEPTH_MAX / 2;

/// Encodes a shadow as fields. Returns `None` if the shadow does not exist.
pub fn encode_shadow(shadow: &Shadow) -> Option<Content> {
    let (document, mut content) = (shadow.document()?, Content::new());
    for (path, section) in [
        ("/desired", &document.desired),
        ("/reported", &document.reported),
    ] {
        let Some(section) = section else { continue };
        let (mut members, mut bytes) = (Vec::new(), 0);
        if flatten(path, section.tree(), &mut members, &mut bytes) {
            content.extend(members);
        } else {
            let whole = Node::Object(section.tree().clone());
            content.insert(path.to_owned(), field(&whole));
        }
    }
    Some(content)
}

/// Collects the leaf fields of `object`. Returns `false` if they exceed the limits.
fn flatten(path: &str, object: &Object, all: &mut Vec<(String, Field)>, bytes: &mut usize) -> bool {
    object.iter().all(|(key, node)| {
        let path = format!("{path}/{}", escape_token(key));
        match node {
            Node::Object(below) if !below.is_empty() => flatten(&path, below, all, bytes),
            Node::Object(_) | Node::Array(_) | Node::Leaf(..) => {
                *bytes += path.len();
                all.push((path, field(node)));
                all.len() <= FIELDS_MAX && *bytes <= POINTER_BYTES_MAX
            },
        }
    })
}

fn field(node: &Node) -> Field {
    let (mut text, mut seconds) = (String::new(), Vec::new());
    node.write_state(&mut text);
    node.collect_timestamps(&mut seconds);
    let latest = seconds.into_iter().max();
    let at = latest.map(|second| Timestamp::from_millis(second.saturating_mul(1000)));
    Field { text, at }
}

/// Parses a field into its pointer segments, section first, and its value.
fn parse_field(path: &str, text: &str) -> Option<(Vec<Arc<str>>, Json)> {
    let limits = JsonLimits {
        bytes: usize::MAX,
        depth: LEVELS_MAX,
        nodes: usize::MAX,
        key_bytes: usize::MAX,
        wide_numbers: true,
        repeated_keys: false,
    };
    let keys = path.strip_prefix('/')?.split('/');
    let keys = keys.map(|key| Arc::from(unescape_token(key)));
    let keys: Vec<Arc<str>> = keys.collect();
    let value = json::read(text.as_bytes(), &limits).ok()?;
    let is_section = ["desired", "reported"].contains(&keys.first()?.as_ref());
    let is_placed = keys.len() > 1 || value.as_object().is_some();
    // Patch validation rejects nulls at any depth inside an array, so wrap the value in one.
    let wrapped = [(Arc::from(""), Json::Array(vec![value.clone()]))];
    let has_no_null = Patch::check(&wrapped.into_iter().collect(), DEPTH_MAX).is_ok();
    (is_section && is_placed && has_no_null && keys.len() <= LEVELS_MAX).then_some((keys, value))
}

/// Whether the path and value are valid in a shadow.
pub fn is_valid_shadow_field(path: &str, text: &str) -> bool {
    parse_field(path, text).is_some()
}

/// A document under construction.
enum Branch {
    Value(Json, u64),
    Object(BTreeMap<Arc<str>, Self>),
}

impl Branch {
    fn insert(&mut self, keys: &[Arc<str>], value: Self) -> Option<()> {
        let (Self::Object(members), Some((key, below))) = (self, keys.split_first()) else {
            return None;
        };
        if below.is_empty() {
            return members
                .insert(Arc::clone(key), value)
                .is_none()
                .then_some(());
        }
        let member = members.entry(Arc::clone(key));
        let member = member.or_insert_with(|| Self::Object(BTreeMap::new()));
        member.insert(below, value)
    }

    /// Returns the value and appends each scalar's timestamp, in seconds, to `stamps`.
    fn finish(self, stamps: &mut Vec<u64>) -> Json {
        match self {
            Self::Value(value, second) => {
                stamps.resize(stamps.len() + count_scalars(&value), second);
                value
            },
            Self::Object(members) => {
                let members = members.into_iter();
                Json::Object(
                    members
                        .map(|(key, one)| (key, one.finish(stamps)))
                        .collect(),
                )
            },
        }
    }

    fn section(self) -> StoredSection {
        let mut stamps = Vec::new();
        let state = self.finish(&mut stamps).to_text();
        StoredSection { state, stamps }
    }
}

fn count_scalars(value: &Json) -> usize {
    match value {
        Json::Array(items) => items.iter().map(count_scalars).sum(),
        Json::Object(members) => members.iter().map(|(_, one)| count_scalars(one)).sum(),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::Text(_) => 1,
    }
}

/// Builds a document from fields, or returns `None` if they are invalid. A value that equals the
/// one in the current content `now` keeps the later timestamp.
pub fn decode_document(content: &Content, now: &Content) -> Option<StoredDocument> {
    let mut root = Branch::Object(BTreeMap::new());
    for (path, field) in content {
        let (keys, value) = parse_field(path, &field.text)?;
        let same = now.get(path).filter(|same| same.text == field.text);
        let at = field.at.max(same.and_then(|same| same.at));
        root.insert(
            &keys,
            Branch::Value(value, at.unwrap_or_default().seconds()),
        )?;
    }
    let Branch::Object(mut sections) = root else {
        return None;
    };
    Some(StoredDocument {
        desired: sections.remove("desired").map(Branch::section),
        reported: sections.remove("reported").map(Branch::section),
    })
}

/// The size of the document built from `content`, as counted for the size limit.
pub fn shadow_bytes(content: &Content) -> Option<usize> {
    let StoredDocument { desired, reported } = decode_document(content, &Content::new())?;
    Some(
        desired
            .iter()
            .chain(&reported)
            .map(|one| one.state.len())
            .sum(),
    )
}
