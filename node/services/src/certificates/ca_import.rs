//! Keys on their way into the catalog.

use std::{path::Path, time::Duration};

use tokio::time::sleep;
use umbel_core::{
    backoff::{Backoff, Jitter},
    catalog::{Change, Conditions, Fault, Kind, Rejected, SHOWN, Verb},
    ids::Name,
    json::{Json, Members, members, write_value},
    provisioning::Authority,
};
use umbel_pki::{CERTIFICATE_FILE, KEY_FILE, Signer};

use super::{
    ca::{Signers, place},
    ca_selection::Known,
};
use crate::catalog::{Refused, Sealer, refused};

/// What the authority of a new cluster is called.
const FIRST: &str = "default";
/// Between two tries: the cluster may have no majority yet.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(100),
    max: Duration::from_secs(10),
    jitter: Jitter::None,
};

impl Signers {
    /// A change of an authority as it may be written down: its key is sealed, if it brings one, and belongs to its
    /// certificate.
    pub(crate) async fn sealed(&self, mut change: Change) -> Result<Change, Refused> {
        let name = change.name.clone();
        let (spec, is_merge) = match &mut change.verb {
            Verb::Create(spec) | Verb::Replace(spec) | Verb::Found(spec) => (spec, false),
            Verb::Merge(spec) => (spec, true),
            Verb::Delete | Verb::Revise(_) | Verb::Steer(_) | Verb::Mirror(_) => return Ok(change),
        };
        // What is no object is refused by whoever decides.
        let Ok(mut said) = members(spec) else {
            return Ok(change);
        };
        let stored = self.stored(&name);
        let text = |member: &str| said.get(member).and_then(Json::text);
        let of_now = stored.as_ref().filter(|_| is_merge);
        let of_now = of_now.map(|stored| stored.certificate.as_str());
        let certificate = text("certificate").or(of_now);
        let brought = text("key").filter(|key| *key != SHOWN);
        let is_taken_away = said.get("key") == Some(&Json::Null);
        let kept = stored.as_ref().and_then(|stored| stored.key.as_deref());
        let Some(certificate) = certificate else {
            return Ok(change);
        };
        let key = match (brought, kept) {
            (Some(key), _) => key.to_owned(),
            (None, Some(kept)) if !is_taken_away => match self.open(&name, kept) {
                Some(key) => key,
                // Nobody can use it here, and it can be replaced at any time.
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
        let is_same = || kept.and_then(|kept| self.open(&name, kept)).as_ref() == Some(&key);
        if brought.is_none() || is_same() {
            // Sealed anew it would look like another one.
            said.insert("key", Json::Text(SHOWN.into()));
        } else {
            let sealed = self.seal(&name, &key).await?;
            said.insert("key", Json::Text(sealed.into()));
        }
        write(spec, said);
        Ok(change)
    }

    /// Takes over the authority whose key lies beside `tls.ca`, if the cluster has none that signs for its devices: any node
    /// signs with it then. Those of makers, which somebody may have brought before, do not.
    pub(crate) async fn take_over(&self, ca: &Path) {
        let Some(folder) = ca.parent().filter(|_| ca.ends_with(CERTIFICATE_FILE)) else {
            return;
        };
        if !folder.join(KEY_FILE).exists() {
            return;
        }
        let authority = match umbel_pki::Authority::load(folder) {
            Ok(authority) => authority,
            Err(error) => {
                tracing::info!(%error, "the local CA can sign only on this machine");
                return;
            },
        };
        let mut retries = 0;
        let signs = |one: &Known| one.authority.signs_for_all();
        while !self.authorities().iter().any(signs) {
            match self.found(authority.signer()).await {
                Ok(()) => {
                    tracing::info!(authority = FIRST, "all nodes now sign with this CA");
                    return;
                },
                Err(Refused::Rejected(Rejected::Exists(..))) => return,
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

    async fn found(&self, signer: &Signer) -> Result<(), Refused> {
        let name = Name::parse(FIRST).map_err(|error| Refused::Internal(error.to_string()))?;
        let mut said = Members::default();
        let certificate = signer.certificate().pem.as_str();
        said.insert("certificate", Json::Text(certificate.into()));
        // Whoever changes `tls.ca` goes on deciding who is trusted.
        said.insert("signs_only", Json::Bool(true));
        let key = self.seal(&name, &signer.key()).await?;
        said.insert("key", Json::Text(key.into()));
        let mut spec = String::new();
        write(&mut spec, said);
        let change = Change {
            kind: Kind::Authority,
            name,
            verb: Verb::Found(spec),
            conditions: Conditions::default(),
            by: "local".to_owned(),
        };
        self.vault.change(change).await.map(drop)
    }

    fn stored(&self, name: &Name) -> Option<Authority> {
        let mut found = None;
        self.vault.read(&mut |catalog| {
            let resource = catalog.get(Kind::Authority, name);
            found = resource.and_then(|resource| Authority::of(resource));
        });
        found
    }

    async fn seal(&self, name: &Name, key: &str) -> Result<String, Refused> {
        let with = self.vault.sealing_key().await.map_err(refused)?;
        let sealed = Sealer::new(&with).and_then(|sealer| sealer.seal(&place(name), key));
        sealed.ok_or_else(|| Refused::Internal("the sealing key cannot be used".to_owned()))
    }
}

fn write(spec: &mut String, said: Members) {
    spec.clear();
    write_value(spec, &Json::Object(said));
}

fn invalid(member: &str, detail: impl Into<String>) -> Refused {
    Refused::Rejected(Rejected::Invalid(Fault {
        pointer: format!("/spec/{member}"),
        detail: detail.into(),
    }))
}
