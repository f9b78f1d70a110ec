//! Tokens whose secrets sign requests of AWS clients.
//!
//! Whoever checks such a signature needs the secret itself, and not its hash. So a token that is made for it keeps its secret
//! twice: as a hash, like every token, and sealed with the key of the cluster. Others stay unreadable.

use umbel_core::{
    catalog::{Fault, Kind, Rejected, Verb},
    ids::Name,
    json::{Json, members, write_value},
    users::Token,
};

use super::{
    UserService,
    gatekeeper::{Denied, Secret},
    prepare::stored,
};
use crate::{
    access::Principal,
    catalog::{Prepared, Refused, Sealer, refused},
    certificates::Vault,
};

/// A change of a token as it may be written down: with its secret sealed, if it is to sign and has just been made.
pub async fn with_signing_key(
    vault: &dyn Vault,
    mut prepared: Prepared,
) -> Result<Prepared, Refused> {
    let name = prepared.change.name.clone();
    let (spec, is_merge) = match &mut prepared.change.verb {
        Verb::Create(spec) | Verb::Replace(spec) | Verb::Found(spec) => (spec, false),
        Verb::Merge(spec) => (spec, true),
        Verb::Delete | Verb::Revise(_) | Verb::Steer(_) | Verb::Mirror(_) => return Ok(prepared),
    };
    // What is no object is refused by whoever decides.
    let Ok(mut said) = members(spec) else {
        return Ok(prepared);
    };
    let token = stored(vault, Kind::Token, &name, Token::of).flatten();
    let is_wanted = match said.get("aws") {
        Some(Json::Bool(wanted)) => *wanted,
        None if is_merge => token.as_ref().is_some_and(|token| token.is_for_aws),
        _ => false,
    };
    let has_key = token.is_some_and(|token| token.signing_key.is_some());
    let key = match &prepared.secret {
        Some(secret) if is_wanted => {
            let with = vault.sealing_key().await.map_err(refused)?;
            let sealed = Sealer::new(&with)
                .and_then(|sealer| sealer.seal(&place(&name), secret.reveal()))
                .ok_or_else(|| Refused::Internal("the sealing key cannot be used".to_owned()))?;
            Json::Text(sealed.into())
        },
        None if is_wanted && has_key => return Ok(prepared),
        None if is_wanted => {
            let detail = "only a new secret can sign requests of AWS clients, because the current one is stored only as a hash: add `\"secret\": null` to get another one";
            return Err(Refused::Rejected(Rejected::Invalid(Fault {
                pointer: "/spec/aws".to_owned(),
                detail: detail.to_owned(),
            })));
        },
        _ if has_key => Json::Null,
        _ => return Ok(prepared),
    };
    said.insert("signing_key", key);
    spec.clear();
    write_value(spec, &Json::Object(said));
    Ok(prepared)
}

impl UserService {
    /// Opens what tokens sign with.
    pub(crate) fn with_vault(mut self, vault: std::sync::Arc<dyn Vault>) -> Self {
        self.vault = Some(vault);
        self
    }

    /// Who signs with the token of this name, and with what.
    pub(super) fn signer_of(&self, token: &str) -> Result<(Principal, Secret), Denied> {
        let known = self.directory.known();
        let name = Name::parse(token).ok();
        let pass = name.as_ref().and_then(|name| known.passes.get(name));
        let (Some(name), Some(pass)) = (name, pass) else {
            return Err(unproven("there is no token of this name"));
        };
        let Some(sealed) = pass.signing_key.as_deref() else {
            let why = "this token cannot sign requests of AWS clients: create one with `umbel token create NAME --aws`";
            return Err(unproven(why));
        };
        let principal = self.in_time(&pass.principal, pass.expires_at)?;
        let key = self.vault.as_ref().and_then(|all| all.known_sealing_key());
        let secret = key
            .and_then(|key| Sealer::new(&key))
            .and_then(|sealer| sealer.open(&place(&name), sealed));
        let secret = secret.ok_or_else(|| {
            unproven(
                "the secret of this token was encrypted by another cluster: give it a new secret",
            )
        })?;
        Ok((principal, Secret::new(secret)))
    }
}

/// Where a secret is sealed for.
fn place(name: &Name) -> String {
    format!("token/{name}/signing_key")
}

fn unproven(why: &'static str) -> Denied {
    Denied::Unproven(why.into())
}
