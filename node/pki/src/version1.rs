//! X.509 version 1 client certificates, which `openssl x509 -req` creates without extensions and webpki does not parse.
//!
//! Such a certificate has no extensions to check. It must be signed directly by a trusted CA that has no name constraints.

use rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore,
    client::danger::HandshakeSignatureValid,
    crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime},
};
use umbel_core::time::Timestamp;
use x509_parser::{certificate::X509Certificate, prelude::FromDer as _, x509::X509Version};

use crate::{
    signed_der::SignedDer,
    validity::{ValidityPeriod, ValidityStatus},
};

/// A parsed version 1 certificate.
pub(crate) struct Version1<'a> {
    der: &'a CertificateDer<'a>,
    parsed: X509Certificate<'a>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl<'a> Version1<'a> {
    /// `None` for every other certificate.
    pub(crate) fn parse(der: &'a CertificateDer<'a>) -> Option<Self> {
        let (rest, parsed) = X509Certificate::from_der(der).ok()?;
        let is_v1 = parsed.version() == X509Version::V1 && parsed.extensions().is_empty();
        (is_v1 && rest.is_empty()).then(|| Self {
            der,
            parsed,
            algorithms: crate::provider().signature_verification_algorithms,
        })
    }

    /// Checks the issuer, its signature and the validity period.
    pub(crate) fn verify(&self, roots: &RootCertStore, now: UnixTime) -> Result<(), Error> {
        let signed = SignedDer::parse(self.der).map_err(|_ber| CertificateError::BadEncoding)?;
        let is_signer = |key: &[u8]| {
            let algorithms = self.algorithms.all.iter().copied();
            let matching = algorithms
                .filter(|algorithm| *algorithm.signature_alg_id() == *signed.algorithm.value());
            is_signed(
                &der_sequence(key),
                matching,
                &signed.content,
                &signed.signature,
            )
        };

        let is_trusted = roots.roots.iter().any(|ca| {
            ca.name_constraints.is_none()
                && der_sequence(&ca.subject) == self.parsed.issuer().as_raw()
                && is_signer(&ca.subject_public_key_info)
        });
        if !is_trusted {
            return Err(CertificateError::UnknownIssuer.into());
        }

        let period = ValidityPeriod::from_certificate(self.der)
            .map_err(|_error| CertificateError::BadEncoding)?;
        match period.status_at(Timestamp::from_millis(now.as_secs().saturating_mul(1000))) {
            ValidityStatus::Valid => Ok(()),
            ValidityStatus::NotYetValid => Err(CertificateError::NotValidYet.into()),
            ValidityStatus::Expired => Err(CertificateError::Expired.into()),
        }
    }

    /// Checks that the client has the private key, in TLS 1.2.
    pub(crate) fn verify_tls12(
        &self,
        message: &[u8],
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let schemes = self.algorithms.mapping.iter();
        let matching = schemes.filter(|(scheme, _)| *scheme == signature.scheme);
        let matching = matching.flat_map(|(_, algorithms)| algorithms.iter().copied());
        is_signed(
            self.parsed.public_key().raw,
            matching,
            message,
            signature.signature(),
        )
        .then(HandshakeSignatureValid::assertion)
        .ok_or_else(|| CertificateError::BadSignature.into())
    }

    /// Checks that the client has the private key, in TLS 1.3.
    pub(crate) fn verify_tls13(
        &self,
        message: &[u8],
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = self.parsed.public_key().raw.into();
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }
}

/// Trust anchors store the content of a SEQUENCE without its header.
fn der_sequence(content: &[u8]) -> Vec<u8> {
    yasna::construct_der(|writer| writer.write_sequence(|fields| fields.next().write_der(content)))
}

/// Whether the key in a `SubjectPublicKeyInfo` made the signature, with one of these algorithms.
fn is_signed(
    key_info: &[u8],
    algorithms: impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = yasna::parse_der(key_info, |reader| {
        reader.read_sequence(|fields| {
            Ok((
                fields.next().read_tagged_der()?,
                fields.next().read_bitvec_bytes()?.0,
            ))
        })
    });

    key.is_ok_and(|(algorithm_id, key)| {
        let mut matching =
            algorithms.filter(|algorithm| *algorithm.public_key_alg_id() == *algorithm_id.value());
        matching.any(|algorithm| algorithm.verify_signature(&key, message, signature).is_ok())
    })
}

#[cfg(test)]
mod tests;
