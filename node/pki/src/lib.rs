//! Credentials: the local CA, certificate parsing, the TLS configuration of listeners, and password
//! hashes.
//!
//! A [`Signer`] is a CA in memory. An [`CertificateAuthority`] is a CA in a directory: `ca.pem`,
//! `ca.key` and the issued certificates. This crate does not decide which clients are accepted:
//! rustls verifies chains, and [`CertificateIdentity`] and [`ValidityPeriod`] only parse
//! certificates that are already verified.

mod bundle;
mod ca;
mod credentials;
mod crl;
mod csr;
mod device_key;
mod expiry_log;
mod fields;
mod files;
mod identity;
mod issued_by;
mod issuer;
mod keys;
mod new_key;
pub mod password;
mod renewal;
mod rsa_key;
mod signed_der;
mod signer;
pub mod sigv4;
mod site;
mod subject;
mod tls;
mod token_key;
mod validity;
mod version1;

pub use bundle::certificates_only;
pub use ca::{CertificateAuthority, CertificateWithKey, PkiError, SERVER_VALIDITY};
pub use credentials::check_credentials;
pub use crl::{CRL_VALIDITY, CrlEntry, revocation_list_pem};
pub use csr::{CsrError, SigningRequest};
pub use device_key::{DeviceKey, write_certificate, write_secret};
pub use fields::certificate_fields;
pub use files::{CERTIFICATE_FILE, KEY_FILE, load_certificates, load_key};
pub use identity::{
    CertificateIdentity, CertificateIdentityError, RawNames, public_key, sha256_hex, subject,
};
pub use issued_by::{certificate_id, has_signed};
pub use issuer::{InvalidCaError, validate_ca_certificate};
pub use new_key::NewKey;
pub use renewal::server_names;
pub use signer::{SignedCertificate, Signer, SignerError, pem, public_key_pem, template_of_claim};
pub use site::{is_signed_by_site, site_ca_name};
pub use subject::template_parameters;
pub use tls::{
    ServerTls, any_issuer_verifier, client_verifier, hinting_verifier, provider, verify_client,
};
pub use token_key::TokenKey;
pub use validity::{CLOCK_SKEW, Issuers, ValidityPeriod, ValidityStatus, format_unix_time};
