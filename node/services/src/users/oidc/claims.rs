//! Maps OIDC claims to a user and roles.

use serde_json::{Map, Value};
use umbel_core::{ids::Name, users::User};

use super::client::OidcError;
use crate::users::{gatekeeper::AuthenticationError, settings::OidcSettings};

/// Maximum stored length of a full name.
const FULL_NAME_CHARACTERS: usize = 200;

/// Claims from the ID token and the userinfo endpoint.
#[derive(Debug)]
pub(super) struct Claims(pub(super) Map<String, Value>);

/// A user whom the provider authenticated and who may log in.
#[derive(Debug, PartialEq, Eq)]
pub(in super::super) struct OidcUser {
    pub(in super::super) issuer: String,
    /// The provider's user ID, which is stable across renames.
    pub(in super::super) subject: String,
    /// User name in Umbel.
    pub(in super::super) name: Name,
    pub(in super::super) full_name: Option<String>,
    pub(in super::super) email: Option<String>,
    /// Roles mapped from the user's groups.
    pub(in super::super) roles: Vec<Name>,
}

impl Claims {
    /// Returns a claim. `a.b` selects `b` in `a`, unless a claim has that exact name.
    pub(super) fn get(&self, claim: &str) -> Option<&Value> {
        // An unverified address can be forged.
        if claim == "email" && self.is_email_verified() == Some(false) {
            return None;
        }
        let exact = self.0.get(claim);
        exact.or_else(|| {
            let (first, rest) = claim.split_once('.')?;
            let inner = self.0.get(first)?;
            rest.split('.')
                .try_fold(inner, |value, field| value.get(field))
        })
    }

    /// `None` if the provider omits the claim. Cognito and Apple send a string instead of a boolean.
    fn is_email_verified(&self) -> Option<bool> {
        let value = self
            .0
            .get("email_verified")
            .filter(|value| !value.is_null())?;
        let is_true = |text: &str| text.eq_ignore_ascii_case("true");
        Some(value.as_bool() == Some(true) || value.as_str().is_some_and(is_true))
    }

    /// Returns `true` if the claim that decides the roles is present. An email address counts only
    /// if verified.
    pub(super) fn has_groups(&self, claim: &str) -> bool {
        self.get(claim).is_some() && (claim != "email" || self.is_email_verified() == Some(true))
    }

    fn text(&self, claim: &str) -> Option<&str> {
        self.get(claim)?.as_str()
    }

    /// Validates the nonce and the authorized party (OpenID Connect Core 1.0, 3.1.3.7).
    pub(super) fn check(&self, nonce: &str, client_id: &str) -> Result<(), OidcError> {
        let invalid = |reason: &str| Err(OidcError::InvalidToken(reason.to_owned()));
        if self.text("nonce") != Some(nonce) {
            return invalid("it belongs to another login");
        }
        let has_many_audiences = self.0.get("aud").and_then(Value::as_array);
        let has_many_audiences = has_many_audiences.is_some_and(|clients| clients.len() > 1);
        match self.text("azp") {
            Some(authorized_party) if authorized_party != client_id => {
                invalid("it is for another client")
            },
            None if has_many_audiences => invalid("it has several audiences but no `azp` claim"),
            Some(_) | None => Ok(()),
        }
    }

    /// Merges userinfo claims for the same subject. Signed claims take precedence.
    pub(super) fn merge_userinfo(&mut self, userinfo: Self) -> Result<(), OidcError> {
        if userinfo.text("sub") != self.text("sub") {
            return Err(OidcError::Provider(
                "it names two different users".to_owned(),
            ));
        }

        let mut userinfo = userinfo;
        // `email_verified` applies only to the address from the same source.
        if self
            .0
            .get("email")
            .is_some_and(|email| Some(email) != userinfo.0.get("email"))
        {
            userinfo.0.remove("email_verified");
        } else if !self.0.contains_key("email") {
            self.0.remove("email_verified");
        }

        for (name, value) in userinfo.0 {
            self.0.entry(name).or_insert(value);
        }
        Ok(())
    }

    /// Returns the values of a claim that is a string or a list of strings.
    fn strings(&self, claim: &str) -> Vec<&str> {
        match self.get(claim) {
            Some(Value::String(text)) => vec![text],
            Some(Value::Array(items)) => items.iter().filter_map(Value::as_str).collect(),
            Some(_) | None => Vec::new(),
        }
    }
}

impl OidcUser {
    /// Builds the user from claims. Fails unless one of the user's groups maps to a role.
    pub(super) fn from_claims(
        claims: &Claims,
        settings: &OidcSettings,
    ) -> Result<Self, AuthenticationError> {
        let subject = claims.text("sub").unwrap_or_default();
        let names = [settings.name_claim.as_str(), "email", "sub"].into_iter();
        let names = names.filter_map(|claim| claims.text(claim));
        let mut valid_names = names.clone().filter_map(User::parse_name);
        let forbidden = |reason: String| {
            let user_name = names.clone().next().unwrap_or(subject).to_owned();
            let reason = reason.into();
            Err(AuthenticationError::LoginForbidden {
                user: user_name,
                reason,
            })
        };
        let Some(name) = valid_names.next() else {
            return forbidden(
                "the identity provider sent no name that is a valid user name in Umbel".to_owned(),
            );
        };

        if settings.groups_claim == "email" && !claims.has_groups("email") {
            let reason = "the identity provider does not confirm that your email address is verified (`email_verified`): verify it there, and log in again";
            return forbidden(reason.to_owned());
        }

        let groups = claims.strings(&settings.groups_claim);
        let roles = groups
            .iter()
            .filter_map(|group| settings.groups.get(*group));
        let mut roles: Vec<Name> = roles.flatten().cloned().collect();
        roles.sort();
        roles.dedup();

        if roles.is_empty() {
            let claim = &settings.groups_claim;
            let is_distributed_claim = claims
                .get("_claim_names")
                .is_some_and(|names| names.get(claim).is_some());
            return forbidden(if is_distributed_claim {
                format!(
                    "you are in more groups than the provider puts into `{claim}`: configure it to send only those of this application"
                )
            } else if groups.is_empty() {
                format!(
                    "the identity provider names no group of yours in `{claim}`, and login requires a group"
                )
            } else {
                "none of your groups has a role; an administrator maps groups to roles in [oidc]"
                    .to_owned()
            });
        }

        let full_name = claims.text("name").map(|name| {
            let name = name.chars().filter(|c| !c.is_control());
            name.take(FULL_NAME_CHARACTERS).collect::<String>()
        });
        Ok(Self {
            issuer: settings.issuer.clone(),
            subject: subject.to_owned(),
            name,
            full_name: full_name.filter(|name| !name.trim().is_empty()),
            email: claims
                .text("email")
                .filter(|email| User::is_email_address(email))
                .map(str::to_owned),
            roles,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn claims(value: Value) -> Claims {
        Claims(serde_json::from_value(value).unwrap())
    }

    #[test]
    fn an_address_decides_roles_only_if_the_provider_verified_that_address() {
        for (flag, expected) in [
            (json!(true), true),
            (json!("True"), true),
            (json!(false), false),
            (json!("false"), false),
            (json!(0), false),
            (Value::Null, false),
        ] {
            let email_claims =
                claims(json!({ "email": "anna@example.com", "email_verified": flag }));
            assert_eq!(email_claims.has_groups("email"), expected, "{flag}");
        }

        let mut token = claims(json!({ "sub": "1", "email": "anna@example.com" }));
        let other = json!({ "sub": "1", "email": "eve@example.com", "email_verified": true });
        assert!(token.merge_userinfo(claims(other)).is_ok() && !token.has_groups("email"));
    }
}
