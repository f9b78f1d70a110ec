//! Parameters of a command: their types, and the conditions that values have to meet.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};
use serde_json::{Number, Value};

/// A value with its type.
#[derive(Deserialize, Serialize)]
pub(super) enum TypedValue {
    #[serde(rename = "S")]
    Text(String),
    #[serde(rename = "B")]
    Flag(bool),
    #[serde(rename = "I")]
    Integer(i32),
    #[serde(rename = "L")]
    Long(i64),
    #[serde(rename = "D")]
    Double(f64),
    #[serde(rename = "UL")]
    Unsigned(String),
    #[serde(rename = "BIN")]
    Base64(String),
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "UPPERCASE")]
enum Type {
    String,
    Boolean,
    Integer,
    Long,
    Double,
    UnsignedLong,
    Binary,
}

/// One of `mandatoryParameters`.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Parameter {
    pub(super) name: String,
    r#type: Option<Type>,
    description: Option<String>,
    value: Option<TypedValue>,
    default_value: Option<TypedValue>,
    value_conditions: Option<Vec<Condition>>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Condition {
    comparison_operator: Operator,
    operand: Operand,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum Operator {
    Equals,
    NotEquals,
    LessThan,
    LessThanEquals,
    GreaterThan,
    GreaterThanEquals,
    InSet,
    NotInSet,
    InRange,
    NotInRange,
}

/// AWS encodes numbers as strings.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
enum Operand {
    Number(String),
    Numbers(Vec<String>),
    String(String),
    Strings(Vec<String>),
    NumberRange { min: String, max: String },
}

impl TypedValue {
    fn type_and_value(&self) -> Option<(Type, Value)> {
        Some(match self {
            Self::Text(text) => (Type::String, text.as_str().into()),
            Self::Flag(flag) => (Type::Boolean, (*flag).into()),
            Self::Integer(number) => (Type::Integer, (*number).into()),
            Self::Long(number) => (Type::Long, (*number).into()),
            Self::Double(number) => (Type::Double, (*number).into()),
            Self::Unsigned(digits) => (Type::UnsignedLong, digits.parse::<u64>().ok()?.into()),
            Self::Base64(text) => (Type::Binary, text.as_str().into()),
        })
    }
}

impl Parameter {
    /// Returns the value to use if the execution gives none.
    pub(super) fn fallback(&self) -> Option<&TypedValue> {
        self.value.as_ref().or(self.default_value.as_ref())
    }

    /// Returns the validated value for the payload.
    pub(super) fn resolve(&self, argument: Option<&TypedValue>) -> Result<Value, String> {
        let invalid = |reason: &str| format!("the parameter {} {reason}", self.name);
        let typed_value = argument
            .or_else(|| self.fallback())
            .ok_or_else(|| invalid("is missing"))?;
        let well_typed = typed_value
            .type_and_value()
            .filter(|(actual, _)| self.r#type.is_none_or(|expected| expected == *actual));
        let (_, value) = well_typed.ok_or_else(|| invalid("has the wrong type"))?;

        let mut conditions = self.value_conditions.iter().flatten();
        match conditions.find(|condition| condition.holds(&value) != Some(true)) {
            Some(violated) => Err(invalid(&format!(
                "does not meet {}",
                serde_json::json!(violated)
            ))),
            None => Ok(value),
        }
    }
}

impl Condition {
    /// Returns `None` if the operator, operand and value are incompatible.
    fn holds(&self, value: &Value) -> Option<bool> {
        let compare_to_operand = || {
            let Operand::Number(other) = &self.operand else {
                return None;
            };
            compare(value, other)
        };

        match self.comparison_operator {
            Operator::Equals | Operator::InSet | Operator::InRange => {
                self.operand.matches_value(value)
            },
            Operator::NotEquals | Operator::NotInSet | Operator::NotInRange => {
                self.operand.matches_value(value).map(|is_match| !is_match)
            },
            Operator::LessThan => compare_to_operand().map(Ordering::is_lt),
            Operator::LessThanEquals => compare_to_operand().map(Ordering::is_le),
            Operator::GreaterThan => compare_to_operand().map(Ordering::is_gt),
            Operator::GreaterThanEquals => compare_to_operand().map(Ordering::is_ge),
        }
    }
}

impl Operand {
    fn matches_value(&self, value: &Value) -> Option<bool> {
        Some(match self {
            Self::String(text) => value.as_str()? == text,
            Self::Strings(texts) => texts.contains(&value.as_str()?.to_owned()),
            Self::Number(number) => compare(value, number)?.is_eq(),
            Self::Numbers(numbers) => numbers.iter().try_fold(false, |is_match, candidate| {
                Some(is_match || compare(value, candidate)?.is_eq())
            })?,
            Self::NumberRange { min, max } => {
                compare(value, min)?.is_ge() && compare(value, max)?.is_le()
            },
        })
    }
}

/// Compares integers without loss of precision.
fn compare(value: &Value, other: &str) -> Option<Ordering> {
    match (
        value.as_number().and_then(Number::as_i128),
        other.parse::<i128>(),
    ) {
        (Some(value), Ok(other)) => Some(value.cmp(&other)),
        _ => value.as_f64()?.partial_cmp(&other.parse().ok()?),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_operator_takes_one_value_and_refuses_another() {
        let (five, range) = (
            json!({ "number": "5" }),
            json!({ "numberRange": { "min": "-1", "max": "1.5" } }),
        );
        let largest = json!({ "number": u64::MAX.to_string() });

        for (operator, operand, values) in [
            ("EQUALS", &largest, json!([u64::MAX, u64::MAX - 1])),
            ("NOT_EQUALS", &json!({ "string": "a" }), json!(["b", "a"])),
            ("LESS_THAN", &five, json!([4.9, 5])),
            ("LESS_THAN_EQUALS", &five, json!([5, 6])),
            ("GREATER_THAN", &five, json!([6, 5])),
            ("GREATER_THAN_EQUALS", &five, json!([5, "5"])),
            ("IN_SET", &json!({ "strings": ["a"] }), json!(["a", "b"])),
            ("NOT_IN_SET", &json!({ "numbers": ["1"] }), json!([2, 1])),
            ("IN_RANGE", &range, json!([1.5, 2])),
            ("NOT_IN_RANGE", &range, json!([-2, -1])),
        ] {
            let spec = json!({ "comparisonOperator": operator, "operand": operand });
            let condition = Condition::deserialize(spec).unwrap();
            assert_eq!(condition.holds(&values[0]), Some(true), "{operator}");
            assert_ne!(condition.holds(&values[1]), Some(true), "{operator}");
        }
    }
}
