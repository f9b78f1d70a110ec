//! Provisioning with EST (RFC 7030).

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use yasna::{ASN1Result, Tag};

use super::Grant;
use crate::{
    Error, Response, Result,
    certificate::{Chain, Der, decode_base64},
    http::Http,
    key::Key,
};

pub(crate) const ENROL: &str = "/.well-known/est/simpleenroll";
pub(crate) const RENEW: &str = "/.well-known/est/simplereenroll";
const CA_CERTS: &str = "/.well-known/est/cacerts";

pub(crate) fn request_certificate(
    http: &Http,
    path: &str,
    device: &str,
    key: &Key,
) -> Result<Grant> {
    let cas = certificates(http.send("GET", CA_CERTS, None)?)?;
    let csr = BASE64.encode(key.csr(device)?.der());
    let body = Some(("application/pkcs10", csr.as_bytes()));
    let mut chain = certificates(http.send("POST", path, body)?)?;

    // The certificates are unordered, and TLS needs the device certificate first.
    chain.sort_by_key(|certificate| {
        !Chain::from_certificates(vec![certificate.clone()])
            .is_some_and(|certificate| key.matches(&certificate))
    });
    Ok(Grant {
        cas,
        ..Grant::new(device, key, chain)?
    })
}

fn certificates(response: Response) -> Result<Vec<Der>> {
    let der = decode_base64(&String::from_utf8_lossy(&response.error_for_status()?.body));
    let certificates = der.and_then(|der| parse_signed_data(&der).ok());
    certificates.ok_or_else(|| Error::protocol("it is not PKCS #7 in base64"))
}

/// Extracts the certificates from a `SignedData` (RFC 5652, section 5.1).
fn parse_signed_data(der: &[u8]) -> ASN1Result<Vec<Der>> {
    yasna::parse_ber(der, |content| {
        content.read_sequence(|content| {
            content.next().read_oid()?;
            content.next().read_tagged(Tag::context(0), |data| {
                data.read_sequence(|data| {
                    // Version, digest algorithms, content.
                    for _ in 0..3 {
                        data.next().read_der()?;
                    }
                    let certificates =
                        data.next().read_tagged_implicit(Tag::context(0), |set| {
                            set.collect_set_of(|item| item.read_der().map(Der::from))
                        })?;

                    #[expect(
                        clippy::redundant_closure_for_method_calls,
                        reason = "the method is not general over its lifetimes"
                    )]
                    while data.read_optional(|rest| rest.read_der())?.is_some() {}
                    Ok(certificates)
                })
            })
        })
    })
}
