//! The stored and wire form of a certificate record.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use super::{Certificate, CertificateId, ClientIdScope, InlinePolicies};
use crate::{extensions::Carrier, ids::DeviceId, layout::layout};

layout!(Certificate {
    id, status, issuer, serial, common_name, not_before, not_after, device, policies, origin,
    made_at, changed_at, last_used, revision, pem,
    warned + extensions {
        write: Carrier::join(*warned, extensions),
        read: Carrier::split,
    },
    replaces + client_ids + other_devices + inline_policies {
        write: Tail::join(*replaces, *client_ids, other_devices, inline_policies),
        read: Tail::split,
    },
} tagged in extensions {
    1 => device_deleted_at,
    2 => successor_since,
});

/// The first two variants have the bytes of `Option<CertificateId>`, the last field in release 0.3.
/// Add no variant: a new field gets a tag.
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

type TailFields = (
    Option<CertificateId>,
    ClientIdScope,
    Vec<DeviceId>,
    InlinePolicies,
);

impl<'a> Tail<'a> {
    fn join(
        replaces: Option<CertificateId>,
        scope: ClientIdScope,
        devices: &'a [DeviceId],
        policies: &'a InlinePolicies,
    ) -> Self {
        if !policies.is_empty() {
            Self::Inline(replaces, scope, devices.into(), Cow::Borrowed(policies))
        } else if scope == ClientIdScope::Default && devices.is_empty() {
            replaces.map_or(Self::None, Self::Replaces)
        } else {
            Self::V0_4(replaces, scope, devices.into())
        }
    }

    fn split(self) -> TailFields {
        let no_policies = InlinePolicies::new();
        match self {
            Self::None => (None, ClientIdScope::Default, Vec::new(), no_policies),
            Self::Replaces(id) => (Some(id), ClientIdScope::Default, Vec::new(), no_policies),
            Self::V0_4(replaces, scope, devices) => (replaces, scope, devices.into(), no_policies),
            Self::Inline(replaces, scope, devices, policies) => {
                (replaces, scope, devices.into(), policies.into_owned())
            },
        }
    }
}
