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

async fn hash_password(
    passwords: &PasswordChecker,
    catalog: &dyn CatalogAccess,
    name: &Name,
    fields: &mut JsonObject,
) -> Result<(), Refused> {
    let Some(plaintext) = fields.get("password").and_then(Json::as_str) else {
        return Ok(());
    };
    if plaintext == REDACTED_SECRET || plaintext.starts_with(HASH_PREFIX) {
        return Ok(());
    }
    let plaintext = plaintext.as_bytes().to_vec();

    // Setting the same password is a no-op, so sessions survive.
    let current_hash = read_stored(catalog, Kind::User, name, |user| {
        User::from_resource(user).password_hash
    })
    .flatten();
    let busy_error = |_| Refused::Busy("too many passwords are being checked; try again");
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
