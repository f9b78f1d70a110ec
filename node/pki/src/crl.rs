//! Certificate revocation lists (RFC 5280) for servers that are not ours: who of an authority's devices is not to be trusted.

use std::time::Duration;

use rcgen::{
    CertificateRevocationListParams, KeyIdMethod, RevocationReason, RevokedCertParams, SerialNumber,
};
use rustls_pki_types::CertificateDer;
use time::OffsetDateTime;
use umbel_core::time::Timestamp;
use x509_parser::{certificate::X509Certificate, extensions::ParsedExtension, prelude::FromDer};

use crate::signer::{Signer, SignerError, armoured};

/// Servers refuse everybody once their list is older: so long may nobody fetch it.
pub const LIST_LIFE: Duration = Duration::from_hours(24 * 7);

/// A certificate that is on the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its serial number in hex.
    pub serial: String,
    /// Since when it is refused.
    pub since: Timestamp,
    /// It may be good again.
    pub is_on_hold: bool,
}

impl Signer {
    /// The list of those that this authority signed and that are refused, as DER. What has no serial number cannot be named.
    pub fn revocation_list(
        &self,
        refused: &[Listed],
        now: Timestamp,
    ) -> Result<Vec<u8>, SignerError> {
        let listed = refused.iter().filter_map(|one| {
            Some(RevokedCertParams {
                serial_number: SerialNumber::from(bytes(&one.serial)?),
                revocation_time: moment(one.since),
                reason_code: one.is_on_hold.then_some(RevocationReason::CertificateHold),
                invalidity_date: None,
            })
        });
        let list = CertificateRevocationListParams {
            this_update: moment(now),
            next_update: moment(now + LIST_LIFE),
            // Any node signs: the time rises without asking the others.
            crl_number: SerialNumber::from(now.seconds()),
            issuing_distribution_point: None,
            revoked_certs: listed.collect(),
            key_identifier_method: key_identifier(&self.certificate().der),
        };
        // The issuer follows the version and the algorithm.
        self.as_issuer(list.signed_by(self.issuer())?.der(), 2)
    }
}

/// A list as it stands in files.
pub fn revocation_list_pem(list: &[u8]) -> String {
    armoured("X509 CRL", list)
}

/// The name of the authority's key as its certificate says it: readers compare it.
fn key_identifier(certificate: &CertificateDer<'_>) -> KeyIdMethod {
    let parsed = X509Certificate::from_der(certificate).ok();
    let said = parsed.and_then(|(_, parsed)| {
        let mut extensions = parsed.extensions().iter();
        extensions.find_map(|one| {
            if let ParsedExtension::SubjectKeyIdentifier(key) = one.parsed_extension() {
                Some(key.0.to_vec())
            } else {
                None
            }
        })
    });
    said.map_or(KeyIdMethod::Sha256, KeyIdMethod::PreSpecified)
}

fn bytes(hex: &str) -> Option<Vec<u8>> {
    hex::decode(hex).ok().filter(|bytes| !bytes.is_empty())
}

fn moment(at: Timestamp) -> OffsetDateTime {
    OffsetDateTime::UNIX_EPOCH + Duration::from_secs(at.seconds())
}

#[cfg(test)]
mod tests {
    use umbel_core::ids::DeviceId;
    use x509_parser::revocation_list::CertificateRevocationList;

    use super::*;
    use crate::Bearer;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    #[test]
    fn a_list_names_who_is_refused_and_is_signed_by_the_authority() {
        let signer = Signer::create("ours", NOW).unwrap();
        let device = DeviceId::parse("cam-1").unwrap();
        let (issued, _key) = signer.issue_device(&device, LIST_LIFE, NOW).unwrap();
        let serial = Bearer::of(&issued.der).unwrap().serial;
        let listed = |serial: &str, is_on_hold| Listed {
            serial: serial.to_owned(),
            since: NOW,
            is_on_hold,
        };
        let refused = [
            listed(&serial, false),
            listed("00ff", true),
            listed("", false),
        ];
        let list = signer.revocation_list(&refused, NOW).unwrap();
        let (_, read) = CertificateRevocationList::from_der(&list).unwrap();
        let (_, authority) = X509Certificate::from_der(&signer.certificate().der).unwrap();
        read.verify_signature(authority.public_key()).unwrap();
        let serials = read.iter_revoked_certificates();
        let serials: Vec<_> = serials.map(|one| one.raw_serial().to_vec()).collect();
        assert_eq!(serials, [bytes(&serial).unwrap(), vec![0, 0xff]]);
        let none = signer.revocation_list(&[], NOW).unwrap();
        let (_, none) = CertificateRevocationList::from_der(&none).unwrap();
        assert_eq!(none.iter_revoked_certificates().count(), 0);
    }
}
