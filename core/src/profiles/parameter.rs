//! Validates command parameters and converts user input to the device's representation.

use super::template::{number, scalar_text};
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
    pub(crate) value_type: ValueType,
    /// The allowed values. An empty list allows any.
    pub(crate) values: Vec<Json>,
    /// Alternative names for values.
    pub(crate) aliases: JsonObject,
    pub(crate) min: Option<f64>,
    pub(crate) max: Option<f64>,
    pub(crate) default: Option<Json>,
    /// The parameter is required if the others have these values. Empty means always, and `None`
    /// never.
    pub(crate) required_if: Option<JsonObject>,
}

impl Parameter {
    /// Validates and converts a value.
    pub(crate) fn check(&self, argument: &Json) -> Result<Json, String> {
        self.read(argument).ok_or_else(|| {
            let name = &self.name;
            let argument = truncate_for_display(&argument.to_text());
            format!(
                "`{name}` must be {}, not {argument}",
                self.describe_expected()
            )
        })
    }

    fn read(&self, argument: &Json) -> Option<Json> {
        let text = scalar_text(argument);
        let matches_text = |candidate: &str| {
            text.as_ref()
                .is_some_and(|text| text.trim().eq_ignore_ascii_case(candidate))
        };
        let alias = self
            .aliases
            .iter()
            .find(|(candidate, _)| matches_text(candidate));
        let value = self
            .value_type
            .read(alias.map_or(argument, |(_, value)| value))?;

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
        let mut allowed_values = self.values.iter();
        allowed_values
            .find(|allowed| scalar_text(allowed).is_some_and(|candidate| matches_text(&candidate)))
            .cloned()
    }

    /// Describes the valid values for users.
    pub(super) fn describe_expected(&self) -> String {
        if !self.values.is_empty() {
            let choices = self.values.iter().filter_map(scalar_text);
            return format!("one of {}", choices.collect::<Vec<_>>().join(", "));
        }

        let type_name = match self.value_type {
            ValueType::Text => "a string",
            ValueType::Integer => "a whole number",
            ValueType::Number => "a number",
            ValueType::Boolean => "true or false",
            ValueType::List => "a list",
            ValueType::Object => "an object",
        };
        match (self.min, self.max) {
            (Some(min), Some(max)) => format!("{type_name} from {min} to {max}"),
            (Some(min), None) => format!("{type_name} of at least {min}"),
            (None, Some(max)) => format!("{type_name} up to {max}"),
            (None, None) => type_name.to_owned(),
        }
    }

    /// Returns whether the parameter is required, given the other values.
    pub(super) fn is_required(&self, arguments: &JsonObject) -> bool {
        let is_met = |condition: &JsonObject| {
            condition
                .iter()
                .all(|(name, value)| arguments.get(name) == Some(value))
        };
        self.required_if.as_ref().is_some_and(is_met)
    }
}

impl ValueType {
    /// Also parses strings, because command lines and forms supply nothing else.
    fn read(self, argument: &Json) -> Option<Json> {
        let input = scalar_text(argument);
        let parse_structured = || match &input {
            Some(text) => json::read(text.as_bytes(), &JsonLimits::default()).ok(),
            None => Some(argument.clone()),
        };

        match self {
            Self::Text => {
                let text = input.filter(|text| text.len() <= TEXT_BYTES_MAX)?;
                Some(Json::Text(text.into()))
            },
            Self::Number => number(&input?),
            Self::Integer => {
                let input = input?;
                let integer: i64 = input.trim().trim_end_matches(".0").parse().ok()?;
                number(&integer.to_string())
            },
            Self::Boolean => match input?.trim().to_ascii_lowercase().as_str() {
                "true" | "on" | "yes" | "1" => Some(Json::Bool(true)),
                "false" | "off" | "no" | "0" => Some(Json::Bool(false)),
                _ => None,
            },
            Self::List => parse_structured().filter(|value| matches!(value, Json::Array(_))),
            Self::Object => parse_structured().filter(|value| value.as_object().is_some()),
        }
    }
}
