//! Sort orders of device lists.
//!
//! The index maintains only the order of IDs. For another order, each page selects the first keys among all matching
//! devices. That takes linear time, but reads no records and costs nothing when a device connects.

use std::{cmp::Ordering, fmt, str::FromStr, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{Index, bits::BitSet};
use crate::{
    ids::DeviceId,
    json::truncate_for_display,
    query::{Field, FieldValues, Value, lower},
    time::Timestamp,
};

/// A field to sort by. It is sent between nodes: append new variants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortField {
    /// The device ID, byte by byte.
    #[default]
    Id,
    /// The time at which the state began.
    Since,
    /// The last sign of life.
    LastSeen,
    Site,
    /// The device type.
    Type,
    /// The name of the state.
    State,
}

impl SortField {
    const ALL: [Self; 6] = [
        Self::Id,
        Self::Since,
        Self::LastSeen,
        Self::Site,
        Self::Type,
        Self::State,
    ];

    const fn as_str(self) -> &'static str {
        match self {
            Self::Id => "id",
            Self::Since => "since",
            Self::LastSeen => "last_seen",
            Self::Site => "site",
            Self::Type => "type",
            Self::State => "state",
        }
    }
}

/// A total order of devices, written as `site` or `-site`. The default is by ascending ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sort {
    /// The field to compare.
    pub field: SortField,
    /// Whether the greatest value comes first.
    pub descending: bool,
}

/// The position of a device in a [`Sort`]. It stays valid as a cursor after the device changes or is deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SortKey {
    /// `None` if the device lacks the field, or if the field is the ID.
    pub value: Option<SortValue>,
    /// Breaks ties.
    pub id: DeviceId,
}

/// The value of a [`SortField`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SortValue {
    /// A point in time.
    Time(Timestamp),
    /// Text in lower case.
    Text(Arc<str>),
}

impl Sort {
    /// Compares two keys. In both directions, missing values come last and ties are in ascending order of IDs.
    pub fn compare(self, left: &SortKey, right: &SortKey) -> Ordering {
        let (first, second) = if self.descending {
            (right, left)
        } else {
            (left, right)
        };
        if self.field == SortField::Id {
            return first.id.cmp(&second.id);
        }

        let missing_last = left.value.is_none().cmp(&right.value.is_none());
        missing_last
            .then_with(|| first.value.cmp(&second.value))
            .then_with(|| left.id.cmp(&right.id))
    }

    /// Writes a key as the text of a cursor, together with this order.
    pub fn cursor(self, SortKey { value, id }: &SortKey) -> String {
        match value {
            None => format!("{self} {id}"),
            Some(SortValue::Time(at)) => format!("{self} {id} {}", at.millis()),
            Some(SortValue::Text(text)) => format!("{self} {id} {text}"),
        }
    }

    /// Reverses [`Self::cursor`]. Returns `None` for the cursor of another order.
    pub fn parse_cursor(self, cursor: &str) -> Option<SortKey> {
        let mut parts = cursor.strip_prefix(&format!("{self} "))?.splitn(2, ' ');
        let id = DeviceId::parse(parts.next()?).ok()?;
        let value = match (parts.next(), self.field) {
            (None, _) => None,
            (Some(millis), SortField::Since | SortField::LastSeen) => {
                let at = Timestamp::from_millis(millis.parse().ok()?);
                Some(SortValue::Time(at))
            },
            (Some(text), _) => Some(SortValue::Text(text.into())),
        };
        Some(SortKey { value, id })
    }
}

impl fmt::Display for Sort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.descending { "-" } else { "" };
        write!(f, "{sign}{}", self.field.as_str())
    }
}

impl FromStr for Sort {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.strip_prefix('-').unwrap_or(text);
        let mut fields = SortField::ALL.into_iter();
        let field = fields.find(|field| field.as_str() == name).ok_or_else(|| {
            format!(
                "cannot sort by `{}`: use one of {}, with a leading `-` for descending order",
                truncate_for_display(text),
                SortField::ALL.map(SortField::as_str).join(", ")
            )
        })?;

        Ok(Self {
            field,
            descending: name != text,
        })
    }
}

impl Index {
    pub(super) fn sort_keys(&self, devices: &BitSet, field: SortField) -> Vec<SortKey> {
        let mut texts = match field {
            SortField::Id | SortField::Since | SortField::LastSeen => Vec::new(),
            SortField::Site => self.text_sort_values(&Field::Site),
            SortField::Type => self.text_sort_values(&Field::Type),
            SortField::State => self.text_sort_values(&Field::State),
        };

        let sort_key_of = |number: u32| {
            let entry = self.devices.get(number as usize)?.as_ref()?;
            let value = match field {
                SortField::Id => None,
                SortField::Since => Some(SortValue::Time(entry.since)),
                SortField::LastSeen => entry
                    .last_seen
                    .map(|millis| SortValue::Time(Timestamp::from_millis(millis.get()))),
                SortField::Site | SortField::Type | SortField::State => {
                    texts.get_mut(number as usize)?.take()
                },
            };
            let id = entry.id.clone();
            Some(SortKey { value, id })
        };

        devices.iter().filter_map(sort_key_of).collect()
    }

    /// The values of a text field, by device number. No site or type is too long for the index.
    fn text_sort_values(&self, field: &Field) -> Vec<Option<SortValue>> {
        let mut texts = vec![None; self.devices.len()];
        let mut set_text = |number: u32, text: &SortValue| {
            if let Some(slot) = texts.get_mut(number as usize) {
                *slot = Some(text.clone());
            }
        };

        for (value, postings) in self.values.with_prefix(field, "") {
            if let Some(text) = value.and_then(lowercase) {
                postings.for_each(|number| set_text(number, &text));
            }
        }
        for (status, devices) in &self.by_status {
            status.any(field, &mut |value| {
                if let Some(text) = lowercase(value) {
                    devices.iter().for_each(|number| set_text(number, &text));
                }
                false
            });
        }
        texts
    }
}

fn lowercase(value: Value<'_>) -> Option<SortValue> {
    let Value::Text(text) = value else {
        return None;
    };
    Some(SortValue::Text(lower(text).collect::<String>().into()))
}
