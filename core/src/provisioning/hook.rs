//! Responses of AWS-style pre-provisioning hooks.

use std::collections::BTreeMap;

use thiserror::Error;

use super::template::{PARAMETER_BYTES_MAX, PARAMETERS_MAX};
use crate::json::{self, Json, JsonLimits, JsonObject};

pub const HOOK_RESPONSE_BYTES_MAX: usize = 64 << 10;
/// The index of the name among the colon-separated fields of
/// `arn:aws:lambda:REGION:ACCOUNT:function:NAME`.
const NAME_IN_ARN: usize = 6;

/// The hook did not allow provisioning.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum HookResponseError {
    #[error("the device is not allowed")]
    Denied,
    #[error("{0}")]
    Malformed(String),
}

/// Extracts a hook's name, which may be given as a function ARN.
pub fn hook_name(hook: &str) -> &str {
    if hook.starts_with("arn:") {
        hook.split(':').nth(NAME_IN_ARN).unwrap_or_default()
    } else {
        hook
    }
}

/// Applies a hook's overrides to the device's parameters. Anything but an explicit `true` denies
/// provisioning.
pub fn apply_hook_response(
    response: &[u8],
    mut parameters: BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, HookResponseError> {
    let response = parse_response(response)?;
    match response.get("allowProvisioning") {
        Some(Json::Bool(true)) => {},
        Some(Json::Bool(false)) => return Err(HookResponseError::Denied),
        Some(_) | None => return Err(malformed("`allowProvisioning` is neither true nor false")),
    }

    let overrides = match response.get("parameterOverrides") {
        None | Some(Json::Null) => return Ok(parameters),
        Some(overrides) => overrides.as_object(),
    };
    let overrides = overrides.ok_or_else(|| malformed("`parameterOverrides` is not an object"))?;

    for (name, value) in overrides.iter() {
        let value = value.as_str();
        let value = value.filter(|value| value.len() <= PARAMETER_BYTES_MAX);
        let value = value.ok_or_else(|| {
            let name = json::truncate_for_display(name);
            malformed(format!(
                "`{name}` in `parameterOverrides` is not a string of at most {PARAMETER_BYTES_MAX} bytes"
            ))
        })?;
        parameters.insert(name.as_ref().to_owned(), value.to_owned());
    }

    if parameters.len() > PARAMETERS_MAX {
        return Err(malformed(format!(
            "with `parameterOverrides` there are more than {PARAMETERS_MAX} parameters"
        )));
    }
    Ok(parameters)
}

fn parse_response(response: &[u8]) -> Result<JsonObject, HookResponseError> {
    let limits = JsonLimits {
        bytes: HOOK_RESPONSE_BYTES_MAX,
        ..JsonLimits::default()
    };
    let parsed = json::read(response, &limits);
    let parsed = parsed.map_err(|error| malformed(format!("its response is not JSON: {error}")))?;
    let fields = parsed.as_object().cloned();
    fields.ok_or_else(|| malformed("its response is not an object"))
}

fn malformed(reason: impl Into<String>) -> HookResponseError {
    HookResponseError::Malformed(reason.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parameters() -> BTreeMap<String, String> {
        BTreeMap::from([("Serial".to_owned(), "1".to_owned())])
    }

    fn apply_response(response: &str) -> Result<BTreeMap<String, String>, HookResponseError> {
        apply_hook_response(response.as_bytes(), parameters())
    }

    #[test]
    fn only_an_explicit_true_allows_provisioning() {
        assert_eq!(
            apply_response(r#"{"allowProvisioning":true}"#),
            Ok(parameters())
        );
        let no = apply_response(r#"{"allowProvisioning":false,"parameterOverrides":{}}"#);
        assert_eq!(no, Err(HookResponseError::Denied));
        for odd in [
            "",
            "true",
            "{}",
            r#"{"allowProvisioning":"true"}"#,
            r#"{"allowProvisioning":1}"#,
            r#"{"allowprovisioning":true}"#,
            r#"{"allowProvisioning":true,"parameterOverrides":[]}"#,
            r#"{"allowProvisioning":true,"parameterOverrides":{"Serial":1}}"#,
        ] {
            assert!(
                matches!(apply_response(odd), Err(HookResponseError::Malformed(_))),
                "{odd}"
            );
        }
    }

    #[test]
    fn hook_overrides_replace_device_parameters() {
        let overrides = r#"{"Serial":"2","Site":"hq"}"#;
        let response = format!(r#"{{"allowProvisioning":true,"parameterOverrides":{overrides}}}"#);
        let parameters = apply_response(&response).unwrap();
        let parameters: Vec<_> = parameters.values().map(String::as_str).collect();
        assert_eq!(parameters, ["2", "hq"]);
        let long = "x".repeat(PARAMETER_BYTES_MAX + 1);
        let long = response.replace("hq", &long);
        assert!(matches!(
            apply_response(&long),
            Err(HookResponseError::Malformed(_))
        ));
    }

    #[test]
    fn a_hook_is_named_by_itself_or_as_a_function() {
        for (hook, name) in [
            ("inventory", "inventory"),
            (
                "arn:aws:lambda:eu-central-1:000000000000:function:inventory",
                "inventory",
            ),
            (
                "arn:aws:lambda:eu-central-1:000000000000:function:inventory:live",
                "inventory",
            ),
            ("arn:aws:lambda", ""),
        ] {
            assert_eq!(hook_name(hook), name);
        }
    }
}
