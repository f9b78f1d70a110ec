//! Builds a registry record from an X.509 certificate.

use rustls::pki_types::CertificateDer;
use umbel_core::{
    certificates::{Certificate, Status},
    ids::DeviceId,
    time::Timestamp,
};
use umbel_pki::{CertificateIdentity, ValidityPeriod, certificate_id, has_signed, pem};

/// Parses a certificate into an active record, looking for its issuer among `authorities`.
pub fn parse_certificate_record(
    certificate: &CertificateDer<'_>,
    authorities: &[CertificateDer<'_>],
) -> Result<Certificate, String> {
    let bearer =
        CertificateIdentity::from_certificate(certificate).map_err(|why| why.to_string())?;
    let period = ValidityPeriod::from_certificate(certificate).map_err(|why| why.to_string())?;
    let time = |second: i64| {
        let second = u64::try_from(second).unwrap_or_default();
        Timestamp::from_millis(second.saturating_mul(1000))
    };
    let signer = authorities
        .iter()
        .find(|authority| has_signed(authority, certificate));
    Ok(Certificate {
        issuer: signer.map(certificate_id),
        serial: bearer.serial,
        device: DeviceId::parse(&bearer.common_name).ok(),
        common_name: bearer.common_name,
        not_before: time(period.not_before),
        not_after: time(period.not_after),
        pem: pem(certificate),
        ..Certificate::from_id(certificate_id(certificate), Status::Active)
    })
}
