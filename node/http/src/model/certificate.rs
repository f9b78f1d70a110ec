//! Certificates of devices.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use umbel_core::{certificate, ids::ClientId};
use utoipa::ToSchema;

use crate::{certificates::Changed, time::Moment};

/// A page of certificates.
#[derive(Debug, Serialize, ToSchema)]
pub struct Certificates {
    /// The certificates.
    pub items: Vec<Certificate>,
    /// Cursor of the next page, absent on the last. The `Link` header has the whole URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// What is known of a certificate.
#[derive(Debug, Serialize, ToSchema)]
pub struct Certificate {
    /// SHA-256 of its DER.
    #[schema(pattern = "^[0-9a-f]{64}$")]
    pub id: String,
    /// `pending_activation`, `active`, `inactive` or `revoked`.
    #[schema(example = "active")]
    pub status: String,
    /// The device it is for.
    pub device: Option<String>,
    /// The common name of its subject.
    pub common_name: Option<String>,
    /// Its serial number in hex.
    pub serial: Option<String>,
    /// The id of the certificate of the authority that signed it.
    pub issuer: Option<String>,
    /// Since when it is good.
    pub not_before: Option<Moment>,
    /// Until when it is good.
    pub not_after: Option<Moment>,
    /// Policies that are attached to it.
    pub policies: Vec<String>,
    /// Through which door it came: `ca`, `api` …
    pub origin: Option<String>,
    /// Since when it is known.
    pub made_at: Moment,
    /// When anything of this was said last.
    pub changed_at: Moment,
    /// The hour in which its device came with it last: connected, or asked something.
    pub last_used: Option<Moment>,
    /// Rises with each change.
    pub revision: u64,
    /// Itself, as PEM, if somebody has shown it. Lists leave it out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pem: Option<String>,
}

impl From<certificate::Certificate> for Certificate {
    fn from(known: certificate::Certificate) -> Self {
        let text = |text: String| (!text.is_empty()).then_some(text);
        // Of one that nobody has shown only its name is known.
        let is_seen = !known.serial.is_empty();
        let policies = known.policies.iter();
        Self {
            id: known.id.to_string(),
            status: known.status.to_string(),
            device: known.device.map(String::from),
            common_name: text(known.common_name),
            serial: text(known.serial),
            issuer: known.issuer.map(|issuer| issuer.to_string()),
            not_before: is_seen.then_some(known.not_before.into()),
            not_after: is_seen.then_some(known.not_after.into()),
            policies: policies.map(|policy| policy.as_str().to_owned()).collect(),
            origin: text(known.origin),
            made_at: known.made_at.into(),
            changed_at: known.changed_at.into(),
            last_used: known.last_used.map(Moment),
            revision: known.revision,
            pem: text(known.pem),
        }
    }
}

/// A certificate that is to be known.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewCertificate {
    /// Itself, as PEM.
    #[schema(max_length = 4096)]
    pub pem: String,
    /// What it is worth: `active` if nothing is said.
    #[serde(default)]
    #[schema(required = false, example = "active")]
    pub status: Option<String>,
    /// The device it is for, if its common name does not say so.
    #[serde(default)]
    #[schema(required = false)]
    pub device: Option<String>,
    /// Through which door it came; `api` if nothing is said.
    #[serde(default)]
    #[schema(required = false, max_length = 64)]
    pub origin: Option<String>,
}

/// Until when a device is refused.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeviceRevocation {
    /// Until this time all certificates of the device that were made before now are refused, whether they are known or not.
    #[serde(default)]
    #[schema(required = false, value_type = Option<Moment>)]
    pub until: Option<String>,
    /// Blocks the device for as long as any of its present certificates can be valid. `until` takes precedence.
    #[serde(default)]
    #[schema(required = false)]
    pub block: bool,
}

/// What came of a change.
#[derive(Debug, Serialize, ToSchema)]
pub struct CertificatesChanged {
    /// The certificates as they are now.
    pub certificates: Vec<Certificate>,
    /// Clients that were connected with them, and are not any more.
    pub disconnected: Vec<String>,
    /// Clients that still are: the node that has them did not answer in time. It ends them as soon as it hears of this.
    pub remaining: Vec<String>,
}

impl From<Changed> for CertificatesChanged {
    fn from(changed: Changed) -> Self {
        let names = |clients: Vec<ClientId>| clients.into_iter().map(String::from).collect();
        let certificates = changed.certificates.into_iter();
        Self {
            certificates: certificates.map(|one| short(one.into())).collect(),
            disconnected: names(changed.disconnected),
            remaining: names(changed.remaining),
        }
    }
}

/// As lists have it.
pub(crate) fn short(certificate: Certificate) -> Certificate {
    Certificate {
        pem: None,
        ..certificate
    }
}

/// How many certificates end in which month.
#[derive(Debug, Serialize, ToSchema)]
pub struct CertificateEnds {
    /// By month, like `2027-03`; months in which none ends are left out.
    pub months: BTreeMap<String, u64>,
}
