//! Validates command parameters and converts user input to the device's representation.

use super::template::{number, scalar};
use crate::json::{self, Json, JsonLimits, JsonObject, truncate_for_display};

const TEXT_BYTES_MAX: usize = 8 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueType {
    Text,
    Integer,
    Number,
    Boolean,
    List,
    Object,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Parameter {
    pub(crate) name: String,
    pub(crate) of_type: ValueType,
    /// The allowed values. An empty list allows any.
    pub(crate) values: Vec<Json>,
    /// Alternative names for values.
    pub(crate) aliases: JsonObject,
    pub(crate) min: Option<f64>,
    pub(crate) max: Option<f64>,
    pub(crate) default: Option<Json>,
    /// The parameter is required if the others have these values. Empty means always, and `None`
    /// never.
    pub(crate) needed_if: Option<JsonObject>,
}

impl Parameter {
    /// Validates and converts a value.
    pub(crate) fn check(&self, given: &Json) -> Result<Json, String> {
        self.read(given).ok_or_else(|| {
            let (name, given) = (&self.name, truncate_for_display(&given.to_text()));
            format!("`{name}` must be {}, not {given}", self.expected())
        })
    }

    fn read(&self, given: &Json) -> Option<Json> {
        let said = scalar(given);
        let is_said = |word: &str| {
            said.as_ref()
                .is_some_and(|said| said.trim().eq_ignore_ascii_case(word))
        };
        let alias = self.aliases.iter().find(|(word, _)| is_said(word));
        let value = self.of_type.read(alias.map_or(given, |(_, value)| value))?;
        if let Json::Number(number) = &value {
            let number = number.as_f64();
            if self.min.is_some_and(|min| number < min) || self.max.is_some_and(|max| number > max)
            {
                return None;
            }
        }
        if self.values.is_empty() || self.values.contains(&value) {
            return Some(value);
        }
        let mut words = self.values.iter();
        words
            .find(|known| scalar(known).is_some_and(|word| is_said(&word)))
            .cloned()
    }

    /// Describes the valid values for users.
    pub(super) fn expected(&self) -> String {
        if !self.values.is_empty() {
            let words = self.values.iter().filter_map(scalar);
            return format!("one of {}", words.collect::<Vec<_>>().join(", "));
        }
        let what = match self.of_type {
            ValueType::Text => "a string",
            ValueType::Integer => "a whole number",
            ValueType::Number => "a number",
            ValueType::Boolean => "true or false",
            ValueType::List => "a list",
            ValueType::Object => "an object",
        };
        match (self.min, self.max) {
            (Some(min), Some(max)) => format!("{what} from {min} to {max}"),
            (Some(min), None) => format!("{what} of at least {min}"),
            (None, Some(max)) => format!("{what} up to {max}"),
            (None, None) => what.to_owned(),
        }
    }

    /// Returns whether the parameter is required, given the other values.
    pub(super) fn is_required(&self, others: &JsonObject) -> bool {
        let holds = |when: &JsonObject| {
            when.iter()
                .all(|(name, value)| others.get(name) == Some(value))
        };
        self.needed_if.as_ref().is_some_and(holds)
    }
}

impl ValueType {
    /// Also parses strings, because command lines and forms supply nothing else.
    fn read(self, given: &Json) -> Option<Json> {
        let said = scalar(given);
        let structured = || match &said {
            Some(text) => json::read(text.as_bytes(), &JsonLimits::default()).ok(),
            None => Some(given.clone()),
        };
        match self {
            Self::Text => {
                let text = said.filter(|text| text.len() <= TEXT_BYTES_MAX)?;
                Some(Json::Text(text.into()))
            },
            Self::Number => number(&said?),
            Self::Integer => {
                let said = said?;
                let whole: i64 = said.trim().trim_end_matches(".0").parse().ok()?;
                number(&whole.to_string())
            },
            Self::Boolean => match said?.trim().to_ascii_lowercase().as_str() {
                "true" | "on" | "yes" | "1" => Some(Json::Bool(true)),
                "false" | "off" | "no" | "0" => Some(Json::Bool(false)),
                _ => None,
            },
            Self::List => structured().filter(|value| matches!(value, Json::Array(_))),
            Self::Object => structured().filter(|value| value.as_object().is_some()),
        }
    }
}
