//! Verifies signed JSON Web Tokens (RFC 7515, 7519 and 8725), for authorizers and OIDC logins.

mod keys;
#[cfg(test)]
pub(crate) mod tests;

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde_json::Value;
use thiserror::Error;
use umbel_core::{authorizers::numeric_date, json::truncate_for_display, time::Timestamp};

use self::keys::Algorithm;
pub(crate) use self::keys::KeySet;

/// Tolerated difference between the clocks of the issuer and the node.
const CLOCK_SKEW: Duration = Duration::from_mins(1);
/// Values of `typ` for tokens that do not authenticate their holder.
const FOREIGN_TYPES: [&str; 5] = [
    "logout+jwt",
    "secevent+jwt",
    "dpop+jwt",
    "token-introspection+jwt",
    "oauth-authz-req+jwt",
];
/// Marks a logout token, whose `typ` is optional.
const LOGOUT_EVENT: &str = "http://schemas.openid.net/event/backchannel-logout";
/// Maximum length of a claim in an error message. Issuer URLs often differ only at their end.
const QUOTED_CHARS_MAX: usize = 200;

pub(crate) struct ExpectedClaims<'a> {
    pub(crate) issuer: &'a str,
    pub(crate) audience: &'a str,
    /// The claim that must contain `audience`.
    pub(crate) audience_claim: &'a str,
    pub(crate) now: Timestamp,
}

/// A token with an acceptable header and claims. Only [`Self::verify`] reveals the claims.
pub(crate) struct UnverifiedToken<'a> {
    algorithm: &'static Algorithm,
    key_id: Option<String>,
    signing_input: &'a str,
    signature: Vec<u8>,
    claims: Value,
}

#[derive(Debug, PartialEq, Eq, Error)]
pub(crate) enum SignatureError {
    #[error("the key set has no key for the token's `kid` {0:?}")]
    UnknownKey(String),
    #[error("the key cannot verify {algorithm} signatures, because of its `{field}`")]
    UnsuitableKey {
        algorithm: &'static str,
        field: &'static str,
    },
    #[error("the token's signature is wrong")]
    Mismatch,
}

impl<'a> UnverifiedToken<'a> {
    /// Runs the checks that need no key, so that an expired or foreign token causes no download.
    pub(crate) fn parse(text: &'a str, expected: &ExpectedClaims<'_>) -> Result<Self, String> {
        const MALFORMED: &str = "the token is not a signed JWT with three base64url parts";
        let (signing_input, signature) = text.rsplit_once('.').ok_or(MALFORMED)?;
        let (header, claims) = signing_input.split_once('.').ok_or(MALFORMED)?;
        let header = decode_object(header).ok_or(MALFORMED)?;
        let claims = decode_object(claims).ok_or(MALFORMED)?;
        let signature = URL_SAFE_NO_PAD.decode(signature).or(Err(MALFORMED))?;

        let algorithm = check_header(&header)?;
        expected.check_parties(&claims)?;
        expected.check_times(&claims)?;
        Ok(Self {
            algorithm,
            key_id: header.get("kid").and_then(Value::as_str).map(str::to_owned),
            signing_input,
            signature,
            claims,
        })
    }

    /// Returns the claims if one of `keys` signed the token.
    pub(crate) fn verify(&self, keys: &KeySet) -> Result<&Value, SignatureError> {
        keys.verify(self).map(|()| &self.claims)
    }
}

fn decode_object(part: &str) -> Option<Value> {
    let bytes = URL_SAFE_NO_PAD.decode(part).ok()?;
    serde_json::from_slice(&bytes).ok().filter(Value::is_object)
}

fn check_header(header: &Value) -> Result<&'static Algorithm, String> {
    if !header["crit"].is_null() || header["b64"] == false {
        return Err("the token's header requires an extension that is not supported".to_owned());
    }

    let media_type = header["typ"]
        .as_str()
        .unwrap_or_default()
        .to_ascii_lowercase();
    let media_type = media_type.trim_start_matches("application/");
    if FOREIGN_TYPES.contains(&media_type) {
        return Err(format!(
            "a token with the `typ` {media_type} is not a credential"
        ));
    }

    let name = header["alg"].as_str().unwrap_or_default();
    Algorithm::find(name).ok_or_else(|| {
        format!(
            "the token's algorithm {:?} is not supported: select an RSA, P-256, P-384 or Ed25519 signing key at the provider",
            truncate_for_display(name)
        )
    })
}

impl ExpectedClaims<'_> {
    fn check_parties(&self, claims: &Value) -> Result<(), String> {
        for (name, expected, problem) in [
            ("iss", self.issuer, "from another issuer"),
            (self.audience_claim, self.audience, "for another client"),
        ] {
            let claim = &claims[name];
            if !equals_or_contains(claim, expected) {
                let actual = claims
                    .get(name)
                    .map_or_else(|| "missing".to_owned(), Value::to_string);
                return Err(format!(
                    "the token is {problem}: `{name}` is {actual:.QUOTED_CHARS_MAX$}, but must be {expected:?}"
                ));
            }
        }

        if claims["events"].get(LOGOUT_EVENT).is_some() {
            return Err("a logout token is not a credential".to_owned());
        }
        if !claims["sub"].is_string() {
            return Err("the token has no `sub` of the type string".to_owned());
        }
        Ok(())
    }

    fn check_times(&self, claims: &Value) -> Result<(), String> {
        let expiry = numeric_date(claims, "exp")?.ok_or("the token has no `exp`")?;
        if expiry + CLOCK_SKEW < self.now {
            return Err(format!("the token expired at {}", expiry.rfc3339()));
        }
        if let Some(not_before) = numeric_date(claims, "nbf")?
            && self.now + CLOCK_SKEW < not_before
        {
            return Err(format!(
                "the token is not valid before {}",
                not_before.rfc3339()
            ));
        }
        Ok(())
    }
}

/// Returns whether `value` is `text`, or a list that contains it.
fn equals_or_contains(value: &Value, text: &str) -> bool {
    value == text
        || value
            .as_array()
            .is_some_and(|items| items.iter().any(|item| item == text))
}
