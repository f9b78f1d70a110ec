//! Prepares catalog changes before they leave the node: hashes passwords and generates token
//! secrets.

use umbel_core::{
    catalog::{Change, Kind, REDACTED_SECRET, Resource, Verb},
    ids::Name,
    json::{Json, JsonObject, members, write_value},
    time::Timestamp,
    users::{Token, User, secret::Purpose},
};
use umbel_pki::{check_credentials, password::HASH_PREFIX};

use super::{
    CatalogAccess, directory::hash_secret, gatekeeper::Secret, new_secret,
    password_checks::PasswordChecker, password_hashes::Busy,
};
use crate::catalog::{PreparedChange, Refused};

/// Returns the change in storable form, with the generated secret, if any.
pub async fn prepare_change(
    checks: &PasswordChecker,
    records: &dyn CatalogAccess,
    now: Timestamp,
    mut change: Change,
) -> Result<PreparedChange, Refused> {
    let (kind, name) = (change.kind, change.name.clone());
    let mut secret = None;
    if let Verb::Create(spec) | Verb::Replace(spec) | Verb::Merge(spec) | Verb::Found(spec) =
        &mut change.verb
        && let Ok(mut said) = members(spec)
    {
        check_credentials((kind, &name), &said, now).map_err(Refused::Rejected)?;
        match kind {
            Kind::User => hash_password(checks, records, &name, &mut said).await?,
            Kind::Token => secret = generate_token_secret(records, &name, &mut said),
            Kind::Site
            | Kind::Sink
            | Kind::Rule
            | Kind::Artifact
            | Kind::Authorizer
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
    Ok(PreparedChange { change, secret })
}

/// Applies `of` to a stored resource.
pub(super) fn read_stored<T>(
    records: &(impl CatalogAccess + ?Sized),
    kind: Kind,
    name: &Name,
    of: impl Fn(&Resource) -> T,
) -> Option<T> {
    let mut found = None;
    records.read(&mut |catalog| found = catalog.get(kind, name).map(|one| of(one)));
    found
}

async fn hash_password(
    checks: &PasswordChecker,
    records: &dyn CatalogAccess,
    name: &Name,
    said: &mut JsonObject,
) -> Result<(), Refused> {
    let Some(plain) = said.get("password").and_then(Json::as_str) else {
        return Ok(());
    };
    if plain == REDACTED_SECRET || plain.starts_with(HASH_PREFIX) {
        return Ok(());
    }
    let plain = plain.as_bytes().to_vec();
    // Setting the same password is a no-op, so sessions survive.
    let current = read_stored(records, Kind::User, name, |user| {
        User::from_resource(user).password
    })
    .flatten();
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
        REDACTED_SECRET.to_owned()
    } else {
        checks.hashes().hash(plain).await.map_err(busy)?
    };
    said.insert("password", Json::Text(next.into()));
    Ok(())
}

/// Generates a secret if the token is new or the change sets its secret to null.
fn generate_token_secret(
    records: &dyn CatalogAccess,
    name: &Name,
    said: &mut JsonObject,
) -> Option<Secret> {
    let has_one = || {
        let token = read_stored(records, Kind::Token, name, Token::from_resource).flatten();
        token.is_some_and(|token| token.secret.is_some())
    };
    if said.get("secret") != Some(&Json::Null) && has_one() {
        return None;
    }
    let secret = new_secret(Purpose::Token);
    said.insert(
        "secret",
        Json::Text(hex::encode(hash_secret(&secret)).into()),
    );
    Some(Secret::new(secret))
}
