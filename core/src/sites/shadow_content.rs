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
    let document = shadow.document()?;
    let mut content = Content::new();
    for (path, section) in [
        ("/desired", &document.desired),
        ("/reported", &document.reported),
    ] {
        let Some(section) = section else { continue };
        let mut fields = Vec::new();
        let mut bytes = 0;
        if flatten(path, section.tree(), &mut fields, &mut bytes) {
            content.extend(fields);
        } else {
            let tree = Node::Object(section.tree().clone());
            content.insert(path.to_owned(), field(&tree));
        }
    }
    Some(content)
}

/// Collects the leaf fields of `object`. Returns `false` if they exceed the limits.
fn flatten(
    path: &str,
    object: &Object,
    fields: &mut Vec<(String, Field)>,
    pointer_bytes: &mut usize,
) -> bool {
    object.iter().all(|(key, node)| {
        let path = format!("{path}/{}", escape_token(key));
        match node {
            Node::Object(child) if !child.is_empty() => {
                flatten(&path, child, fields, pointer_bytes)
            },
            Node::Object(_) | Node::Array(_) | Node::Leaf(..) => {
                *pointer_bytes += path.len();
                fields.push((path, field(node)));
                fields.len() <= FIELDS_MAX && *pointer_bytes <= POINTER_BYTES_MAX
            },
        }
    })
}

fn field(node: &Node) -> Field {
    let mut text = String::new();
    let mut timestamps = Vec::new();
    node.write_state(&mut text);
    node.collect_timestamps(&mut timestamps);
    let latest = timestamps.into_iter().max();
    let at = latest.map(|seconds| Timestamp::from_millis(seconds.saturating_mul(1000)));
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
    let has_valid_shape = keys.len() > 1 || value.as_object().is_some();
    // Patch validation rejects nulls at any depth inside an array, so wrap the value in one.
    let wrapped = [(Arc::from(""), Json::Array(vec![value.clone()]))];
    let has_no_null = Patch::check(&wrapped.into_iter().collect(), DEPTH_MAX).is_ok();
    (is_section && has_valid_shape && has_no_null && keys.len() <= LEVELS_MAX)
        .then_some((keys, value))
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
        let (Self::Object(children), Some((key, rest))) = (self, keys.split_first()) else {
            return None;
        };
        if rest.is_empty() {
            return children
                .insert(Arc::clone(key), value)
                .is_none()
                .then_some(());
        }

        let child = children.entry(Arc::clone(key));
        let child = child.or_insert_with(|| Self::Object(BTreeMap::new()));
        child.insert(rest, value)
    }

    /// Returns the value and appends each scalar's timestamp, in seconds, to `timestamps`.
    fn finish(self, timestamps: &mut Vec<u64>) -> Json {
        match self {
            Self::Value(value, timestamp) => {
                timestamps.resize(timestamps.len() + count_scalars(&value), timestamp);
                value
            },
            Self::Object(children) => {
                let children = children.into_iter();
                Json::Object(
                    children
                        .map(|(key, child)| (key, child.finish(timestamps)))
                        .collect(),
                )
            },
        }
    }

    fn section(self) -> StoredSection {
        let mut timestamps = Vec::new();
        let state = self.finish(&mut timestamps).to_text();
        StoredSection { state, timestamps }
    }
}

fn count_scalars(value: &Json) -> usize {
    match value {
        Json::Array(items) => items.iter().map(count_scalars).sum(),
        Json::Object(fields) => fields.iter().map(|(_, child)| count_scalars(child)).sum(),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::Text(_) => 1,
    }
}

/// Builds a document from fields, or returns `None` if they are invalid. A value that equals the
/// one in the current content `current` keeps the later timestamp.
pub fn decode_document(content: &Content, current: &Content) -> Option<StoredDocument> {
    let mut root = Branch::Object(BTreeMap::new());
    for (path, field) in content {
        let (keys, value) = parse_field(path, &field.text)?;
        let unchanged = current
            .get(path)
            .filter(|unchanged| unchanged.text == field.text);
        let at = field.at.max(unchanged.and_then(|unchanged| unchanged.at));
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
            .map(|section| section.state.len())
            .sum(),
    )
}
