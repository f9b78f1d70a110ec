//! What becomes of a change before it goes anywhere: secrets leave as hashes, new tokens get theirs, certificates are read.

use umbel_core::{
    catalog::{Change, Fault, Kind, Name, Rejected, Resource, SHOWN, Token, User, Verb, members},
    json::{Json, Members, write_value},
    people::{password, secret::Purpose},
    time::Timestamp,
};
use umbel_http::{
    catalog::{Prepared, Refused},
    guard::Secret,
};
use umbel_pki::check_authority;

use super::{
    PasswordChecks, Records,
    directory::{hashed, hex},
    hashes::{Busy, is_fit},
    new_secret,
};

/// How every hash of argon2id begins.
const HASHED: &str = "$argon2id$";

/// What is wrong with a resource that the rules of the catalog do not see, because they see no secrets and read no certificates.
pub(crate) fn check(
    (kind, name): (Kind, &Name),
    said: &Members,
    now: Timestamp,
) -> Result<(), Rejected> {
    match kind {
        Kind::User => check_password(name, said),
        Kind::Token => ["secret", "signing_key"]
            .into_iter()
            .try_for_each(|member| match said.get(member) {
                None | Some(Json::Null) => Ok(()),
                Some(Json::Text(text)) if text.as_ref() == SHOWN => Ok(()),
                Some(_) => Err(invalid(
                    member,
                    "is made by the node, and not chosen; `\"secret\": null` asks for another one",
                )),
            }),
        Kind::Authority => {
            said.get("certificate")
                .and_then(Json::text)
                .map_or(Ok(()), |certificate| {
                    check_authority(certificate, now)
                        .map_err(|why| invalid("certificate", why.to_string()))
                })
        },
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
        | Kind::Profile
        | Kind::Stream
        | Kind::Template
        | Kind::Type
        | Kind::Configuration
        | Kind::Command
        | Kind::Rollout => Ok(()),
    }
}

fn check_password(name: &Name, said: &Members) -> Result<(), Rejected> {
    let plain = match said.get("password") {
        None | Some(Json::Null) => return Ok(()),
        Some(Json::Text(plain)) if plain.as_ref() == SHOWN => return Ok(()),
        Some(Json::Text(plain)) => plain.as_ref(),
        Some(_) => return Err(invalid("password", "must be a text")),
    };
    if !plain.starts_with(HASHED) {
        return password::check(name.as_str(), plain)
            .map_err(|weak| invalid("password", weak.to_string()));
    }
    let detail = "is no hash of argon2id that can be used: `umbel user hash` makes one";
    is_fit(plain)
        .then_some(())
        .ok_or_else(|| invalid("password", detail))
}

/// A change as it may be written down, with the secret that was made for it.
pub(crate) async fn prepared(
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
        check((kind, &name), &said, now).map_err(Refused::Rejected)?;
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

fn invalid(member: &str, detail: impl Into<String>) -> Rejected {
    Rejected::Invalid(Fault {
        pointer: format!("/spec/{member}"),
        detail: detail.into(),
    })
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
    if plain == SHOWN || plain.starts_with(HASHED) {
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
    said.insert("secret", Json::Text(hex(&hashed(&secret)).into()));
    Some(Secret::new(secret))
}
