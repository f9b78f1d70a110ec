//! Format 1 of client records, in which sessions have no gateway.

use serde::Deserialize;
use umbel_core::{
    device::{
        Attributes, DeviceRecord, Evidence, FlapCounter, IdClaim, Kind, LastError, Link,
        PendingWill, Presence, Reason, Session, VersionNumber, Will,
    },
    extensions::Extensions,
    ids::{NodeId, SessionEpoch},
    time::Timestamp,
};

#[derive(Deserialize)]
pub(super) struct DeviceRecord1 {
    kind: Kind,
    listed: bool,
    presence: Presence,
    reason: Reason,
    since: Timestamp,
    evidence: Evidence,
    flaps: FlapCounter,
    epoch: SessionEpoch,
    version_number: Option<VersionNumber>,
    session: Option<Session1>,
    pending_wills: Vec<PendingWill>,
    attributes: Attributes,
    revision: u64,
    created_at: Timestamp,
    last_seen: Option<Timestamp>,
    last_error: Option<LastError>,
    config_version: u64,
}

#[derive(Deserialize)]
struct Session1 {
    epoch: SessionEpoch,
    kind: Kind,
    protocol: u8,
    clean: bool,
    expiry: u32,
    durable: bool,
    will: Option<Will>,
    keep_alive: u16,
    principal: String,
    ip: String,
    listener: String,
    connected_at: Timestamp,
    version_number: u64,
    link: Link,
}

impl From<DeviceRecord1> for DeviceRecord {
    fn from(old: DeviceRecord1) -> Self {
        Self {
            kind: old.kind,
            listed: old.listed,
            presence: old.presence,
            reason: old.reason,
            since: old.since,
            evidence: old.evidence,
            flaps: old.flaps,
            epoch: old.epoch,
            version_number: old.version_number,
            session: old.session.map(Session::from),
            pending_wills: old.pending_wills,
            attributes: old.attributes,
            revision: old.revision,
            unversioned_revisions: 0,
            relay_state: None,
            created_at: old.created_at,
            last_seen: old.last_seen,
            last_error: old.last_error,
            config_version: old.config_version,
            customers: None,
            edit_times: None,
            unproven: false,
            extensions: Extensions::NONE,
        }
    }
}

impl From<Session1> for Session {
    fn from(old: Session1) -> Self {
        Self {
            epoch: old.epoch,
            kind: old.kind,
            protocol: old.protocol,
            clean_start: old.clean,
            expiry: old.expiry,
            durable: old.durable,
            will: old.will,
            keep_alive: old.keep_alive,
            principal: old.principal,
            ip: old.ip,
            listener: old.listener,
            claim: IdClaim::Listener,
            connected_at: old.connected_at,
            version_number: old.version_number,
            link: old.link,
            // Format 1 did not store the gateway.
            gateway: NodeId(0),
            gateway_boot: 0,
            extensions: Extensions::NONE,
        }
    }
}
