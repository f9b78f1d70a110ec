//! What somebody else says of a device before it gets its identity: AWS's hook before provisioning.

use std::collections::BTreeMap;

use thiserror::Error;

use super::template::{PARAMETER_BYTES_MAX, PARAMETERS_MAX};
use crate::json::{self, Json, JsonLimits, Members};

/// Longest answer of a hook.
pub const HOOK_ANSWER_BYTES_MAX: usize = 64 << 10;
/// Which of its members, between colons, is the name in the ARN of a function: `arn:aws:lambda:REGION:ACCOUNT:function:NAME`.
const NAME_IN_ARN: usize = 6;

/// Why a hook lets a device have nothing.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum NotAllowed {
    /// It does not want it.
    #[error("the device is not allowed")]
    Denied,
    /// It says something that means nothing.
    #[error("{0}")]
    Odd(String),
}

/// The name of a hook, which may stand there as the ARN of a function.
pub fn hook_name(hook: &str) -> &str {
    if hook.starts_with("arn:") {
        hook.split(':').nth(NAME_IN_ARN).unwrap_or_default()
    } else {
        hook
    }
}

/// What a device said of itself, with what the answer of a hook puts in its place. Anything but a clear yes is a no.
pub fn allowed(
    answer: &[u8],
    mut parameters: BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, NotAllowed> {
    let answer = members(answer)?;
    match answer.get("allowProvisioning") {
        Some(Json::Bool(true)) => {},
        Some(Json::Bool(false)) => return Err(NotAllowed::Denied),
        Some(_) | None => return Err(odd("`allowProvisioning` is neither true nor false")),
    }
    let overrides = match answer.get("parameterOverrides") {
        None | Some(Json::Null) => return Ok(parameters),
        Some(overrides) => overrides.members(),
    };
    let overrides = overrides.ok_or_else(|| odd("`parameterOverrides` is not an object"))?;
    for (name, value) in overrides.iter() {
        let value = value.text();
        let value = value.filter(|value| value.len() <= PARAMETER_BYTES_MAX);
        let value = value.ok_or_else(|| {
            let name = json::shown(name);
            odd(format!(
                "`{name}` in `parameterOverrides` is not a string of at most {PARAMETER_BYTES_MAX} bytes"
            ))
        })?;
        parameters.insert(name.as_ref().to_owned(), value.to_owned());
    }
    if parameters.len() > PARAMETERS_MAX {
        return Err(odd(format!(
            "with `parameterOverrides` there are more than {PARAMETERS_MAX} parameters"
        )));
    }
    Ok(parameters)
}

fn members(answer: &[u8]) -> Result<Members, NotAllowed> {
    let limits = JsonLimits {
        bytes: HOOK_ANSWER_BYTES_MAX,
        ..JsonLimits::default()
    };
    let read = json::read(answer, &limits);
    let read = read.map_err(|error| odd(format!("its response is not JSON: {error}")))?;
    let members = read.members().cloned();
    members.ok_or_else(|| odd("its response is not an object"))
}

fn odd(why: impl Into<String>) -> NotAllowed {
    NotAllowed::Odd(why.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parameters() -> BTreeMap<String, String> {
        BTreeMap::from([("Serial".to_owned(), "1".to_owned())])
    }

    fn judged(answer: &str) -> Result<BTreeMap<String, String>, NotAllowed> {
        allowed(answer.as_bytes(), parameters())
    }

    #[test]
    fn only_a_clear_yes_is_one() {
        assert_eq!(judged(r#"{"allowProvisioning":true}"#), Ok(parameters()));
        let no = judged(r#"{"allowProvisioning":false,"parameterOverrides":{}}"#);
        assert_eq!(no, Err(NotAllowed::Denied));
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
            assert!(matches!(judged(odd), Err(NotAllowed::Odd(_))), "{odd}");
        }
    }

    #[test]
    fn what_a_hook_says_of_a_device_takes_the_place_of_what_the_device_said() {
        let overrides = r#"{"Serial":"2","Site":"hq"}"#;
        let answer = format!(r#"{{"allowProvisioning":true,"parameterOverrides":{overrides}}}"#);
        let said = judged(&answer).unwrap();
        let said: Vec<_> = said.values().map(String::as_str).collect();
        assert_eq!(said, ["2", "hq"]);
        let long = "x".repeat(PARAMETER_BYTES_MAX + 1);
        let long = answer.replace("hq", &long);
        assert!(matches!(judged(&long), Err(NotAllowed::Odd(_))));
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
