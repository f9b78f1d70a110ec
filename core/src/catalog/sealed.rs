//! Encryption of secrets that a node must decrypt to present them to another server. The caller
//! supplies the cipher.
//!
//! Invariant: a caller who cannot read a secret cannot redirect it. Changing the destination
//! requires supplying the secrets again. Each ciphertext is also bound to its destination, so
//! concurrent changes cannot redirect it either.

use super::change::{Change, Verb};
use crate::{
    ids::Name,
    json::{Json, JsonObject, apply_merge_patch, members},
    resource::{ChangeError, InvalidField, Kind, ObjectSchema, REDACTED_SECRET, Resource},
};

pub use crate::resource::is_plaintext;

/// Encrypts strings so that they decrypt only with the same context.
pub trait Cipher {
    fn encrypt(&self, context: &str, plain: &str) -> Option<String>;
    /// Returns `None` if the key or the context differs.
    fn decrypt(&self, context: &str, sealed: &str) -> Option<String>;
}

impl Kind {
    /// Returns the spec fields that determine where secrets are sent and which servers are trusted.
    /// [`encrypt_secrets`] encrypts the secrets of kinds that have such fields.
    pub fn destination_fields(self) -> Vec<&'static str> {
        if self == Self::Authorizer {
            return vec!["type", "url", "ca"];
        }
        self.schema()
            .map(ObjectSchema::destination_names)
            .unwrap_or_default()
    }
}

/// Encrypts the secrets in a change. An unchanged secret keeps its ciphertext, so the change is
/// idempotent.
pub fn encrypt_secrets(
    mut change: Change,
    current: Option<&Resource>,
    cipher: &dyn Cipher,
) -> Result<Change, ChangeError> {
    let (kind, name) = (change.kind, &change.name);
    let before = current.map(Resource::fields).unwrap_or_default();
    let empty = JsonObject::default();
    let (spec, base) = match &mut change.verb {
        Verb::Create(spec) | Verb::Replace(spec) | Verb::Found(spec) => (spec, &empty),
        Verb::Merge(spec) => (spec, &before),
        Verb::Delete | Verb::Revise(_) | Verb::Steer(_) | Verb::Mirror(_) => return Ok(change),
    };
    // Later validation rejects a spec that is not an object.
    let Ok(mut supplied) = members(spec) else {
        return Ok(change);
    };
    let wanted = apply_merge_patch(base, &supplied);
    let stored = |member: &str| {
        let sealed = before.get(member)?.as_str()?;
        cipher.decrypt(&context(kind, name, member, &before), sealed)
    };
    let moved = kind.destination_fields().into_iter().find(|member| {
        if kind.secret_fields().contains(member) {
            let is_another = |plain| stored(member).as_deref() != Some(plain);
            let goes = supplied.get(member) == Some(&Json::Null) && before.get(member).is_some();
            goes || supplied_secret(&supplied, member).is_some_and(is_another)
        } else {
            before.get(member) != wanted.get(member)
        }
    });
    for member in kind.secret_fields() {
        let is_taken_away = supplied.get(member) == Some(&Json::Null);
        let next = match (supplied_secret(&supplied, member), moved) {
            (Some(text), _) if !is_plaintext(text) => {
                let detail = "must be the plaintext secret, not an encrypted one";
                return Err(invalid(member, detail));
            },
            (Some(plain), None) if stored(member).as_deref() == Some(plain) => {
                REDACTED_SECRET.to_owned()
            },
            (Some(plain), _) => cipher
                .encrypt(&context(kind, name, member, &wanted), plain)
                .ok_or_else(|| invalid(member, "cannot be encrypted"))?,
            (None, Some(moved)) if before.get(member).is_some() && !is_taken_away => {
                let detail = format!(
                    "`{moved}` changes, and a stored secret is never sent to a new destination: set `{member}` again, or set it to `null` to remove it"
                );
                return Err(invalid(member, detail));
            },
            (None, _) => continue,
        };
        supplied.insert(member, Json::Text(next.into()));
    }
    *spec = Json::Object(supplied).to_text();
    Ok(change)
}

/// Decrypts a resource's secrets. The error names the field that failed.
pub fn decrypt_secrets(
    (kind, name): (Kind, &Name),
    resource: &Resource,
    cipher: &dyn Cipher,
) -> Result<Resource, &'static str> {
    let mut spec = resource.fields();
    for member in kind.secret_fields() {
        let Some(sealed) = spec.get(member).and_then(Json::as_str) else {
            continue;
        };
        let plain = cipher.decrypt(&context(kind, name, member, &spec), sealed);
        spec.insert(member, Json::Text(plain.ok_or(*member)?.into()));
    }
    Ok(Resource {
        spec: Json::Object(spec).to_text(),
        ..resource.clone()
    })
}

/// Returns the secret that a change supplies, if any.
fn supplied_secret<'a>(said: &'a JsonObject, member: &str) -> Option<&'a str> {
    said.get(member)?
        .as_str()
        .filter(|text| *text != REDACTED_SECRET)
}

/// Builds the context that a ciphertext is bound to. It is part of the storage format, so only
/// fields that are set count, which lets later releases add fields.
fn context(kind: Kind, name: &Name, member: &str, spec: &JsonObject) -> String {
    let mut destination = JsonObject::default();
    let open = kind.destination_fields().into_iter();
    for member in open.filter(|member| !kind.secret_fields().contains(member)) {
        if let Some(value) = spec.get(member) {
            destination.insert(member, value.clone());
        }
    }
    let destination = Json::Object(destination).to_text();
    format!("{kind}/{name}/{member} {destination}")
}

fn invalid(member: &str, detail: impl Into<String>) -> ChangeError {
    ChangeError::Invalid(InvalidField::new(format!("/spec/{member}"), detail))
}
