//! Secrets that a node presents to another server, and so has to read again: which texts of a change are to be sealed, and
//! for what. The cipher is not known here.
//!
//! Law: whoever cannot read a secret cannot have it sent elsewhere. A change of the destination is refused unless the secrets
//! are given again, and a secret is sealed for its destination, so that two changes at once cannot move it either.

use super::change::{Change, Verb};
use crate::{
    ids::Name,
    json::{Json, Members, members, merged},
    resource::{Fault, Kind, Rejected, Resource, SHOWN},
};

pub use crate::resource::is_plain;

/// Seals texts for a context, and opens them in no other.
pub trait Cipher {
    /// The sealed text.
    fn seal(&self, context: &str, plain: &str) -> Option<String>;
    /// The plain text; `None` with another key or context.
    fn open(&self, context: &str, sealed: &str) -> Option<String>;
}

impl Kind {
    /// The members of a spec that say where its secrets go, and who is trusted there. The secrets of a kind that has any are
    /// sealed by [`seal`].
    pub fn destination(self) -> &'static [&'static str] {
        const KINDS: &[(Kind, &[&str])] = &[
            (Kind::Sink, &["type", "url", "brokers", "tls", "ca", "sasl"]),
            (Kind::Channel, crate::alerts::channel_spec::DESTINATION),
        ];
        let found = KINDS.iter().find(|(kind, _)| *kind == self);
        found.map_or(&[], |(_, members)| members)
    }
}

/// The change with its secrets sealed. A secret that is given as it is stored stays, so that the same change again is none.
pub fn seal(
    mut change: Change,
    current: Option<&Resource>,
    cipher: &dyn Cipher,
) -> Result<Change, Rejected> {
    let (kind, name) = (change.kind, &change.name);
    let before = current.map(Resource::members).unwrap_or_default();
    let (spec, base) = match &mut change.verb {
        Verb::Create(spec) | Verb::Replace(spec) | Verb::Found(spec) => (spec, &Members::default()),
        Verb::Merge(spec) => (spec, &before),
        Verb::Delete | Verb::Revise(_) | Verb::Steer(_) | Verb::Mirror(_) => return Ok(change),
    };
    // What is no object is refused by whoever decides.
    let Ok(mut said) = members(spec) else {
        return Ok(change);
    };
    let wanted = merged(base, &said);
    let stored = |member: &str| {
        let sealed = before.get(member)?.text()?;
        cipher.open(&context(kind, name, member, &before), sealed)
    };
    let moved = kind.destination().iter().find(|member| {
        if kind.secrets().contains(member) {
            let is_another = |plain| stored(member).as_deref() != Some(plain);
            let goes = said.get(member) == Some(&Json::Null) && before.get(member).is_some();
            goes || given(&said, member).is_some_and(is_another)
        } else {
            before.get(member) != wanted.get(member)
        }
    });
    for member in kind.secrets() {
        let is_taken_away = said.get(member) == Some(&Json::Null);
        let next = match (given(&said, member), moved) {
            (Some(text), _) if !is_plain(text) => {
                return Err(invalid(
                    member,
                    "must be the plaintext secret, not an encrypted one",
                ));
            },
            (Some(plain), None) if stored(member).as_deref() == Some(plain) => SHOWN.to_owned(),
            (Some(plain), _) => cipher
                .seal(&context(kind, name, member, &wanted), plain)
                .ok_or_else(|| invalid(member, "cannot be encrypted"))?,
            (None, Some(moved)) if before.get(member).is_some() && !is_taken_away => {
                let detail = format!(
                    "`{moved}` changes, and a stored secret is never sent to a new destination: set `{member}` again, or set it to `null` to remove it"
                );
                return Err(invalid(member, detail));
            },
            (None, _) => continue,
        };
        said.insert(member, Json::Text(next.into()));
    }
    *spec = Json::Object(said).to_text();
    Ok(change)
}

/// The resource with plain secrets, or the member that does not open.
pub fn open(
    (kind, name): (Kind, &Name),
    resource: &Resource,
    cipher: &dyn Cipher,
) -> Result<Resource, &'static str> {
    let mut spec = resource.members();
    for member in kind.secrets() {
        let Some(sealed) = spec.get(member).and_then(Json::text) else {
            continue;
        };
        let plain = cipher.open(&context(kind, name, member, &spec), sealed);
        spec.insert(member, Json::Text(plain.ok_or(*member)?.into()));
    }
    Ok(Resource {
        spec: Json::Object(spec).to_text(),
        ..resource.clone()
    })
}

/// The secret that a change brings.
fn given<'a>(said: &'a Members, member: &str) -> Option<&'a str> {
    said.get(member)?.text().filter(|text| *text != SHOWN)
}

/// What a secret is sealed for. Part of what is stored: members that a later release adds count only where they are said.
fn context(kind: Kind, name: &Name, member: &str, spec: &Members) -> String {
    let mut destination = Members::default();
    let open = kind.destination().iter();
    for member in open.filter(|member| !kind.secrets().contains(member)) {
        if let Some(value) = spec.get(member) {
            destination.insert(member, value.clone());
        }
    }
    let destination = Json::Object(destination).to_text();
    format!("{kind}/{name}/{member} {destination}")
}

fn invalid(member: &str, detail: impl Into<String>) -> Rejected {
    Rejected::Invalid(Fault::new(format!("/spec/{member}"), detail))
}
