//! What a site and the cloud say to each other. They are updated at different times: variants are only added at the end, and
//! fields only with another format.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use umbel_actors::sites::{Change, Ticket, Verdict};
use umbel_core::{
    certificates::CertificateId,
    events::Part,
    ids::{ClientId, DeviceId},
    rollouts::execution::{SiteCommand, SiteReport},
    sites::{Digest, Greeting},
    time::Timestamp,
};
use umbel_storage::codec;

use super::{
    deletions::{Deletion, DeletionReport},
    model::LinkError,
};

const FORMAT: u8 = 1;
/// What the changes of a call or a reply weigh, about: with its receipts a call stays within the body of a request.
pub(super) const BATCH_BYTES: u32 = 160 << 10;

/// A resource of the catalog: its kind, and its name.
pub(super) type Key = (String, String);
/// Events by device, without attachments.
pub(super) type Events = BTreeMap<DeviceId, Vec<Part>>;

/// What a site asks.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Call {
    /// With the secret of a token: know me by this one from now on.
    Join(Digest),
    /// Take this, and give me yours.
    Sync(Box<Batch>),
    /// Which resources are for me?
    Manifest,
    /// These, or the first of them.
    Fetch(Vec<Key>),
    /// Trust the authority of this certificate, and sign it if you can.
    Certify(String),
    /// Answer when there is something for me, or the catalog is not of this edition.
    Wait(u64),
    /// Confirms the cloud's deletions, orders the site's, and asks for the next ones. Since release 0.3.
    Deletions(DeletionReport),
    /// List the open commands of the devices after this one. Since release 0.3.
    Commands(Option<ClientId>),
    /// Store these statuses of commands. Since release 0.3.
    Report(Vec<SiteReport>),
    /// Like [`Call::Wait`], and a new command is news too. Since release 0.3.
    WaitWithCommands(u64),
}

/// What the cloud answers, in the same order.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Reply {
    /// The generation.
    Joined(u64),
    Synced(Box<Answer>),
    /// Its edition, and the fingerprint of each.
    Manifest(u64, BTreeMap<Key, u64>),
    /// The spec of each; `None` if it is gone.
    Fetched(Vec<Option<String>>),
    /// The certificate that is trusted.
    Certified(String),
    /// Whether there is news.
    Waited(bool),
    Deletions(Vec<Deletion>),
    /// Ordered by device, then by age.
    Commands(Vec<SiteCommand>),
    Reported,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Batch {
    pub(super) greeting: Greeting,
    /// What became of the changes of the answer before.
    pub(super) receipts: Vec<(Ticket, Verdict)>,
    pub(super) changes: Vec<Change>,
    pub(super) events: Events,
    /// Bytes of changes that the answer may have.
    pub(super) wanted: u32,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Answer {
    pub(super) number: u64,
    pub(super) generation: u64,
    pub(super) now: Timestamp,
    /// What became of each change of the batch, and whether its events need not come again.
    pub(super) verdicts: Vec<Verdict>,
    pub(super) has_events: bool,
    pub(super) changes: Vec<(Ticket, Change)>,
    /// Changes behind these.
    pub(super) waiting: u64,
    /// Whether it is still finding out what the site lacks.
    pub(super) is_preparing: bool,
    /// Of its catalog.
    pub(super) edition: u64,
    /// The site's authority that it trusts.
    pub(super) authority: Option<CertificateId>,
}

pub(super) fn encode(message: &impl Serialize) -> Result<Vec<u8>, LinkError> {
    codec::encode(FORMAT, message).map_err(|why| LinkError::Conflict(why.to_string()))
}

/// The cause is not told: it may quote biometric data.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, LinkError> {
    codec::decode(FORMAT, bytes).map_err(|_quotes| {
        let why =
            "site and cloud do not understand each other: update the one with the older release";
        LinkError::Invalid("#", why.to_owned())
    })
}

/// The cloud answered another call than was made.
pub(super) fn unfitting() -> LinkError {
    LinkError::Conflict("the cloud's response does not match the request".to_owned())
}
