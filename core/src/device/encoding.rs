//! The stored and wire form of device records, sessions and connect requests.

use super::{Connect, DeviceRecord, IdClaim, Session, attributes::stored::Stored};
use crate::{extensions::Carrier, layout::layout};

layout!(DeviceRecord {
    kind, listed, presence, reason, since, evidence, flaps, epoch, version_number, session,
    pending_wills,
    attributes + unversioned_revisions + relay_state {
        write: attributes.to_stored(*unversioned_revisions, relay_state.as_deref()),
        read: Stored::split,
    },
    revision, created_at, last_seen,
    last_error + extensions {
        write: Carrier::join(last_error.as_ref(), extensions),
        read: Carrier::split,
    },
    config_version,
} tagged in extensions {
    1 => customers,
    2 => edit_times,
} local {
    unproven,
});

layout!(Session {
    epoch, kind, protocol, clean_start, expiry, durable,
    will + extensions {
        write: Carrier::join(will.as_ref(), extensions),
        read: Carrier::split,
    },
    keep_alive, principal, ip,
    listener + claim {
        write: claim.append_to(listener),
        read: IdClaim::split,
    },
    connected_at, version_number, link, gateway, gateway_boot,
});

// The extensions become those of the session, so a tag must mean the same in both.
layout!(Connect {
    kind, protocol, clean_start, session_expiry, keep_alive,
    will + extensions {
        write: Carrier::join(will.as_ref(), extensions),
        read: Carrier::split,
    },
    principal, ip,
    listener + claim {
        write: claim.append_to(listener),
        read: IdClaim::split,
    },
    gateway, gateway_boot,
});
