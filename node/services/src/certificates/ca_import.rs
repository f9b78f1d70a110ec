//! Validates and encrypts CA keys before they enter the catalog.

use std::{path::Path, time::Duration};

use tokio::time::sleep;
use umbel_core::{
    backoff::{Backoff, Jitter},
    catalog::{Change, ChangeError, Conditions, InvalidField, Kind, REDACTED_SECRET, Verb},
    ids::Name,
    json::{Json, JsonObject, members, write_value},
    provisioning::CaSpec,
};
use umbel_pki::{CERTIFICATE_FILE, KEY_FILE, Signer};

use super::{
    ca::{Signers, key_aad},
    ca_selection::CatalogCa,
};
use crate::catalog::{Refused, SecretCipher, refused};

/// The name of a new cluster's CA.
const DEFAULT_CA_NAME: &str = "default";
/// Initial retry delay. The cluster may not have a quorum yet.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(100),
    max: Duration::from_secs(10),
    jitter: Jitter::None,
};

impl Signers {
    /// Prepares a CA change for storage: checks that the key matches the certificate, and encrypts
    /// a new key.
    pub(crate) async fn encrypt_change(&self, mut change: Change) -> Result<Change, Refused> {
        let name = change.name.clone();
        let (spec, is_merge) = match &mut change.verb {
            Verb::Create(spec) | Verb::Replace(spec) | Verb::Found(spec) => (spec, false),
            Verb::Merge(spec) => (spec, true),
            Verb::Delete | Verb::Revise(_) | Verb::Steer(_) | Verb::Mirror(_) => return Ok(change),
        };
        // Catalog validation rejects a spec that is not an object.
        let Ok(mut said) = members(spec) else {
            return Ok(change);
        };
        let stored = self.stored_ca(&name);
        let text = |member: &str| said.get(member).and_then(Json::as_str);
        let of_now = stored.as_ref().filter(|_| is_merge);
        let of_now = of_now.map(|stored| stored.certificate.as_str());
        let certificate = text("certificate").or(of_now);
        let brought = text("key").filter(|key| *key != REDACTED_SECRET);
        let is_taken_away = said.get("key") == Some(&Json::Null);
        let kept = stored.as_ref().and_then(|stored| stored.key.as_deref());
        let Some(certificate) = certificate else {
            return Ok(change);
        };
        let key = match (brought, kept) {
            (Some(key), _) => key.to_owned(),
            (None, Some(kept)) if !is_taken_away => match self.decrypt_key(&name, kept) {
                Some(key) => key,
                // The stored key is unusable in this cluster and can be replaced at any time.
                None => return Ok(change),
            },
            (None, _) => return Ok(change),
        };
        let pair = Signer::read(certificate, &key);
        if let Err(why) = pair {
            let why = match brought {
                Some(_) => why.to_string(),
                None => format!("{why}: provide the key of this certificate too, or `null`"),
            };
            return Err(invalid("key", why));
        }
        let is_same = || kept.and_then(|kept| self.decrypt_key(&name, kept)).as_ref() == Some(&key);
        if brought.is_none() || is_same() {
            // Re-encrypting the same key would look like a change.
            said.insert("key", Json::Text(REDACTED_SECRET.into()));
        } else {
            let sealed = self.encrypt_key(&name, &key).await?;
            said.insert("key", Json::Text(sealed.into()));
        }
        write_spec(spec, said);
        Ok(change)
    }

    /// Imports the CA whose key is next to `tls.ca`, so that any node can sign with it, unless the
    /// cluster already has a CA that signs for its devices. Previously imported manufacturer CAs do
    /// not count.
    pub(crate) async fn import_local_ca(&self, ca: &Path) {
        let Some(folder) = ca.parent().filter(|_| ca.ends_with(CERTIFICATE_FILE)) else {
            return;
        };
        if !folder.join(KEY_FILE).exists() {
            return;
        }
        let authority = match umbel_pki::CertificateAuthority::load(folder) {
            Ok(authority) => authority,
            Err(error) => {
                tracing::info!(%error, "the local CA can sign only on this machine");
                return;
            },
        };
        let mut retries = 0;
        let signs = |one: &CatalogCa| one.authority.signs_for_all();
        while !self.catalog_cas().iter().any(signs) {
            match self.create_default_ca(authority.signer()).await {
                Ok(()) => {
                    tracing::info!(
                        authority = DEFAULT_CA_NAME,
                        "all nodes now sign with this CA"
                    );
                    return;
                },
                Err(Refused::Rejected(ChangeError::Exists(..))) => return,
                Err(Refused::Rejected(why)) => {
                    tracing::warn!(%why, "cannot import the local CA into the catalog");
                    return;
                },
                Err(error) => tracing::debug!(%error, "cannot import the local CA yet"),
            }
            sleep(BACKOFF.delay(retries, 0)).await;
            retries += 1;
        }
    }

    async fn create_default_ca(&self, signer: &Signer) -> Result<(), Refused> {
        let name =
            Name::parse(DEFAULT_CA_NAME).map_err(|error| Refused::Internal(error.to_string()))?;
        let mut said = JsonObject::default();
        let certificate = signer.certificate().pem.as_str();
        said.insert("certificate", Json::Text(certificate.into()));
        // `tls.ca` still determines which CAs are trusted.
        said.insert("signs_only", Json::Bool(true));
        let key = self.encrypt_key(&name, &signer.key()).await?;
        said.insert("key", Json::Text(key.into()));
        let mut spec = String::new();
        write_spec(&mut spec, said);
        let change = Change {
            kind: Kind::Authority,
            name,
            verb: Verb::Found(spec),
            conditions: Conditions::default(),
            by: "local".to_owned(),
        };
        self.vault.change(change).await.map(drop)
    }

    fn stored_ca(&self, name: &Name) -> Option<CaSpec> {
        let mut found = None;
        self.vault.read(&mut |catalog| {
            let resource = catalog.get(Kind::Authority, name);
            found = resource.and_then(|resource| CaSpec::from_resource(resource));
        });
        found
    }

    async fn encrypt_key(&self, name: &Name, key: &str) -> Result<String, Refused> {
        let with = self.vault.sealing_key().await.map_err(refused)?;
        let sealed =
            SecretCipher::new(&with).and_then(|sealer| sealer.encrypt(&key_aad(name), key));
        sealed.ok_or_else(|| Refused::Internal("the sealing key cannot be used".to_owned()))
    }
}

fn write_spec(spec: &mut String, said: JsonObject) {
    spec.clear();
    write_value(spec, &Json::Object(said));
}

fn invalid(member: &str, detail: impl Into<String>) -> Refused {
    Refused::Rejected(ChangeError::Invalid(InvalidField {
        pointer: format!("/spec/{member}"),
        detail: detail.into(),
    }))
}
