//! Validation of credentials in catalog resources. The catalog's own rules see no secrets and parse no certificates.

use umbel_core::{
    catalog::{Fault, Kind, Name, Rejected, SHOWN},
    json::{Json, Members},
    people::password,
    time::Timestamp,
};

use crate::{
    check_authority,
    password::{HASH_PREFIX, is_fit},
};

/// Validates the password, token secret or CA certificate in the spec of a resource.
pub fn check_credentials(
    (kind, name): (Kind, &Name),
    spec: &Members,
    now: Timestamp,
) -> Result<(), Rejected> {
    match kind {
        Kind::User => check_password(name, spec),
        Kind::Token => ["secret", "signing_key"]
            .into_iter()
            .try_for_each(|member| match spec.get(member) {
                None | Some(Json::Null) => Ok(()),
                Some(Json::Text(text)) if text.as_ref() == SHOWN => Ok(()),
                Some(_) => Err(invalid(
                    member,
                    "is made by the node, and not chosen; `\"secret\": null` asks for another one",
                )),
            }),
        Kind::Authority => {
            spec.get("certificate")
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

fn check_password(name: &Name, spec: &Members) -> Result<(), Rejected> {
    let plain = match spec.get("password") {
        None | Some(Json::Null) => return Ok(()),
        Some(Json::Text(plain)) if plain.as_ref() == SHOWN => return Ok(()),
        Some(Json::Text(plain)) => plain.as_ref(),
        Some(_) => return Err(invalid("password", "must be a text")),
    };
    if !plain.starts_with(HASH_PREFIX) {
        return password::check(name.as_str(), plain)
            .map_err(|weak| invalid("password", weak.to_string()));
    }
    let detail = "is no hash of argon2id that can be used: `umbel user hash` makes one";
    is_fit(plain)
        .then_some(())
        .ok_or_else(|| invalid("password", detail))
}

fn invalid(member: &str, detail: impl Into<String>) -> Rejected {
    Rejected::Invalid(Fault {
        pointer: format!("/spec/{member}"),
        detail: detail.into(),
    })
}
