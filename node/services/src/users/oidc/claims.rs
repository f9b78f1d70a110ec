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
        let whole = self.0.get(claim);
        whole.or_else(|| {
            let (first, rest) = claim.split_once('.')?;
            let inner = self.0.get(first)?;
            rest.split('.')
                .try_fold(inner, |value, member| value.get(member))
        })
    }

    /// `None` if the provider omits the claim. Cognito and Apple send a string instead of a boolean.
    fn is_email_verified(&self) -> Option<bool> {
        let said = self
            .0
            .get("email_verified")
            .filter(|said| !said.is_null())?;
        let is_true = |text: &str| text.eq_ignore_ascii_case("true");
        Some(said.as_bool() == Some(true) || said.as_str().is_some_and(is_true))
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
    pub(super) fn check(&self, nonce: &str, client: &str) -> Result<(), OidcError> {
        let word = |why: &str| Err(OidcError::InvalidToken(why.to_owned()));
        if self.text("nonce") != Some(nonce) {
            return word("it belongs to another login");
        }
        let is_shared = self.0.get("aud").and_then(Value::as_array);
        let is_shared = is_shared.is_some_and(|clients| clients.len() > 1);
        match self.text("azp") {
            Some(party) if party != client => word("it is for another client"),
            None if is_shared => word("it does not say for which client it is"),
            Some(_) | None => Ok(()),
        }
    }

    /// Merges userinfo claims for the same subject. Signed claims take precedence.
    pub(super) fn merge_userinfo(&mut self, more: Self) -> Result<(), OidcError> {
        if more.text("sub") != self.text("sub") {
            return Err(OidcError::Provider(
                "it names two different users".to_owned(),
            ));
        }
        let mut more = more;
        // `email_verified` applies only to the address from the same source.
        if self
            .0
            .get("email")
            .is_some_and(|own| Some(own) != more.0.get("email"))
        {
            more.0.remove("email_verified");
        } else if !self.0.contains_key("email") {
            self.0.remove("email_verified");
        }
        for (name, value) in more.0 {
            self.0.entry(name).or_insert(value);
        }
        Ok(())
    }

    /// Returns the values of a claim that is a string or a list of strings.
    fn strings(&self, claim: &str) -> Vec<&str> {
        match self.get(claim) {
            Some(Value::String(word)) => vec![word],
            Some(Value::Array(words)) => words.iter().filter_map(Value::as_str).collect(),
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
        let mut fit = names.clone().filter_map(User::parse_name);
        let refused = |why: String| {
            let who = names.clone().next().unwrap_or(subject).to_owned();
            let why = why.into();
            Err(AuthenticationError::LoginForbidden { who, why })
        };
        let Some(name) = fit.next() else {
            return refused(
                "the identity provider sent no name that is a valid user name in Umbel".to_owned(),
            );
        };
        if settings.groups_claim == "email" && !claims.has_groups("email") {
            let why = "the identity provider does not confirm that your email address is verified (`email_verified`): verify it there, and log in again";
            return refused(why.to_owned());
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
            let is_elsewhere = claims
                .get("_claim_names")
                .is_some_and(|names| names.get(claim).is_some());
            return refused(if is_elsewhere {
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
                .filter(|mail| User::is_email_address(mail))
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
            let said = claims(json!({ "email": "anna@example.com", "email_verified": flag }));
            assert_eq!(said.has_groups("email"), expected, "{flag}");
        }
        let mut token = claims(json!({ "sub": "1", "email": "anna@example.com" }));
        let other = json!({ "sub": "1", "email": "eve@example.com", "email_verified": true });
        assert!(token.merge_userinfo(claims(other)).is_ok() && !token.has_groups("email"));
    }
}
