//! The stored and wire form of a certificate record. A record without the fields of release 0.4 keeps its earlier bytes.

use std::borrow::Cow;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Certificate, CertificateId, ClientIdScope, InlinePolicies};
use crate::ids::DeviceId;

/// The first two variants have the bytes of `Option<CertificateId>`, the last field in release 0.3.
#[derive(Serialize, Deserialize)]
enum Tail<'a> {
    None,
    Replaces(CertificateId),
    V0_4(Option<CertificateId>, ClientIdScope, Cow<'a, [DeviceId]>),
    Inline(
        Option<CertificateId>,
        ClientIdScope,
        Cow<'a, [DeviceId]>,
        Cow<'a, InlinePolicies>,
    ),
}

#[derive(Serialize)]
struct Encoded<'a>(#[serde(with = "Certificate")] &'a Certificate, Tail<'a>);

#[derive(Deserialize)]
struct Decoded(#[serde(with = "Certificate")] Certificate, Tail<'static>);

impl Serialize for Certificate {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let tail = if !self.inline_policies.is_empty() {
            Tail::Inline(
                self.replaces,
                self.client_ids,
                Cow::Borrowed(&self.other_devices),
                Cow::Borrowed(&self.inline_policies),
            )
        } else if self.client_ids == ClientIdScope::Default && self.other_devices.is_empty() {
            self.replaces.map_or(Tail::None, Tail::Replaces)
        } else {
            Tail::V0_4(
                self.replaces,
                self.client_ids,
                Cow::Borrowed(&self.other_devices),
            )
        };

        Encoded(self, tail).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Certificate {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Decoded(certificate, tail) = Decoded::deserialize(deserializer)?;
        Ok(match tail {
            Tail::None => certificate,
            Tail::Replaces(id) => Self {
                replaces: Some(id),
                ..certificate
            },
            Tail::V0_4(replaced_id, client_ids, other_devices) => Self {
                replaces: replaced_id,
                client_ids,
                other_devices: other_devices.into_owned(),
                ..certificate
            },
            Tail::Inline(replaced_id, client_ids, other_devices, policies) => Self {
                replaces: replaced_id,
                client_ids,
                other_devices: other_devices.into_owned(),
                inline_policies: policies.into_owned(),
                ..certificate
            },
        })
    }
}
