//! Tokens whose secrets sign requests of AWS clients.
//!
//! Verifying such a signature requires the secret, not its hash. A signing token therefore stores
//! its secret twice: hashed, like every token, and encrypted with the cluster key. The secrets of
//! other tokens cannot be recovered.

use umbel_core::{
    catalog::{ChangeError, InvalidField, Kind, REDACTED_SECRET, Verb},
    ids::Name,
    json::{Json, members, write_value},
    users::Token,
};

use super::{
    UserService,
    gatekeeper::{AuthenticationError, Secret},
    prepare::read_stored,
};
use crate::{
    access::Principal,
    catalog::{PreparedChange, Refused, SecretCipher, map_catalog_error},
    certificates::Vault,
};

/// Adds the encrypted secret to a change that gives a signing token a new secret.
pub async fn with_signing_key(
    vault: &dyn Vault,
    mut prepared: PreparedChange,
) -> Result<PreparedChange, Refused> {
    let name = prepared.change.name.clone();
    let (spec, is_merge) = match &mut prepared.change.verb {
        Verb::Create(spec) | Verb::Replace(spec) | Verb::CreateFirst(spec) => (spec, false),
        Verb::Merge(spec) => (spec, true),
        Verb::Delete | Verb::EditVersions(_) | Verb::ControlRollout(_) | Verb::Mirror(_) => {
            return Ok(prepared);
        },
    };
    // Catalog validation rejects a spec that is not an object.
    let Ok(mut fields) = members(spec) else {
        return Ok(prepared);
    };

    let token = read_stored(vault, Kind::Token, &name, Token::from_resource).flatten();
    let is_for_aws = match fields.get("aws") {
        Some(Json::Bool(flag)) => *flag,
        None if is_merge => token.as_ref().is_some_and(|token| token.is_for_aws),
        _ => false,
    };
    let has_key = token.is_some_and(|token| token.signing_key.is_some());

    let key = match &prepared.secret {
        Some(secret) if is_for_aws => {
            let encryption_key = vault.sealing_key().await.map_err(map_catalog_error)?;
            let encrypted = SecretCipher::new(&encryption_key)
                .and_then(|cipher| cipher.encrypt(&encryption_context(&name), secret.reveal()))
                .ok_or_else(|| Refused::Internal("the sealing key cannot be used".to_owned()))?;
            Json::Text(encrypted.into())
        },
        // The placeholder keeps the stored key, which a submitted `null` would remove.
        None if is_for_aws && has_key => Json::Text(REDACTED_SECRET.into()),
        None if is_for_aws => {
            let detail = "only a new secret can sign requests of AWS clients, because the current one is stored only as a hash: add `\"secret\": null` to get another one";
            return Err(Refused::Rejected(ChangeError::Invalid(InvalidField {
                pointer: "/spec/aws".to_owned(),
                detail: detail.to_owned(),
            })));
        },
        _ if has_key => Json::Null,
        _ => return Ok(prepared),
    };

    fields.insert("signing_key", key);
    spec.clear();
    write_value(spec, &Json::Object(fields));
    Ok(prepared)
}

impl UserService {
    /// Sets the vault that decrypts signing keys.
    pub(crate) fn with_vault(mut self, vault: std::sync::Arc<dyn Vault>) -> Self {
        self.vault = Some(vault);
        self
    }

    /// Returns the principal and the signing secret of a token.
    pub(super) fn signer_of(
        &self,
        token_name: &str,
    ) -> Result<(Principal, Secret), AuthenticationError> {
        let snapshot = self.directory.snapshot();
        let name = Name::parse(token_name).ok();
        let cached_token = name.as_ref().and_then(|name| snapshot.tokens.get(name));
        let (Some(name), Some(cached_token)) = (name, cached_token) else {
            return Err(unauthenticated("there is no token of this name"));
        };

        let Some(encrypted_key) = cached_token.signing_key.as_deref() else {
            let reason = "this token cannot sign requests of AWS clients: create one with `umbel token create NAME --aws`";
            return Err(unauthenticated(reason));
        };
        let principal = self.check_expiry(&cached_token.principal, cached_token.expires_at)?;
        if principal.customer().is_some() {
            return Err(unauthenticated("an end user cannot use the AWS API"));
        }

        let key = self
            .vault
            .as_ref()
            .and_then(|vault| vault.known_sealing_key());
        let secret = key
            .and_then(|key| SecretCipher::new(&key))
            .and_then(|cipher| cipher.decrypt(&encryption_context(&name), encrypted_key));
        let secret = secret.ok_or_else(|| {
            unauthenticated(
                "the secret of this token was encrypted by another cluster: give it a new secret",
            )
        })?;
        Ok((principal, Secret::new(secret)))
    }
}

/// Returns the context to which the encrypted secret is bound.
fn encryption_context(name: &Name) -> String {
    format!("token/{name}/signing_key")
}

fn unauthenticated(reason: &'static str) -> AuthenticationError {
    AuthenticationError::Unauthenticated(reason.into())
}
