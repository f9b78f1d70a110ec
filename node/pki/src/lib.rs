//! Credentials: the local CA, certificate parsing, the TLS configuration of listeners, and password hashes.
//!
//! A [`Signer`] is an authority in memory, an [`Authority`] one in a folder: `ca.pem`, `ca.key`, and what it issued. Who is
//! let in is not decided here: rustls verifies chains, [`Bearer`] and [`Period`] only read certificates that were verified
//! before.

mod bundle;
mod ca;
mod credentials;
mod crl;
mod csr;
mod device_key;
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
mod site;
mod subject;
mod tls;
mod validity;
mod version1;

pub use bundle::certificates_only;
pub use ca::{Authority, Issued, PkiError};
pub use credentials::check_credentials;
pub use crl::{LIST_LIFE, Listed, revocation_list_pem};
pub use csr::{RequestError, SigningRequest};
pub use device_key::{DeviceKey, write_certificate, write_secret};
pub use files::{CERTIFICATE_FILE, KEY_FILE, load_certificates, load_key};
pub use identity::{Bearer, BearerError, public_key, subject};
pub use issued_by::{certificate_id, has_signed};
pub use issuer::{NoAuthority, check_authority};
pub use new_key::NewKey;
pub use renewal::server_names;
pub use signer::{Signed, Signer, SignerError, pem, public_key_pem, template_of_claim};
pub use site::{is_signed_by_site, site_authority_name};
pub use subject::template_parameters;
pub use tls::{ServerTls, client_verifier, provider, verify_client};
pub use validity::{CLOCK_SKEW, Issuers, Moment, Period, shown};
