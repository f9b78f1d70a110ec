//! Policy resources: MQTT permissions in the language of [`crate::policy`].

use super::{
    compiled::Policy,
    document::{PolicyError, PolicyLocation, Subject},
};
use crate::{
    ids::Name,
    json::{self, Json, JsonObject, escape_token},
    resource::InvalidField,
};

/// The default policy of apps. All other policies can be attached to devices.
pub const DEFAULT_APP_POLICY: &str = "app";

pub(crate) fn check(name: &Name, spec: &JsonObject) -> Result<(), InvalidField> {
    let subject = if name.as_str() == DEFAULT_APP_POLICY {
        Subject::App
    } else {
        Subject::Device
    };
    check_for(subject, spec)
}

/// Validates a policy for one kind of client.
pub(crate) fn check_for(subject: Subject, spec: &JsonObject) -> Result<(), InvalidField> {
    let mut text = String::new();
    json::write_value(&mut text, &Json::Object(spec.clone()));
    match Policy::parse_for(&text, subject) {
        Ok(_) => Ok(()),
        Err(error) => Err(InvalidField::new(pointer(spec, &error), error.to_string())),
    }
}

/// Returns the JSON pointer for a policy error.
fn pointer(spec: &JsonObject, error: &PolicyError) -> String {
    let (location, element) = match error {
        PolicyError::TooLong | PolicyError::TooManyPatterns | PolicyError::Json(_) => {
            return "/spec".to_owned();
        },
        PolicyError::Missing { location, .. } => (location, None),
        PolicyError::UnknownElement {
            location, element, ..
        } => (location, Some(element.as_str())),
        PolicyError::Unsupported { location, element }
        | PolicyError::Value {
            location, element, ..
        } => (location, Some(*element)),
    };

    let parent = match (location, spec.get("Statement")) {
        (PolicyLocation::Document, _) => "/spec".to_owned(),
        (PolicyLocation::Statement(number), Some(Json::Array(_))) => {
            format!("/spec/Statement/{}", number - 1)
        },
        (PolicyLocation::Statement(_), _) => "/spec/Statement".to_owned(),
    };

    // The error may refer to the whole document or statement.
    match element.filter(|element| !element.contains(' ')) {
        Some(element) => {
            let element = escape_token(element);
            format!("{parent}/{element}")
        },
        None => parent,
    }
}
