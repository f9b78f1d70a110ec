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
    fn encrypt(&self, context: &str, plaintext: &str) -> Option<String>;
    /// Returns `None` if the key or the context differs.
    fn decrypt(&self, context: &str, ciphertext: &str) -> Option<String>;
}

impl Kind {
    /// Returns the spec fields that determine where secrets are sent and which servers are trusted.
    /// [`encrypt_secrets`] encrypts the secrets of kinds that have such fields.
    pub fn destination_fields(self) -> Vec<&'static str> {
        if self == Self::Authorizer {
            return vec!["type", "url", "ca"];
        }
        self.schema()
            .map_or_default(ObjectSchema::destination_names)
    }
}

/// Encrypts the secrets in a change. An unchanged secret keeps its ciphertext, so the change is
/// idempotent.
pub fn encrypt_secrets(
    mut change: Change,
    current: Option<&Resource>,
    cipher: &dyn Cipher,
) -> Result<Change, ChangeError> {
    let kind = change.kind;
    let name = &change.name;
    let old_spec = current.map_or_default(Resource::fields);
    let empty = JsonObject::default();
    let (spec, base_spec) = match &mut change.verb {
        Verb::Create(spec) | Verb::Replace(spec) | Verb::CreateFirst(spec) => (spec, &empty),
        Verb::Merge(spec) => (spec, &old_spec),
        Verb::Delete | Verb::EditVersions(_) | Verb::ControlRollout(_) | Verb::Mirror(_) => {
            return Ok(change);
        },
    };

    // Later validation rejects a spec that is not an object.
    let Ok(mut submitted_spec) = members(spec) else {
        return Ok(change);
    };
    let new_spec = apply_merge_patch(base_spec, &submitted_spec);

    let stored_secret = |field: &str| {
        let ciphertext = old_spec.get(field)?.as_str()?;
        cipher.decrypt(
            &encryption_context(kind, name, field, &old_spec),
            ciphertext,
        )
    };
    let changed_destination = kind.destination_fields().into_iter().find(|field| {
        if kind.secret_fields().contains(field) {
            let is_different = |plaintext| stored_secret(field).as_deref() != Some(plaintext);
            let is_removed =
                submitted_spec.get(field) == Some(&Json::Null) && old_spec.get(field).is_some();
            is_removed || supplied_secret(&submitted_spec, field).is_some_and(is_different)
        } else {
            old_spec.get(field) != new_spec.get(field)
        }
    });

    for field in kind.secret_fields() {
        let is_removed = submitted_spec.get(field) == Some(&Json::Null);
        let value = match (supplied_secret(&submitted_spec, field), changed_destination) {
            (Some(text), _) if !is_plaintext(text) => {
                let detail = "must be the plaintext secret, not an encrypted one";
                return Err(invalid(field, detail));
            },
            (Some(plaintext), None) if stored_secret(field).as_deref() == Some(plaintext) => {
                REDACTED_SECRET.to_owned()
            },
            (Some(plaintext), _) => cipher
                .encrypt(&encryption_context(kind, name, field, &new_spec), plaintext)
                .ok_or_else(|| invalid(field, "cannot be encrypted"))?,
            (None, Some(changed_destination)) if old_spec.get(field).is_some() && !is_removed => {
                let detail = format!(
                    "`{changed_destination}` changes, and a stored secret is never sent to a new destination: set `{field}` again, or set it to `null` to remove it"
                );
                return Err(invalid(field, detail));
            },
            (None, _) => continue,
        };
        submitted_spec.insert(field, Json::Text(value.into()));
    }

    *spec = Json::Object(submitted_spec).to_text();
    Ok(change)
}

/// Decrypts a resource's secrets. The error names the field that failed.
pub fn decrypt_secrets(
    kind: Kind,
    name: &Name,
    resource: &Resource,
    cipher: &dyn Cipher,
) -> Result<Resource, &'static str> {
    let mut spec = resource.fields();
    for field in kind.secret_fields() {
        let Some(ciphertext) = spec.get(field).and_then(Json::as_str) else {
            continue;
        };
        let plaintext = cipher.decrypt(&encryption_context(kind, name, field, &spec), ciphertext);
        spec.insert(field, Json::Text(plaintext.ok_or(*field)?.into()));
    }

    Ok(Resource {
        spec: Json::Object(spec).to_text(),
        ..resource.clone()
    })
}

/// Returns the secret that a change supplies, if any.
fn supplied_secret<'a>(submitted_spec: &'a JsonObject, field: &str) -> Option<&'a str> {
    submitted_spec
        .get(field)?
        .as_str()
        .filter(|text| *text != REDACTED_SECRET)
}

/// Builds the context that a ciphertext is bound to. It is part of the storage format, so only
/// fields that are set count, which lets later releases add fields.
fn encryption_context(kind: Kind, name: &Name, field: &str, spec: &JsonObject) -> String {
    let mut destination = JsonObject::default();
    let fields = kind.destination_fields().into_iter();
    for field in fields.filter(|field| !kind.secret_fields().contains(field)) {
        if let Some(value) = spec.get(field) {
            destination.insert(field, value.clone());
        }
    }
    let destination = Json::Object(destination).to_text();
    format!("{kind}/{name}/{field} {destination}")
}

fn invalid(field: &str, detail: impl Into<String>) -> ChangeError {
    ChangeError::Invalid(InvalidField::new(format!("/spec/{field}"), detail))
}
