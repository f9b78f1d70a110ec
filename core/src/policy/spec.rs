//! A policy: what MQTT clients may do, in the language of [`crate::policy`].

use super::{
    compiled::Policy,
    document::{Place, PolicyError, Subject},
};
use crate::{
    ids::Name,
    json::{self, Json, Members, escape_token},
    resource::Fault,
};

/// The policy of apps without one of their own. All others may be given to devices.
const OF_APPS: &str = "app";

pub(crate) fn check(name: &Name, spec: &Members) -> Result<(), Fault> {
    let subject = if name.as_str() == OF_APPS {
        Subject::App
    } else {
        Subject::Device
    };
    check_for(subject, spec)
}

/// Refuses a policy that cannot mean what it says for such clients.
pub(crate) fn check_for(subject: Subject, spec: &Members) -> Result<(), Fault> {
    let mut text = String::new();
    json::write_value(&mut text, &Json::Object(spec.clone()));
    match Policy::parse_for(&text, subject) {
        Ok(_) => Ok(()),
        Err(error) => Err(Fault::new(pointer(spec, &error), error.to_string())),
    }
}

/// The place of a mistake in the document.
fn pointer(spec: &Members, error: &PolicyError) -> String {
    let (place, element) = match error {
        PolicyError::TooLong | PolicyError::TooManyPatterns | PolicyError::Json(_) => {
            return "/spec".to_owned();
        },
        PolicyError::Missing { place, .. } => (place, None),
        PolicyError::UnknownElement { place, element, .. } => (place, Some(element.as_str())),
        PolicyError::Unsupported { place, element } | PolicyError::Value { place, element, .. } => {
            (place, Some(*element))
        },
    };
    let parent = match (place, spec.get("Statement")) {
        (Place::Document, _) => "/spec".to_owned(),
        (Place::Statement(number), Some(Json::Array(_))) => {
            format!("/spec/Statement/{}", number - 1)
        },
        (Place::Statement(_), _) => "/spec/Statement".to_owned(),
    };
    // The whole document or statement may be what is wrong.
    match element.filter(|element| !element.contains(' ')) {
        Some(element) => {
            let element = escape_token(element);
            format!("{parent}/{element}")
        },
        None => parent,
    }
}
