//! The values of AWS `IoT` SQL and their conversions. `None` stands for `Undefined` throughout.

use std::{borrow::Cow, collections::BTreeMap, rc::Rc};

use super::{budget::Budget, number::Number};
use crate::json::{write_fields, write_list, write_string};

pub(super) type Field<'a> = (Cow<'a, str>, Value<'a>);

/// The heap memory of an empty array or object.
pub(super) const CONTAINER_BYTES: usize = 48;

/// Borrows from the payload or the statement.
#[derive(Clone, Debug)]
pub(super) enum Value<'a> {
    Null,
    Bool(bool),
    Number(Number<'a>),
    Text(Cow<'a, str>),
    Array(Rc<Vec<Self>>),
    /// In the order written. The last field of a name counts.
    Object(Rc<Vec<Field<'a>>>),
    /// A payload that is not JSON, or the argument `*` of `encode`.
    Bytes(&'a [u8]),
}

impl<'a> Value<'a> {
    pub(super) fn detached<'b>(&self) -> Value<'b> {
        match self {
            Self::Null | Self::Bytes(_) => Value::Null,
            Self::Bool(flag) => Value::Bool(*flag),
            Self::Number(number) => Value::Number(Number(number.0.to_string().into())),
            Self::Text(text) => text.to_string().into(),
            Self::Array(items) => Value::array(items.iter().map(Self::detached)),
            Self::Object(fields) => Value::Object(Rc::new(
                fields
                    .iter()
                    .map(|(name, value)| (name.to_string().into(), value.detached()))
                    .collect(),
            )),
        }
    }

    pub(super) fn array(items: impl IntoIterator<Item = Self>) -> Self {
        Self::Array(Rc::new(items.into_iter().collect()))
    }

    pub(super) fn items(&self) -> Option<&[Self]> {
        if let Self::Array(items) = self {
            Some(items)
        } else {
            None
        }
    }

    pub(super) fn fields(&self) -> Option<&[Field<'a>]> {
        if let Self::Object(fields) = self {
            Some(fields)
        } else {
            None
        }
    }

    pub(super) fn get(&self, name: &str, budget: &Budget<'_>) -> Option<&Self> {
        budget.charge(scan_cost(self.fields()?, name))?;
        // Names often differ only in a number at their end.
        self.fields()?
            .iter()
            .rfind(|(key, _)| key.as_bytes().last() == name.as_bytes().last() && key == name)
            .map(|(_, value)| value)
    }

    pub(super) fn to_bool(&self) -> Option<bool> {
        if let Self::Text(text) = self {
            return [("true", true), ("false", false)]
                .into_iter()
                .find_map(|(literal, flag)| text.eq_ignore_ascii_case(literal).then_some(flag));
        }
        if let Self::Bool(flag) = self {
            Some(*flag)
        } else {
            None
        }
    }

    pub(super) fn to_number(&self, budget: &Budget<'_>) -> Option<Number<'a>> {
        if let Self::Text(text) = self {
            budget.charge(Number(text.as_ref().into()).cost())?;
            return Number::parse(text).map(Number::into_decimal);
        }
        if let Self::Number(number) = self {
            Some(number.clone())
        } else {
            None
        }
    }

    /// Also charges one pass over the text.
    pub(super) fn to_text(&self, budget: &Budget<'_>) -> Option<Cow<'a, str>> {
        match self {
            Self::Null => None,
            Self::Text(text) => budget.charge(8 * text.len()).map(|()| text.clone()),
            Self::Bytes(bytes) => {
                budget.charge(8 * bytes.len())?;
                str::from_utf8(bytes).ok().map(Cow::from)
            },
            Self::Bool(_) | Self::Number(_) | Self::Array(_) | Self::Object(_) => {
                self.to_json(budget).map(Cow::from)
            },
        }
    }

    pub(super) fn to_json(&self, budget: &Budget<'_>) -> Option<String> {
        let json_len = self.json_bytes(budget, 0)?;
        budget.allocate(json_len)?;
        budget.charge(8 * json_len)?;
        let mut out = String::with_capacity(json_len);
        self.write(&mut out);
        Some(out)
    }

    /// An upper bound of the size as JSON. Values share their parts, so it can far exceed the memory.
    pub(super) fn json_bytes(&self, budget: &Budget<'_>, depth: usize) -> Option<usize> {
        budget.visit(depth)?;
        let quoted_len = |text: &str| {
            budget.charge(2 * text.len())?;
            let escapes = text
                .bytes()
                .filter(|byte| matches!(byte, ..b' ' | b'"' | b'\\'));
            Some(2 + text.len() + 5 * escapes.count())
        };

        match self {
            Self::Null | Self::Bool(_) => Some(5),
            Self::Number(number) => Some(number.0.len()),
            Self::Text(text) => quoted_len(text),
            Self::Bytes(bytes) => Some(2 + 6 * bytes.len()),
            Self::Array(items) => items.iter().try_fold(2, |sum, item| {
                Some(sum + 1 + item.json_bytes(budget, depth + 1)?)
            }),
            Self::Object(fields) => fields.iter().try_fold(2, |sum, (name, value)| {
                Some(sum + 2 + quoted_len(name)? + value.json_bytes(budget, depth + 1)?)
            }),
        }
    }

    fn write(&self, out: &mut String) {
        match self {
            Self::Null => out.push_str("null"),
            Self::Bool(flag) => out.push_str(if *flag { "true" } else { "false" }),
            Self::Number(number) => out.push_str(number.as_json()),
            Self::Text(text) => write_string(out, text),
            Self::Bytes(bytes) => write_string(out, &String::from_utf8_lossy(bytes)),
            Self::Array(items) => write_list(out, items.iter(), |out, item| item.write(out)),
            Self::Object(fields) => write_fields(
                out,
                fields.iter().map(|(name, value)| (name, value)),
                |out, value| value.write(out),
            ),
        }
    }

    /// Returns `None` if the budget is exceeded.
    pub(super) fn equals(&self, other: &Self, budget: &Budget<'_>, depth: usize) -> Option<bool> {
        budget.visit(depth)?;

        Some(match (self, other) {
            (Self::Null, Self::Null) => true,
            (Self::Bool(left), Self::Bool(right)) => left == right,
            (Self::Text(left), Self::Text(right)) => {
                budget.charge(left.len().min(right.len()))?;
                left == right
            },
            (Self::Number(left), Self::Number(right)) => {
                budget.charge(left.simple_cost() + right.simple_cost())?;
                left.compare(right).is_some_and(std::cmp::Ordering::is_eq)
            },
            (Self::Array(left), Self::Array(right)) if left.len() == right.len() => {
                for (left, right) in left.iter().zip(right.iter()) {
                    if !left.equals(right, budget, depth + 1)? {
                        return Some(false);
                    }
                }
                true
            },
            (Self::Object(left), Self::Object(right)) => {
                objects_equal(left, right, budget, depth + 1)?
            },
            _ => false,
        })
    }

    /// The heap memory that no other value shares, without that of the items.
    pub(super) fn unshared_bytes(&self) -> usize {
        match self {
            Self::Array(items) if Rc::strong_count(items) == 1 => {
                CONTAINER_BYTES + items.capacity() * size_of::<Self>()
            },
            Self::Object(fields) if Rc::strong_count(fields) == 1 => {
                CONTAINER_BYTES + fields.capacity() * size_of::<Field<'_>>()
            },
            Self::Null
            | Self::Bool(_)
            | Self::Number(_)
            | Self::Text(_)
            | Self::Array(_)
            | Self::Object(_)
            | Self::Bytes(_) => self.clone_bytes(),
        }
    }

    /// The heap memory that a clone allocates.
    pub(super) const fn clone_bytes(&self) -> usize {
        if let Self::Text(Cow::Owned(text)) | Self::Number(Number(Cow::Owned(text))) = self {
            text.len()
        } else {
            0
        }
    }
}

/// The memory of a copy of these fields.
pub(super) fn copy_bytes(fields: &[Field<'_>]) -> usize {
    let text_sizes = fields
        .iter()
        .map(|(name, value)| name.len() + value.clone_bytes());
    size_of_val(fields) + text_sizes.sum::<usize>()
}

/// The work of comparing a name with each field.
pub(super) const fn scan_cost(fields: &[Field<'_>], name: &str) -> usize {
    fields.len() * (8 + name.len() / 16)
}

/// The work of one operation on a map of names.
pub(super) const fn lookup_cost(name: &str) -> usize {
    256 + 2 * name.len()
}

/// Indexes only the smaller object, so that a large one is cheap to compare with many small ones.
fn objects_equal<'a>(
    left: &[Field<'a>],
    right: &[Field<'a>],
    budget: &Budget<'_>,
    depth: usize,
) -> Option<bool> {
    if left.len() > right.len() {
        return objects_equal(right, left, budget, depth);
    }

    let mut unmatched = BTreeMap::new();
    for (name, value) in left {
        budget.charge(lookup_cost(name))?;
        unmatched.insert(name, Some(value));
    }

    for (name, value) in right.iter().rev() {
        budget.charge(lookup_cost(name))?;
        let Some(entry) = unmatched.get_mut(name) else {
            return Some(false);
        };
        if let Some(expected) = entry.take()
            && !expected.equals(value, budget, depth)?
        {
            return Some(false);
        }
    }

    Some(unmatched.values().all(Option::is_none))
}

impl From<String> for Value<'_> {
    fn from(text: String) -> Self {
        Self::Text(text.into())
    }
}

impl<'a> From<&'a str> for Value<'a> {
    fn from(text: &'a str) -> Self {
        Self::Text(text.into())
    }
}

impl From<i64> for Value<'_> {
    fn from(number: i64) -> Self {
        Self::Number(Number(number.to_string().into()))
    }
}
