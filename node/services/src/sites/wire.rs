//! Wire protocol between a site and the cloud. They are upgraded independently: only append
//! variants, and add fields only with a new format version.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use umbel_actors::sites::{Change, Ticket, Verdict};
use umbel_core::{
    certificates::CertificateId,
    events::EventPart,
    ids::{ClientId, DeviceId, Name},
    rollouts::execution::{SiteCommand, SiteJob, SiteReport},
    sites::{BatchHeader, Digest},
    time::Timestamp,
};
use umbel_storage::codec;

use super::{
    deletions::{Deletion, DeletionReport},
    model::LinkError,
};
use crate::{artifacts::replication::ReadArtifact, history::erasure::sites::ErasureOrder};

const FORMAT: u8 = 1;
/// Approximate size of the changes in one message. With its receipts, a call stays within the
/// request body limit.
pub(super) const BATCH_BYTES: u32 = 160 << 10;

/// A resource of the catalog: its kind, and its name.
pub(super) type Key = (String, String);
/// Events by device, without attachments.
pub(super) type Events = BTreeMap<DeviceId, Vec<EventPart>>;

/// A request from a site.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum SiteRequest {
    /// Registers the digest of the site's new secret. Authenticated with the join token.
    Join(Digest),
    /// Sends a batch of changes and requests the cloud's.
    Sync(Box<SyncRequest>),
    /// Lists the resources for this site.
    Manifest,
    /// Fetches resources. The reply may contain only a prefix of the list.
    Fetch(Vec<Key>),
    /// Asks the cloud to trust this CA certificate, and to sign it if possible.
    Certify(String),
    /// Long-polls until there are changes or the catalog edition differs.
    Wait(u64),
    /// Confirms the cloud's deletions, orders the site's, and asks for the next ones. Since release 0.3.
    Deletions(DeletionReport),
    /// List the open commands of the devices after this one. Since release 0.3.
    Commands(Option<ClientId>),
    /// Store these statuses of commands. Since release 0.3.
    Report(Vec<SiteReport>),
    /// Like [`SiteRequest::Wait`], but also returns for a new command. Since release 0.3.
    WaitWithCommands(u64),
    /// Lists the open jobs of the devices after this one. Since release 0.4, like the following requests.
    Jobs(Option<ClientId>),
    /// Lists the open jobs of these devices.
    JobsOf(Vec<ClientId>),
    /// Reads a part of an artifact's file.
    File(ReadArtifact),
    /// Selects the mirrors that the site can delete.
    Obsolete(Mirrors),
    /// Like `Jobs`, for the devices with a new job or cancellation.
    UnconfirmedJobs(Option<ClientId>),
    /// Confirms the history erasures up to this position, and lists the next ones.
    Erasures(u64),
}

/// The cloud's responses, in the same order as the requests.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum CloudResponse {
    /// The generation.
    Joined(u64),
    Synced(Box<SyncResponse>),
    /// The catalog edition and each resource's fingerprint.
    Manifest(u64, BTreeMap<Key, u64>),
    /// Each resource's spec, or `None` if it was deleted.
    Fetched(Vec<Option<String>>),
    /// The certificate that is trusted.
    Certified(String),
    /// `true` if there are changes.
    Waited(bool),
    Deletions(Vec<Deletion>),
    /// Ordered by device, then by age.
    Commands(Vec<SiteCommand>),
    Reported,
    Jobs(JobPage),
    /// May be shorter than requested.
    File(bytes::Bytes),
    Obsolete(Mirrors),
    Erasures(Vec<ErasureOrder>),
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JobPage {
    /// Ordered by device, then by age.
    pub(super) jobs: Vec<SiteJob>,
    /// The rollouts of these jobs, except those that lack a file.
    pub(super) sources: Vec<JobSource>,
    /// Pagination cursor.
    pub(super) next: Option<ClientId>,
}

/// The specs that a site needs for the jobs of one rollout.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JobSource {
    pub(super) mirror: Name,
    pub(super) spec: String,
    pub(super) artifacts: BTreeMap<Name, String>,
}

/// Resources that a site has created for the cloud's jobs.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mirrors {
    pub(super) rollouts: BTreeSet<Name>,
    pub(super) artifacts: BTreeSet<Name>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SyncRequest {
    #[serde(rename = "greeting")]
    pub(super) header: BatchHeader,
    /// Results for the changes in the previous response.
    pub(super) receipts: Vec<(Ticket, Verdict)>,
    pub(super) changes: Vec<Change>,
    pub(super) events: Events,
    /// Maximum bytes of changes in the response.
    #[serde(rename = "wanted")]
    pub(super) max_response_bytes: u32,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SyncResponse {
    #[serde(rename = "number")]
    pub(super) sequence: u64,
    pub(super) generation: u64,
    pub(super) now: Timestamp,
    /// The result for each change in the batch. `has_events` acknowledges the batch's events.
    pub(super) verdicts: Vec<Verdict>,
    #[serde(rename = "has_events")]
    pub(super) events_stored: bool,
    pub(super) changes: Vec<(Ticket, Change)>,
    /// Backlog after this response.
    #[serde(rename = "waiting")]
    pub(super) backlog: u64,
    /// Set while the cloud still determines what the site lacks.
    pub(super) is_preparing: bool,
    /// Edition of the cloud's catalog.
    pub(super) edition: u64,
    /// The site CA that the cloud trusts.
    #[serde(rename = "authority")]
    pub(super) site_ca_id: Option<CertificateId>,
}

pub(super) fn encode(message: &impl Serialize) -> Result<Vec<u8>, LinkError> {
    codec::encode(FORMAT, message).map_err(|error| LinkError::Conflict(error.to_string()))
}

/// Omits the decoding error, which may quote biometric data.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, LinkError> {
    codec::decode(FORMAT, bytes).map_err(|_contains_input| {
        let reason =
            "site and cloud do not understand each other: update the one with the older release";
        LinkError::Invalid("#", reason.to_owned())
    })
}

pub(super) fn unexpected_response() -> LinkError {
    LinkError::Conflict("the cloud's response does not match the request".to_owned())
}
