//! The authority of a site. Its key is made there and stays there; the cloud signs it, and trusts it for that site's devices.

use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde_json::json;
use umbel_core::{
    catalog::{Change, Conditions, Kind, Rejected, Verb},
    certificates::CertificateId,
    ids::Name,
    time::Timestamp,
};
use umbel_pki::{
    Period, Signer, SigningRequest, certificate_id, pem, site_authority_name, subject,
};

use super::{
    SiteService,
    dialer::Dialer,
    model::LinkError,
    wire::{Call, Reply, unfitting},
};
use crate::{
    catalog::{Refused, refused},
    certificates::{OF_LINK, OF_RETIRED},
};

/// Who is said to have changed it.
const BY: &str = "$site-link";

fn change(name: &str, verb: Verb) -> Result<Change, LinkError> {
    Ok(Change {
        kind: Kind::Authority,
        name: Name::parse(name).map_err(|why| LinkError::Conflict(why.to_string()))?,
        verb,
        conditions: Conditions::default(),
        by: BY.to_owned(),
    })
}

impl SiteService {
    /// Its certificate, as this end has it.
    pub(super) fn authority_of(&self, site: &str) -> Option<CertificateDer<'static>> {
        let all = self.signers.authorities();
        let found = all
            .iter()
            .find(|one| one.name.as_str().strip_prefix(OF_LINK) == Some(site));
        found.map(|one| one.certificate.clone())
    }

    fn is_due(&self, certificate: &CertificateDer<'_>) -> bool {
        Period::of(certificate).is_ok_and(|period| period.renewal_due() <= self.signers.now())
    }

    async fn store_authority(&self, site: &str, verb: Verb) -> Result<(), LinkError> {
        self.change_authority(&format!("{OF_LINK}{site}"), verb)
            .await
    }

    async fn change_authority(&self, name: &str, verb: Verb) -> Result<(), LinkError> {
        let change = self.signers.sealed(change(name, verb)?).await?;
        self.certificates
            .catalog
            .change(change)
            .await
            .map_err(refused)?;
        Ok(())
    }

    /// At the site: makes it if there is none, and has the cloud sign it unless that trusts it and its end is far.
    pub(super) async fn keep_authority(
        &self,
        dialer: &Dialer,
        trusted: Option<CertificateId>,
    ) -> Result<(), LinkError> {
        let site = dialer.site();
        let own = if let Some(own) = self.authority_of(site) {
            own
        } else {
            // The key is stored before anybody trusts it. What it signs stays good: the cloud signs the same name and key.
            let signer = Signer::create(&site_authority_name(site), self.signers.now());
            let signer = signer.map_err(|why| LinkError::Conflict(why.to_string()))?;
            let description = "Signs the devices of this site, for here and for the cloud";
            let spec = json!({"description": description, "certificate": signer.certificate().pem, "key": signer.key()});
            self.store_authority(site, Verb::Create(spec.to_string()))
                .await?;
            signer.certificate().der.clone()
        };
        if trusted == Some(certificate_id(&own)) && !self.is_due(&own) {
            return Ok(());
        }
        let Reply::Certified(certificate) = dialer.call(&Call::Certify(pem(&own))).await? else {
            return Err(unfitting());
        };
        let patch = json!({ "certificate": certificate });
        self.store_authority(site, Verb::Merge(patch.to_string()))
            .await
    }

    /// In the cloud: trusts the key of a certificate for a site, and gives back the certificate for it.
    pub(super) async fn certify(&self, site: &str, shown: &str) -> Result<String, LinkError> {
        let wrong = |why: &str| LinkError::Invalid("#", format!("the CA of the site: {why}"));
        let shown = CertificateDer::from_pem_slice(shown.as_bytes())
            .map_err(|_foreign| wrong("it is not a certificate"))?;
        let request =
            SigningRequest::of_certificate(&shown).map_err(|why| wrong(&why.to_string()))?;
        if subject(&shown) != site_authority_name(site) {
            return Err(wrong("it has another name"));
        }
        let mut known = self.authority_of(site);
        if let Some(replaced) = known.take_if(|known| !request.is_for_key_of(known)) {
            self.retire(site, &replaced).await?;
        }
        let end = |certificate: &CertificateDer<'_>| Period::of(certificate).ok().map(Period::end);
        // Where no authority may sign others, the site's is trusted as it signed itself.
        let next = self
            .signers
            .sign_site(site, &request)
            .map_or(shown, |signed| signed.der);
        if let Some(known) = known.filter(|known| !self.is_due(known) || end(&next) <= end(known)) {
            return Ok(pem(&known));
        }
        let description = "Signs at a linked site, which has its key";
        let spec = json!({"description": description, "certificate": pem(&next), "site": site, "only_site": true});
        self.store_authority(site, Verb::Replace(spec.to_string()))
            .await?;
        Ok(pem(&next))
    }

    /// In the cloud: keeps trusting the CA of a site's previous machine, whose certificates the devices still have.
    async fn retire(&self, site: &str, certificate: &CertificateDer<'_>) -> Result<(), LinkError> {
        for (name, end) in self.retired(site) {
            if end.is_some_and(|end| end < self.signers.now()) {
                self.delete_authority(&name).await?;
            }
        }
        let name = format!(
            "{OF_RETIRED}{:.16}",
            certificate_id(certificate).to_string()
        );
        let description = "Signed devices on a previous machine of the site. Delete it if that machine was stolen.";
        let spec = json!({"description": description, "certificate": pem(certificate), "site": site, "only_site": true});
        self.change_authority(&name, Verb::Replace(spec.to_string()))
            .await
    }

    /// The names of a site's retired CAs, and when they expire.
    fn retired(&self, site: &str) -> Vec<(String, Option<Timestamp>)> {
        let all = self.signers.authorities();
        let retired = all.iter().filter(|one| {
            one.name.as_str().starts_with(OF_RETIRED)
                && one.authority.site.as_ref().map(Name::as_str) == Some(site)
        });
        retired
            .map(|one| {
                (
                    one.name.to_string(),
                    Period::of(&one.certificate).ok().map(Period::end),
                )
            })
            .collect()
    }

    /// In the cloud: deletes the site's current and retired CAs, which invalidates their certificates.
    pub(super) async fn distrust(&self, site: &str) -> Result<(), LinkError> {
        for (name, _) in self.retired(site) {
            self.delete_authority(&name).await?;
        }
        self.delete_authority(&format!("{OF_LINK}{site}")).await
    }

    async fn delete_authority(&self, name: &str) -> Result<(), LinkError> {
        match self.change_authority(name, Verb::Delete).await {
            Err(LinkError::Catalog(Refused::Rejected(Rejected::NotFound(..)))) => Ok(()),
            other => other,
        }
    }
}
