//! What becomes of a change before it goes anywhere: secrets leave as hashes, new tokens get theirs, certificates are read.

use umbel_core::{
    catalog::{Change, Kind, Resource, SHOWN, Verb},
    ids::Name,
    json::{Json, Members, members, write_value},
    time::Timestamp,
    users::{Token, User, secret::Purpose},
};
use umbel_pki::{check_credentials, password::HASH_PREFIX};

use super::{
    Records, directory::hashed, gatekeeper::Secret, new_secret, password_checks::PasswordChecks,
    password_hashes::Busy,
};
use crate::catalog::{Prepared, Refused};

/// A change as it may be written down, with the secret that was made for it.
pub async fn prepared(
    checks: &PasswordChecks,
    records: &dyn Records,
    now: Timestamp,
    mut change: Change,
) -> Result<Prepared, Refused> {
    let (kind, name) = (change.kind, change.name.clone());
    let mut secret = None;
    if let Verb::Create(spec) | Verb::Replace(spec) | Verb::Merge(spec) | Verb::Found(spec) =
        &mut change.verb
        && let Ok(mut said) = members(spec)
    {
        check_credentials((kind, &name), &said, now).map_err(Refused::Rejected)?;
        match kind {
            Kind::User => hash_password(checks, records, &name, &mut said).await?,
            Kind::Token => secret = give_secret(records, &name, &mut said),
            Kind::Site
            | Kind::Sink
            | Kind::AlertRule
            | Kind::Channel
            | Kind::Silence
            | Kind::Group
            | Kind::Policy
            | Kind::Role
            | Kind::Session
            | Kind::Setting
            | Kind::Authority
            | Kind::Profile
            | Kind::Stream
            | Kind::Template
            | Kind::Type
            | Kind::Configuration
            | Kind::Command
            | Kind::Rollout => {},
        }
        if kind == Kind::User || secret.is_some() {
            spec.clear();
            write_value(spec, &Json::Object(said));
        }
    }
    Ok(Prepared { change, secret })
}

/// What is stored of a resource.
pub(super) fn stored<T>(
    records: &(impl Records + ?Sized),
    kind: Kind,
    name: &Name,
    of: impl Fn(&Resource) -> T,
) -> Option<T> {
    let mut found = None;
    records.read(&mut |catalog| found = catalog.get(kind, name).map(|one| of(one)));
    found
}

async fn hash_password(
    checks: &PasswordChecks,
    records: &dyn Records,
    name: &Name,
    said: &mut Members,
) -> Result<(), Refused> {
    let Some(plain) = said.get("password").and_then(Json::text) else {
        return Ok(());
    };
    if plain == SHOWN || plain.starts_with(HASH_PREFIX) {
        return Ok(());
    }
    let plain = plain.as_bytes().to_vec();
    // The same password again is no change: sessions stay.
    let current = stored(records, Kind::User, name, |user| User::of(user).password).flatten();
    let busy = |_| Refused::Busy("too many passwords are being checked; try again");
    let is_same = match &current {
        None => false,
        Some(current) => {
            let same = checks
                .hashes()
                .verify::<Busy>(Some(current), plain.clone(), || Ok(()));
            same.await.map_err(busy)?
        },
    };
    let next = if is_same {
        SHOWN.to_owned()
    } else {
        checks.hashes().hash(plain).await.map_err(busy)?
    };
    said.insert("password", Json::Text(next.into()));
    Ok(())
}

/// A token gets its secret when it is made, and another one when its secret is taken away.
fn give_secret(records: &dyn Records, name: &Name, said: &mut Members) -> Option<Secret> {
    let has_one = || {
        let token = stored(records, Kind::Token, name, Token::of).flatten();
        token.is_some_and(|token| token.secret.is_some())
    };
    if said.get("secret") != Some(&Json::Null) && has_one() {
        return None;
    }
    let secret = new_secret(Purpose::Token);
    said.insert("secret", Json::Text(hex::encode(hashed(&secret)).into()));
    Some(Secret::new(secret))
}
