//! Checks whether a certificate may be used for enrollment, with errors that explain how to fix it.

use rustls::pki_types::CertificateDer;
use umbel_core::{ids::Name, provisioning::JitTemplate};
use umbel_pki::{certificate_id, template_of_claim, verify_client};

use super::{issuance::EnrolmentMethod, issuer::CertificateIssuer};
use crate::identity::InvalidCertificate;

impl CertificateIssuer {
    /// Checks that a bootstrap certificate is currently valid for `template`, or for enrollment
    /// without a template.
    pub(super) fn check_claim(
        &self,
        chain: &[CertificateDer<'_>],
        template: Option<&Name>,
    ) -> Result<(), String> {
        self.check_not_revoked(chain)?;
        let result = self
            .signers
            .trusted_cas
            .validate_bootstrap(chain, self.signers.now());
        let validated_chain = result.map_err(|(_, error)| match error {
            InvalidCertificate::Untrusted => {
                "no bootstrap CA signed the certificate: `umbel ca --dir FOLDER import NAME --bootstrap` adds one"
                    .to_owned()
            },
            InvalidCertificate::NoSubject | InvalidCertificate::NotYetValid(_) | InvalidCertificate::Expired(_) => error.to_string(),
        })?;

        match template_of_claim(&validated_chain.leaf_identity.common_name) {
            Some(claim_template) if Some(claim_template) != template.map(Name::as_str) => Err(
                format!("the certificate is for the template `{claim_template}` only"),
            ),
            Some(_) | None => Ok(()),
        }
    }

    /// Verifies a chain and returns the provisioning method through which it could use `template`.
    pub(super) fn provisioning_method(
        &self,
        chain: &[CertificateDer<'_>],
        template: &Name,
    ) -> Result<EnrolmentMethod, String> {
        let method = if let Some(ca) = self.signers.registering_ca(chain) {
            self.check_not_revoked(chain)?;
            let name = ca.name;
            let jit_settings = ca.first_connect;
            if !jit_settings.registers() {
                return Err(format!(
                    "the CA `{name}` does not accept new devices: it must be active and have `newcomers: register`"
                ));
            }
            if jit_settings.template != Some(JitTemplate::Named(template.clone())) {
                return Err(format!(
                    "the CA `{name}` of the certificate does not have `template: {template}`"
                ));
            }
            EnrolmentMethod::FirstConnect
        } else {
            self.check_claim(chain, Some(template))?;
            EnrolmentMethod::Claim
        };

        let cas = self.signers.catalog_cas();
        let roots: Vec<_> = cas
            .iter()
            .map(|catalog_ca| catalog_ca.certificate.clone())
            .collect();
        verify_client(&roots, chain, self.signers.now()).map_err(|error| {
            format!("the TLS handshake would fail ({error}): a client needs a valid X.509 v3 certificate that is not a CA certificate and allows clientAuth")
        })?;
        Ok(method)
    }

    fn check_not_revoked(&self, chain: &[CertificateDer<'_>]) -> Result<(), String> {
        match chain
            .first()
            .map(|certificate| certificate_id(certificate).to_string())
        {
            Some(id) if self.access.is_certificate_revoked(&id) => Err(format!(
                "the certificate {id} is revoked or inactive: the device needs another one"
            )),
            Some(_) | None => Ok(()),
        }
    }
}
