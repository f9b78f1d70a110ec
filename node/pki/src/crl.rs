//! Certificate revocation lists (RFC 5280) for third-party servers.

use std::time::Duration;

use rcgen::{
    CertificateRevocationListParams, KeyIdMethod, RevocationReason, RevokedCertParams, SerialNumber,
};
use rustls_pki_types::CertificateDer;
use time::OffsetDateTime;
use umbel_core::time::Timestamp;
use x509_parser::{certificate::X509Certificate, extensions::ParsedExtension, prelude::FromDer};

use crate::signer::{Signer, SignerError, encode_pem};

/// Servers reject all clients once their CRL is older than this, so they must fetch it more often.
pub const CRL_VALIDITY: Duration = Duration::from_hours(24 * 7);

/// A revoked certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CrlEntry {
    /// Serial number in hex.
    pub serial: String,
    /// Revocation time.
    pub revoked_at: Timestamp,
    /// The revocation is reversible (`certificateHold`).
    pub is_on_hold: bool,
}

impl Signer {
    /// Signs a CRL for certificates of this CA and returns it as DER. Skips entries without a
    /// serial number.
    pub fn revocation_list(
        &self,
        entries: &[CrlEntry],
        now: Timestamp,
    ) -> Result<Vec<u8>, SignerError> {
        let revoked = entries.iter().filter_map(|entry| {
            Some(RevokedCertParams {
                serial_number: SerialNumber::from(decode_hex(&entry.serial)?),
                revocation_time: to_datetime(entry.revoked_at),
                reason_code: entry
                    .is_on_hold
                    .then_some(RevocationReason::CertificateHold),
                invalidity_date: None,
            })
        });

        let params = CertificateRevocationListParams {
            this_update: to_datetime(now),
            next_update: to_datetime(now + CRL_VALIDITY),
            // Any node can sign a CRL. The time increases without coordination.
            crl_number: SerialNumber::from(now.seconds()),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: key_identifier(&self.certificate().der),
        };

        // The issuer follows the version and the algorithm.
        self.sign_with_raw_issuer(params.signed_by(self.issuer())?.der(), 2)
    }
}

/// Encodes a CRL as PEM.
pub fn revocation_list_pem(crl_der: &[u8]) -> String {
    encode_pem("X509 CRL", crl_der)
}

/// Uses the key identifier from the CA certificate, because verifiers compare the two.
fn key_identifier(certificate: &CertificateDer<'_>) -> KeyIdMethod {
    let parsed = X509Certificate::from_der(certificate).ok();
    let key_id = parsed.and_then(|(_, parsed)| {
        let mut extensions = parsed.extensions().iter();
        extensions.find_map(|extension| {
            if let ParsedExtension::SubjectKeyIdentifier(key) = extension.parsed_extension() {
                Some(key.0.to_vec())
            } else {
                None
            }
        })
    });
    key_id.map_or(KeyIdMethod::Sha256, KeyIdMethod::PreSpecified)
}

fn decode_hex(hex: &str) -> Option<Vec<u8>> {
    hex::decode(hex).ok().filter(|bytes| !bytes.is_empty())
}

fn to_datetime(at: Timestamp) -> OffsetDateTime {
    OffsetDateTime::UNIX_EPOCH + Duration::from_secs(at.seconds())
}

#[cfg(test)]
mod tests {
    use umbel_core::ids::DeviceId;
    use x509_parser::revocation_list::CertificateRevocationList;

    use super::*;
    use crate::CertificateIdentity;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    #[test]
    fn a_crl_lists_revoked_certificates_and_is_signed_by_the_ca() {
        let signer = Signer::create("ours", NOW).unwrap();
        let device = DeviceId::parse("cam-1").unwrap();
        let (issued, _key) = signer.issue_device(&device, CRL_VALIDITY, NOW).unwrap();
        let serial = CertificateIdentity::from_certificate(&issued.der)
            .unwrap()
            .serial;
        let crl_entry = |serial: &str, is_on_hold| CrlEntry {
            serial: serial.to_owned(),
            revoked_at: NOW,
            is_on_hold,
        };
        let entries = [
            crl_entry(&serial, false),
            crl_entry("00ff", true),
            crl_entry("", false),
        ];
        let list = signer.revocation_list(&entries, NOW).unwrap();
        let (_, parsed) = CertificateRevocationList::from_der(&list).unwrap();
        let (_, ca) = X509Certificate::from_der(&signer.certificate().der).unwrap();
        parsed.verify_signature(ca.public_key()).unwrap();
        let serials = parsed.iter_revoked_certificates();
        let serials: Vec<_> = serials
            .map(|revoked| revoked.raw_serial().to_vec())
            .collect();
        assert_eq!(serials, [decode_hex(&serial).unwrap(), vec![0, 0xff]]);
        let empty = signer.revocation_list(&[], NOW).unwrap();
        let (_, empty) = CertificateRevocationList::from_der(&empty).unwrap();
        assert_eq!(empty.iter_revoked_certificates().count(), 0);
    }
}
