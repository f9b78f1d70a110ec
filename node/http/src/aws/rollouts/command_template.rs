//! `payloadTemplate`: JSON with placeholders in its strings.
//!
//! A string that consists of a single placeholder is replaced by the typed value.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use umbel_core::{
    catalog::Resource,
    ids::Name,
    json::{self, JsonLimits},
    payload,
    rollouts::execution::Command,
    topic::aws::Format,
};

use super::command_parameters::{Parameter, TypedValue};
use crate::aws::{catalog::value, error::AwsError};

const PLACEHOLDER_PREFIX: &str = "${aws:iot:commandexecution::";

/// The fields of a command that generate its payload for each execution.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Template {
    #[serde(rename = "payloadTemplate")]
    text: Option<String>,
    preprocessor: Option<Preprocessor>,
    #[serde(rename = "mandatoryParameters", skip_serializing_if = "Vec::is_empty")]
    parameters: Vec<Parameter>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
enum Preprocessor {
    AwsJsonSubstitution { output_format: Output },
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "UPPERCASE")]
enum Output {
    Json,
    Cbor,
}

impl Template {
    pub(super) fn from_resource(command: &Resource) -> Result<Self, AwsError> {
        let parsed = value(command)
            .get("annotations")
            .map(Self::deserialize)
            .transpose();
        parsed
            .map(Option::unwrap_or_default)
            .map_err(|error| AwsError::invalid(format!("annotations of the command: {error}")))
    }

    pub(super) const fn is_present(&self) -> bool {
        self.text.is_some()
    }

    pub(super) fn has_parameter(&self, parameter: &str) -> bool {
        self.parameters
            .iter()
            .any(|declared| declared.name == parameter)
    }

    /// Detects errors that would fail every execution.
    pub(super) fn check(&self) -> Result<(), AwsError> {
        if !self.is_present() && !self.parameters.is_empty() {
            return Err(AwsError::invalid(
                "mandatoryParameters need a payloadTemplate",
            ));
        }
        let rendered = self.render(0, |parameter| {
            parameter
                .fallback()
                .map_or(Ok(Value::Null), |_| parameter.resolve(None))
        });
        rendered.map(drop).map_err(AwsError::invalid)
    }

    /// Renders the command for these parameters and this timeout. Returns `None` for a fixed
    /// payload.
    pub(super) fn render_command(
        &self,
        name: &Name,
        arguments: &BTreeMap<String, TypedValue>,
        timeout_seconds: u64,
    ) -> Result<Option<Command>, AwsError> {
        if let Some(unknown) = arguments.keys().find(|name| !self.has_parameter(name)) {
            return Err(AwsError::invalid(format!(
                "the command has no parameter {unknown}"
            )));
        }

        let (format, content_type) = match self.preprocessor {
            Some(Preprocessor::AwsJsonSubstitution {
                output_format: Output::Cbor,
            }) => (Format::Cbor, "application/cbor"),
            Some(_) | None => (Format::Json, "application/json"),
        };

        let rendered = self.render(timeout_seconds, |parameter| {
            parameter.resolve(arguments.get(&parameter.name))
        });
        Ok(rendered
            .map_err(AwsError::invalid)?
            .map(|rendered| Command {
                name: name.clone(),
                payload: payload::write(format, &rendered),
                content_type: content_type.into(),
                is_serial: false,
            }))
    }

    fn render(
        &self,
        timeout_seconds: u64,
        resolve: impl Fn(&Parameter) -> Result<Value, String>,
    ) -> Result<Option<Value>, String> {
        let Some(text) = &self.text else {
            return Ok(None);
        };
        let limits = JsonLimits {
            bytes: Command::BYTES_MAX,
            ..JsonLimits::default()
        };
        let mut document = json::parse(text.as_bytes(), &limits)
            .map_err(|error| format!("payloadTemplate: {error}"))?;

        let mut values =
            BTreeMap::from([("executionTimeoutSec".to_owned(), timeout_seconds.into())]);
        for parameter in &self.parameters {
            values.insert(format!("parameter:{}", parameter.name), resolve(parameter)?);
        }
        Substitutor {
            values,
            remaining_bytes: Command::BYTES_MAX,
        }
        .fill(&mut document)?;
        Ok(Some(document))
    }
}

struct Substitutor {
    values: BTreeMap<String, Value>,
    /// Remaining bytes for substitutions. A template may repeat a long value many times.
    remaining_bytes: usize,
}

impl Substitutor {
    fn fill(&mut self, value: &mut Value) -> Result<(), String> {
        match value {
            Value::String(text) => *value = self.fill_text(text)?,
            Value::Array(items) => items.iter_mut().try_for_each(|item| self.fill(item))?,
            Value::Object(fields) => fields.values_mut().try_for_each(|field| self.fill(field))?,
            Value::Null | Value::Bool(_) | Value::Number(_) => {},
        }
        Ok(())
    }

    fn fill_text(&mut self, text: &str) -> Result<Value, String> {
        let mut parts = text.split(PLACEHOLDER_PREFIX);
        let mut output = parts.next().unwrap_or_default().to_owned();
        for fragment in parts {
            let (name, rest) = fragment
                .split_once('}')
                .ok_or("a placeholder is not closed")?;
            let value = self.values.get(name);
            let value = value.ok_or_else(|| format!("{name} is not among mandatoryParameters"))?;

            let replacement = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            self.remaining_bytes = self
                .remaining_bytes
                .checked_sub(replacement.len())
                .ok_or("the payload would be too long")?;
            if text.len() == PLACEHOLDER_PREFIX.len() + name.len() + 1 {
                return Ok(value.clone());
            }
            output.extend([&replacement, rest]);
        }
        Ok(output.into())
    }
}
