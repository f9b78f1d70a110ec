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
use crate::catalog::{Refused, SecretCipher, map_catalog_error};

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
            Verb::Create(spec) | Verb::Replace(spec) | Verb::CreateFirst(spec) => (spec, false),
            Verb::Merge(spec) => (spec, true),
            Verb::Delete | Verb::EditVersions(_) | Verb::ControlRollout(_) | Verb::Mirror(_) => {
                return Ok(change);
            },
        };
        // Catalog validation rejects a spec that is not an object.
        let Ok(mut fields) = members(spec) else {
            return Ok(change);
        };

        let stored = self.stored_ca(&name);
        let string_field = |field: &str| fields.get(field).and_then(Json::as_str);
        let inherited_certificate = stored.as_ref().filter(|_| is_merge);
        let inherited_certificate = inherited_certificate.map(|stored| stored.certificate.as_str());
        let certificate = string_field("certificate").or(inherited_certificate);
        let new_key = string_field("key").filter(|key| *key != REDACTED_SECRET);
        let is_key_removed = fields.get("key") == Some(&Json::Null);
        let stored_key = stored.as_ref().and_then(|stored| stored.key.as_deref());

        let Some(certificate) = certificate else {
            return Ok(change);
        };
        let key = match (new_key, stored_key) {
            (Some(key), _) => key.to_owned(),
            (None, Some(stored_key)) if !is_key_removed => {
                match self.decrypt_key(&name, stored_key) {
                    Some(key) => key,
                    // The stored key is unusable in this cluster and can be replaced at any time.
                    None => return Ok(change),
                }
            },
            (None, _) => return Ok(change),
        };

        let signer = Signer::read(certificate, &key);
        if let Err(error) = signer {
            let error = match new_key {
                Some(_) => error.to_string(),
                None => format!("{error}: provide the key of this certificate too, or `null`"),
            };
            return Err(invalid("key", error));
        }

        let is_key_unchanged = || {
            stored_key
                .and_then(|stored_key| self.decrypt_key(&name, stored_key))
                .as_ref()
                == Some(&key)
        };
        if new_key.is_none() || is_key_unchanged() {
            // Re-encrypting the same key would look like a change.
            fields.insert("key", Json::Text(REDACTED_SECRET.into()));
        } else {
            let encrypted = self.encrypt_key(&name, &key).await?;
            fields.insert("key", Json::Text(encrypted.into()));
        }
        write_spec(spec, fields);
        Ok(change)
    }

    /// Imports the CA whose key is next to `tls.ca`, so that any node can sign with it, unless the
    /// cluster already has a CA that signs for its devices. Previously imported manufacturer CAs do
    /// not count.
    pub(crate) async fn import_local_ca(&self, ca_file: &Path) {
        let Some(folder) = ca_file
            .parent()
            .filter(|_| ca_file.ends_with(CERTIFICATE_FILE))
        else {
            return;
        };
        if !folder.join(KEY_FILE).exists() {
            return;
        }

        let local_ca = match umbel_pki::CertificateAuthority::load(folder) {
            Ok(local_ca) => local_ca,
            Err(error) => {
                tracing::info!(%error, "the local CA can sign only on this machine");
                return;
            },
        };

        let mut retries = 0;
        let signs_for_all = |catalog_ca: &CatalogCa| catalog_ca.spec.signs_for_all();
        while !self.catalog_cas().iter().any(signs_for_all) {
            match self.create_default_ca(local_ca.signer()).await {
                Ok(()) => {
                    tracing::info!(
                        authority = DEFAULT_CA_NAME,
                        "all nodes now sign with this CA"
                    );
                    return;
                },
                Err(Refused::Rejected(ChangeError::Exists(..))) => return,
                Err(Refused::Rejected(rejection)) => {
                    tracing::warn!(why = %rejection, "cannot import the local CA into the catalog");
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

        let mut fields = JsonObject::default();
        let certificate = signer.certificate().pem.as_str();
        fields.insert("certificate", Json::Text(certificate.into()));
        // `tls.ca` still determines which CAs are trusted.
        fields.insert("signs_only", Json::Bool(true));
        let key = self.encrypt_key(&name, &signer.key()).await?;
        fields.insert("key", Json::Text(key.into()));

        let mut spec = String::new();
        write_spec(&mut spec, fields);
        let change = Change {
            kind: Kind::Authority,
            name,
            verb: Verb::CreateFirst(spec),
            conditions: Conditions::default(),
            caller: "local".to_owned(),
        };
        self.vault.change(change).await.map(drop)
    }

    fn stored_ca(&self, name: &Name) -> Option<CaSpec> {
        let mut spec = None;
        self.vault.read(&mut |catalog| {
            let resource = catalog.get(Kind::Authority, name);
            spec = resource.and_then(|resource| CaSpec::from_resource(resource));
        });
        spec
    }

    async fn encrypt_key(&self, name: &Name, key: &str) -> Result<String, Refused> {
        let sealing_key = self.vault.sealing_key().await.map_err(map_catalog_error)?;
        let encrypted =
            SecretCipher::new(&sealing_key).and_then(|cipher| cipher.encrypt(&key_aad(name), key));
        encrypted.ok_or_else(|| Refused::Internal("the sealing key cannot be used".to_owned()))
    }
}

fn write_spec(spec: &mut String, fields: JsonObject) {
    spec.clear();
    write_value(spec, &Json::Object(fields));
}

fn invalid(field: &str, detail: impl Into<String>) -> Refused {
    Refused::Rejected(ChangeError::Invalid(InvalidField {
        pointer: format!("/spec/{field}"),
        detail: detail.into(),
    }))
}
