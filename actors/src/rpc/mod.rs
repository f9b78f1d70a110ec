//! What nodes ask each other about devices, and what they answer.
//!
//! These types go over the wire between releases: a variant or field is only ever added at the end, and a field only
//! together with a new format number of the link.

pub mod alerts;
mod arguments;
pub mod certificates;
pub mod controllers;
mod digest;
pub mod events;
pub mod executions;
pub mod heartbeats;
pub mod kv;
pub mod list_sync;
pub mod map;
pub mod reports;
pub mod site_sync;
pub mod sorted;
mod view;

use serde::{Deserialize, Serialize};
use umbel_core::{
    audit,
    device::{Disconnect, Opened},
    ids::{ClientId, DeviceId, SessionEpoch, ShadowName, ShardId},
    index::{DeviceMap, Tally},
    shadow::{Reply, Request},
};
use umbel_storage::nodes::Owner;

pub use self::{
    arguments::{Call, Count, Edit, Find, Look, Opening, Over, RequestId, Resync, Resynced},
    digest::{Digest, Summary},
};
use crate::model::{
    ConfigurationProgress, Counts, DeviceView, EditError, EntryPage, Filter, NamedPage, Page,
    Quarantined, Refused,
};

/// What one node asks of another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verb {
    /// Open a session.
    Connect(Box<Opening>),
    /// Connections ended.
    Ended {
        /// In which shard.
        shard: ShardId,
        /// Which.
        ends: Vec<(ClientId, Disconnect)>,
    },
    /// A connection is given up without a word, so that its client can come back elsewhere within its grace.
    Lost {
        /// Whose.
        client: ClientId,
        /// Which.
        epoch: SessionEpoch,
    },
    /// A request to a shadow.
    Shadow {
        /// The sending.
        call: Call,
        /// Whose shadow.
        device: DeviceId,
        /// What.
        request: Request,
    },
    /// A read of a shadow as any replica has it.
    Glance {
        /// Whose shadow.
        device: DeviceId,
        /// A get.
        request: Request,
    },
    /// An operator changes a device.
    Edit {
        /// The sending.
        call: Call,
        /// Which.
        device: DeviceId,
        /// How.
        edit: Edit,
    },
    /// One client.
    Client {
        /// Which.
        client: ClientId,
    },
    /// Names of a device's shadows.
    Named {
        /// Whose.
        device: DeviceId,
        /// After this one.
        after: Option<ShadowName>,
        /// At most so many.
        limit: u32,
    },
    /// Devices of some shards, in id order.
    Devices {
        /// Of which.
        shards: Vec<ShardId>,
        /// Which.
        filter: Filter,
        /// After this one.
        after: Option<DeviceId>,
        /// At most so many.
        limit: u32,
    },
    /// Numbers of some shards.
    Counts {
        /// Of which.
        shards: Vec<ShardId>,
    },
    /// Devices in quarantine.
    Quarantined {
        /// Of which shards.
        shards: Vec<ShardId>,
    },
    /// Let a device out of quarantine.
    Release {
        /// Which.
        client: ClientId,
    },
    /// Clients that were heard of lately, and how many milliseconds ago.
    Touched {
        /// Them.
        clients: Vec<(ClientId, u32)>,
    },
    /// Compare what a gateway holds with what is recorded.
    Resync(Box<Resync>),
    /// Of a gateway: whether it holds a connection. One that it does not hold it never will.
    Holds {
        /// Whose.
        client: ClientId,
        /// Which.
        epoch: SessionEpoch,
    },
    /// Connects were given up by the gateway that asks, and may be recorded: the owner looks whether the gateway holds
    /// what is recorded.
    Review {
        /// In which shard.
        shard: ShardId,
        /// Whose.
        clients: Vec<ClientId>,
    },
    /// Of every node: which of these wills it published. Since 0.2.
    Wills {
        /// By client and connection.
        wills: Vec<(ClientId, SessionEpoch)>,
    },
    /// Something was refused to a client, or its connection failed: for its record. Since release 0.2.0.
    Failed {
        /// Whose.
        client: ClientId,
        /// What, for people.
        message: String,
    },
    /// Devices of some shards that a query wants, in id order. Since release 0.2.0.
    Find(Box<Find>),
    /// How many devices of some shards are at each of these sites. Since release 0.2.0.
    AtSites {
        /// Of which shards.
        shards: Vec<ShardId>,
        /// Names of sites.
        sites: Vec<String>,
    },
    /// Keep entries of the audit log. Since 0.2.
    Note {
        /// In which shard.
        shard: ShardId,
        /// Them.
        entries: Vec<audit::Entry>,
    },
    /// Entries of the audit log in some shards, the latest first. Since 0.2.
    Entries(Box<Look>),
    /// Something about certificates. Since 0.2.
    Certificates(Box<certificates::Ask>),
    /// How many devices of some shards a query wants. Since 0.2.
    Count(Box<Count>),
    /// How far the devices of some shards are with their configurations. Since 0.2.
    Configured {
        /// Of which shards.
        shards: Vec<ShardId>,
    },
    /// Something about heartbeats of devices without a connection. Since 0.2.
    Heartbeats(Box<heartbeats::Ask>),
    /// Something about the lists that devices hold. Since 0.2.
    Lists(Box<list_sync::Ask>),
    /// Something about executions of rollouts and commands. Since 0.2.
    Executions(Box<executions::Ask>),
    /// Something about reports and streams. Since 0.2.
    Reports(Box<reports::Ask>),
    /// Where the devices of some shards are. Since 0.2.
    Draw(Box<map::Draw>),
    /// Something about alerts. Since 0.2.
    Alerts(Box<alerts::Ask>),
    /// Something about events of devices. Since 0.2.
    Events(Box<events::Ask>),
    /// Something about a value that expires. Since 0.2.
    Kv(Box<kv::Ask>),
    /// Something about the metadata of controllers. Since 0.2.
    Controllers(Box<controllers::Ask>),
    /// Something about the links of sites. Since 0.2.
    Sites(Box<site_sync::Ask>),
    /// Whether what a gateway holds is what is recorded. Since 0.2.
    Summary(Box<Summary>),
    /// A page of a sorted device list. Since 0.3.
    Sorted(Box<sorted::SortedRequest>),
}

/// What a gateway says of a connection that is recorded as its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hold {
    /// It holds it.
    Held,
    /// It does not, and never will.
    Not,
    /// It is over, and its owner was to be told.
    Ended(Disconnect),
}

/// What the other node answers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Answer {
    /// It is not the owner, but may know who is. Nothing was done.
    NotOwner {
        /// Who.
        hint: Option<Owner>,
    },
    /// It refused.
    Refused(Refused),
    /// Done, or there was nothing to do.
    Done,
    /// The session is open.
    Opened(Opened),
    /// These ends are recorded.
    Recorded(Vec<ClientId>),
    /// The answer to a shadow request.
    Shadow(Reply),
    /// The device as it is now.
    Edited(Box<DeviceView>),
    /// The change was not made.
    NotEdited(EditError),
    /// One client, if it is known.
    Client(Option<Box<DeviceView>>),
    /// Names of shadows.
    Named(NamedPage),
    /// Devices.
    Devices(Page),
    /// Numbers.
    Counts(Counts),
    /// Devices in quarantine.
    Quarantined(Vec<Quarantined>),
    /// Whether it was in quarantine.
    Released(bool),
    /// What became of a part of a comparison.
    Resynced(Resynced),
    /// What the gateway says of a connection.
    Held(Hold),
    /// The wills among those asked for that the node published. Since 0.2.
    Wills(Vec<(ClientId, SessionEpoch)>),
    /// Devices at each of the sites asked for, in their order. Since release 0.2.0.
    AtSites(Vec<u64>),
    /// Entries of the audit log. Since 0.2.
    Entries(EntryPage),
    /// What is known of certificates. Since 0.2.
    Certificates(Box<certificates::Told>),
    /// Numbers of devices. Since 0.2.
    Counted(Box<Tally>),
    /// How far devices are with their configurations. Since 0.2.
    Configured(ConfigurationProgress),
    /// What became of a heartbeat, or was said with one. Since 0.2.
    Heartbeats(Box<heartbeats::Told>),
    /// What is known of lists that devices hold. Since 0.2.
    Lists(Box<list_sync::Told>),
    /// What is known of executions. Since 0.2.
    Executions(Box<executions::Told>),
    /// What became of reports, or is known of streams. Since 0.2.
    Reports(Box<reports::Told>),
    /// Where devices are. Since 0.2.
    Map(Box<DeviceMap>),
    /// What is known of alerts. Since 0.2.
    Alerts(Box<alerts::Told>),
    /// What is known of events of devices. Since 0.2.
    Events(Box<events::Told>),
    /// The value that a key has now. Since 0.2.
    Kv(Option<String>),
    /// What is known of controllers. Since 0.2.
    Controllers(Box<controllers::Told>),
    /// What is known of the links of sites. Since 0.2.
    Sites(Box<site_sync::Told>),
    /// Whether the owner has what a gateway's summary says. Since 0.2.
    Agrees(bool),
    /// A page of a sorted device list. Since 0.3.
    Sorted(Box<sorted::SortedPage>),
}

impl Verb {
    /// Marks a command as one that may have been applied before.
    pub(crate) fn set_again(&mut self) {
        match self {
            Self::Connect(opening) => opening.call.again = true,
            Self::Shadow { call, .. } | Self::Edit { call, .. } => call.again = true,
            Self::Lists(ask) => ask.set_again(),
            Self::Ended { .. }
            | Self::Lost { .. }
            | Self::Glance { .. }
            | Self::Client { .. }
            | Self::Kv(_)
            | Self::Named { .. }
            | Self::Devices { .. }
            | Self::Counts { .. }
            | Self::Quarantined { .. }
            | Self::Release { .. }
            | Self::Touched { .. }
            | Self::Resync(_)
            | Self::Summary(_)
            | Self::Reports(_)
            | Self::Holds { .. }
            | Self::Review { .. }
            | Self::Wills { .. }
            | Self::Failed { .. }
            | Self::Find(_)
            | Self::AtSites { .. }
            | Self::Note { .. }
            | Self::Entries(_)
            | Self::Certificates(_)
            | Self::Controllers(_)
            | Self::Executions(_)
            | Self::Count(_)
            | Self::Draw(_)
            | Self::Sorted(_)
            | Self::Alerts(_)
            | Self::Events(_)
            | Self::Sites(_)
            | Self::Configured { .. }
            | Self::Heartbeats(_) => {},
        }
    }

    /// Whether the asker has to be told that an outcome is unknown: the others are reads, or change nothing twice.
    pub(crate) fn is_change(&self) -> bool {
        use umbel_core::shadow::Verb as Shadow;
        match self {
            Self::Connect(_) | Self::Edit { .. } => true,
            Self::Shadow { request, .. } => request.verb != Shadow::Get,
            Self::Certificates(ask) => ask.is_change(),
            Self::Controllers(ask) => matches!(**ask, controllers::Ask::Write(..)),
            Self::Lists(ask) => ask.is_change(),
            Self::Events(ask) => ask.is_change(),
            Self::Executions(ask) => ask.is_change(),
            Self::Alerts(ask) => matches!(**ask, alerts::Ask::Acknowledge { .. }),
            Self::Ended { .. }
            | Self::Lost { .. }
            | Self::Glance { .. }
            | Self::Client { .. }
            | Self::Kv(_)
            | Self::Named { .. }
            | Self::Devices { .. }
            | Self::Counts { .. }
            | Self::Quarantined { .. }
            | Self::Release { .. }
            | Self::Touched { .. }
            | Self::Resync(_)
            | Self::Summary(_)
            | Self::Reports(_)
            | Self::Holds { .. }
            | Self::Review { .. }
            | Self::Wills { .. }
            | Self::Failed { .. }
            | Self::Find(_)
            | Self::AtSites { .. }
            | Self::Note { .. }
            | Self::Entries(_)
            | Self::Count(_)
            | Self::Draw(_)
            | Self::Sorted(_)
            | Self::Configured { .. }
            | Self::Sites(_)
            | Self::Heartbeats(_) => false,
        }
    }

    /// As a metric label.
    pub(crate) const fn label(&self) -> &'static str {
        match self {
            Self::Connect(_) => "connect",
            Self::Ended { .. } => "ended",
            Self::Lost { .. } => "lost",
            Self::Shadow { .. } => "shadow",
            Self::Glance { .. } => "glance",
            Self::Edit { .. } => "edit",
            Self::Client { .. } => "client",
            Self::Named { .. } => "named",
            Self::Kv(_) => "kv",
            Self::Devices { .. } => "devices",
            Self::Counts { .. } => "counts",
            Self::Quarantined { .. } => "quarantined",
            Self::Release { .. } => "release",
            Self::Touched { .. } => "touched",
            Self::Resync(_) => "resync",
            Self::Summary(_) => "summary",
            Self::Reports(_) => "reports",
            Self::Holds { .. } => "holds",
            Self::Review { .. } => "review",
            Self::Wills { .. } => "wills",
            Self::Failed { .. } => "failed",
            Self::Find(_) => "find",
            Self::AtSites { .. } => "at_sites",
            Self::Note { .. } => "note",
            Self::Entries(_) => "entries",
            Self::Certificates(_) => "certificates",
            Self::Controllers(_) => "controllers",
            Self::Executions(_) => "executions",
            Self::Count(_) => "count",
            Self::Draw(_) => "draw",
            Self::Sorted(_) => "sorted",
            Self::Configured { .. } => "configured",
            Self::Heartbeats(_) => "heartbeats",
            Self::Lists(_) => "lists",
            Self::Alerts(_) => "alerts",
            Self::Events(_) => "events",
            Self::Sites(_) => "sites",
        }
    }
}
