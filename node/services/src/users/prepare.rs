//! Prepares catalog changes before they leave the node: hashes passwords and generates token
//! secrets.

use std::net::Ipv4Addr;

use umbel_core::{
    catalog::{Change, Kind, REDACTED_SECRET, Resource, Verb},
    ids::Name,
    json::{Json, JsonObject, members, write_value},
    time::Timestamp,
    users::{Token, User, secret::Purpose},
};
use umbel_pki::{check_credentials, password::HASH_PREFIX};

use super::{
    CatalogAccess,
    directory::hash_secret,
    gatekeeper::Secret,
    new_secret,
    password_checks::{PasswordChecker, PasswordError},
    password_hashes::Busy,
};
use crate::catalog::{PreparedChange, Refused};

const TOO_MANY_CHECKS: Refused = Refused::Busy("too many passwords are being checked; try again");

/// Returns the change in storable form, with the generated secret, if any.
pub async fn prepare_change(
    passwords: &PasswordChecker,
    catalog: &dyn CatalogAccess,
    now: Timestamp,
    mut change: Change,
) -> Result<PreparedChange, Refused> {
    let kind = change.kind;
    let name = change.name.clone();
    let mut secret = None;

    if let Verb::Create(spec) | Verb::Replace(spec) | Verb::Merge(spec) | Verb::CreateFirst(spec) =
        &mut change.verb
        && let Ok(mut fields) = members(spec)
    {
        check_credentials(kind, &name, &fields, now).map_err(Refused::Rejected)?;
        match kind {
            Kind::User => hash_password(passwords, catalog, &name, &mut fields).await?,
            Kind::Token => secret = generate_token_secret(catalog, &name, &mut fields),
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
            write_value(spec, &Json::Object(fields));
        }
    }
    Ok(PreparedChange { change, secret })
}

/// Applies `parse` to a stored resource.
pub(super) fn read_stored<T>(
    catalog_access: &(impl CatalogAccess + ?Sized),
    kind: Kind,
    name: &Name,
    parse: impl Fn(&Resource) -> T,
) -> Option<T> {
    let mut parsed = None;
    catalog_access
        .read(&mut |catalog| parsed = catalog.get(kind, name).map(|resource| parse(resource)));
    parsed
}

/// Separates the change of a user into one that keeps the stored password, and the plaintext password.
pub(crate) fn split_password(change: &Change) -> Option<(Change, Vec<u8>)> {
    let mut unchanged = change.clone();
    let (Kind::User, Verb::Replace(spec) | Verb::Merge(spec)) = (change.kind, &mut unchanged.verb)
    else {
        return None;
    };

    let mut fields = members(spec).ok()?;
    let password = plaintext_password(&fields)?;
    fields.insert("password", Json::Text(REDACTED_SECRET.into()));
    *spec = Json::Object(fields).to_text();
    Some((unchanged, password))
}

/// Throttles wrong guesses as a login does. All callers share one counter, which does not delay logins.
pub(crate) async fn is_current_password(
    passwords: &PasswordChecker,
    catalog: &dyn CatalogAccess,
    user: &Name,
    password: Vec<u8>,
) -> Result<bool, Refused> {
    let hash = password_hash(catalog, user);
    let address = Ipv4Addr::UNSPECIFIED.into();
    match passwords
        .check(user.as_str(), hash.as_deref(), password, address)
        .await
    {
        Ok(()) => Ok(true),
        Err(PasswordError::Wrong) => Ok(false),
        Err(PasswordError::Busy | PasswordError::Throttled(_)) => Err(TOO_MANY_CHECKS),
    }
}

fn plaintext_password(fields: &JsonObject) -> Option<Vec<u8>> {
    let password = fields.get("password")?.as_str()?;
    let is_plaintext = password != REDACTED_SECRET && !password.starts_with(HASH_PREFIX);
    is_plaintext.then(|| password.as_bytes().to_vec())
}

fn password_hash(catalog: &dyn CatalogAccess, user: &Name) -> Option<String> {
    read_stored(catalog, Kind::User, user, |user| {
        User::from_resource(user).password_hash
    })?
}

async fn hash_password(
    passwords: &PasswordChecker,
    catalog: &dyn CatalogAccess,
    name: &Name,
    fields: &mut JsonObject,
) -> Result<(), Refused> {
    let Some(plaintext) = plaintext_password(fields) else {
        return Ok(());
    };

    // Setting the same password is a no-op, so sessions survive.
    let current_hash = password_hash(catalog, name);
    let busy_error = |_| TOO_MANY_CHECKS;
    let is_same_password = match &current_hash {
        None => false,
        Some(current_hash) => {
            let verification =
                passwords
                    .hashes()
                    .verify::<Busy>(Some(current_hash), plaintext.clone(), || Ok(()));
            verification.await.map_err(busy_error)?
        },
    };

    let password_value = if is_same_password {
        REDACTED_SECRET.to_owned()
    } else {
        passwords
            .hashes()
            .hash(plaintext)
            .await
            .map_err(busy_error)?
    };
    fields.insert("password", Json::Text(password_value.into()));
    Ok(())
}

/// Generates a secret if the token is new or the change sets its secret to null.
fn generate_token_secret(
    catalog: &dyn CatalogAccess,
    name: &Name,
    fields: &mut JsonObject,
) -> Option<Secret> {
    let has_secret = || {
        let token = read_stored(catalog, Kind::Token, name, Token::from_resource).flatten();
        token.is_some_and(|token| token.secret_hash.is_some())
    };
    if fields.get("secret") != Some(&Json::Null) && has_secret() {
        return None;
    }

    let secret = new_secret(Purpose::Token);
    fields.insert(
        "secret",
        Json::Text(hex::encode(hash_secret(&secret)).into()),
    );
    Some(Secret::new(secret))
}
