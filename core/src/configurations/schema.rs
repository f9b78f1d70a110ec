//! JSON Schema for configurations and shadows.
//!
//! Validation runs in device actors and on the meta leader, so it has a work limit. It also validates
//! partial updates. Unsupported keywords are rejected, so that users do not rely on them.

mod applicators;
mod assertions;
mod syntax;
#[cfg(test)]
mod tests;
mod validator;

pub(crate) use self::{
    syntax::{check, needs_0_4},
    validator::Validator,
};
use crate::json::{Json, escape_token, unescape_token};

/// In instructions of the matcher.
const PATTERN_SIZE_MAX: usize = 10_000;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SchemaError {
    /// A JSON pointer.
    pub(crate) pointer: String,
    pub(crate) detail: String,
}

type CheckResult<T = ()> = Result<T, SchemaError>;

impl SchemaError {
    fn new(detail: impl Into<String>) -> Self {
        Self {
            pointer: String::new(),
            detail: detail.into(),
        }
    }

    fn prefixed_with(mut self, pointer: &str) -> Self {
        self.pointer.insert_str(0, pointer);
        self
    }

    fn in_field(self, name: &str) -> Self {
        self.prefixed_with(&format!("/{}", escape_token(name)))
    }
}

fn fail<T>(detail: impl Into<String>) -> CheckResult<T> {
    Err(SchemaError::new(detail))
}

/// Finds the target of a `$ref` that is a JSON pointer in a URI fragment.
fn resolve_reference<'a>(root: &'a Json, reference: &str) -> Option<&'a Json> {
    let mut parts = reference.strip_prefix('#')?.split('%');
    let mut pointer = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        pointer.push(u8::from_str_radix(digits, 16).ok()?);
        pointer.extend(rest.bytes());
    }

    let mut tokens = str::from_utf8(&pointer).ok()?.split('/');
    tokens.next().filter(|anchor| anchor.is_empty())?;
    tokens.try_fold(root, |parent, token| {
        if let Json::Array(items) = parent {
            return items.get(token.parse::<usize>().ok()?);
        }
        parent.as_object()?.get(&unescape_token(token))
    })
}

/// Restores the nulls in `const`, which the catalog strips from a submitted spec.
pub(crate) fn restore_constants(submitted: &Json, stored: &mut Json) {
    let (Json::Object(submitted), Json::Object(stored)) = (submitted, stored) else {
        return;
    };
    for (name, value) in submitted.iter() {
        if name.as_ref() == "const" {
            stored.insert(name, value.clone());
        } else if let Some(mut child) = stored.remove(name) {
            restore_constants(value, &mut child);
            stored.insert(name, child);
        }
    }
}
