//! The values of AWS `IoT` SQL and their conversions. `None` stands for `Undefined` throughout.

use std::{borrow::Cow, collections::BTreeMap, rc::Rc};

use super::number::Number;
use crate::json::{write_fields, write_list, write_string};

pub(super) type Field<'a> = (Cow<'a, str>, Value<'a>);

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

    pub(super) fn get(&self, name: &str) -> Option<&Self> {
        // Names often differ only in a number at their end.
        self.fields()?
            .iter()
            .rfind(|(known, _)| known.as_bytes().last() == name.as_bytes().last() && known == name)
            .map(|(_, value)| value)
    }

    pub(super) fn to_bool(&self) -> Option<bool> {
        if let Self::Text(text) = self {
            return [("true", true), ("false", false)]
                .into_iter()
                .find_map(|(word, flag)| text.eq_ignore_ascii_case(word).then_some(flag));
        }
        if let Self::Bool(flag) = self {
            Some(*flag)
        } else {
            None
        }
    }

    pub(super) fn to_number(&self) -> Option<Number<'a>> {
        if let Self::Text(text) = self {
            return Number::parse(text).map(Number::into_decimal);
        }
        if let Self::Number(number) = self {
            Some(number.clone())
        } else {
            None
        }
    }

    pub(super) fn to_text(&self) -> Option<Cow<'a, str>> {
        match self {
            Self::Null => None,
            Self::Text(text) => Some(text.clone()),
            Self::Bytes(bytes) => str::from_utf8(bytes).ok().map(Cow::from),
            Self::Bool(_) | Self::Number(_) | Self::Array(_) | Self::Object(_) => {
                Some(self.to_json().into())
            },
        }
    }

    pub(super) fn to_json(&self) -> String {
        let mut out = String::with_capacity(128);
        self.write(&mut out);
        out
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

    pub(super) fn equals(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Null, Self::Null) => true,
            (Self::Bool(left), Self::Bool(right)) => left == right,
            (Self::Text(left), Self::Text(right)) => left == right,
            (Self::Number(left), Self::Number(right)) => {
                left.compare(right).is_some_and(std::cmp::Ordering::is_eq)
            },
            (Self::Array(left), Self::Array(right)) => {
                left.len() == right.len()
                    && left
                        .iter()
                        .zip(right.iter())
                        .all(|(left, right)| left.equals(right))
            },
            (Self::Object(left), Self::Object(right)) => {
                let [left, right] =
                    [left, right].map(|fields| fields.iter().cloned().collect::<BTreeMap<_, _>>());
                left.len() == right.len()
                    && left
                        .iter()
                        .zip(&right)
                        .all(|(left, right)| left.0 == right.0 && left.1.equals(right.1))
            },
            _ => false,
        }
    }

    /// The approximate size in bytes, which measures the cost of processing the value.
    pub(super) fn weight(&self) -> usize {
        8 + match self {
            Self::Null | Self::Bool(_) => 0,
            Self::Number(Number(text)) | Self::Text(text) => text.len(),
            Self::Bytes(bytes) => bytes.len(),
            Self::Array(items) => items.iter().map(Self::weight).sum(),
            Self::Object(fields) => fields
                .iter()
                .map(|(name, value)| name.len() + value.weight())
                .sum(),
        }
    }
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
