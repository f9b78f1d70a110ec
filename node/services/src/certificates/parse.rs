//! Builds a registry record from an X.509 certificate.

use rustls::pki_types::CertificateDer;
use umbel_core::{
    certificates::{Certificate, Status},
    ids::DeviceId,
    time::Timestamp,
};
use umbel_pki::{CertificateIdentity, ValidityPeriod, certificate_id, has_signed, pem};

/// Parses a certificate into an active record, looking for its issuer among `cas`.
pub fn parse_certificate_record(
    certificate: &CertificateDer<'_>,
    cas: &[CertificateDer<'_>],
) -> Result<Certificate, String> {
    let identity =
        CertificateIdentity::from_certificate(certificate).map_err(|error| error.to_string())?;
    let period =
        ValidityPeriod::from_certificate(certificate).map_err(|error| error.to_string())?;
    let to_timestamp = |unix_seconds: i64| {
        let unix_seconds = u64::try_from(unix_seconds).unwrap_or_default();
        Timestamp::from_millis(unix_seconds.saturating_mul(1000))
    };
    let signer = cas.iter().find(|ca| has_signed(ca, certificate));

    Ok(Certificate {
        issuer: signer.map(certificate_id),
        serial: identity.serial,
        device: DeviceId::parse(&identity.common_name).ok(),
        common_name: identity.common_name,
        not_before: to_timestamp(period.not_before),
        not_after: to_timestamp(period.not_after),
        pem: pem(certificate),
        ..Certificate::from_id(certificate_id(certificate), Status::Active)
    })
}
