//! What nodes ask each other about alerts. Variants are only ever added at the end.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use umbel_core::{
    alert::{Alert, Delivery, Groups, Listing, Named, NotAcknowledged, Probe},
    catalog::Name,
    ids::ShardId,
    time::Timestamp,
};

/// A question: surveys are for any owner, the others for the owner of the first shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Count the devices of these shards for a rule.
    Survey(Vec<ShardId>, Probe),
    /// Some alerts.
    List(Listing),
    /// Some deliveries.
    Deliveries(Listing),
    /// Somebody sees to an alert. Twice is once.
    Acknowledge {
        /// Which.
        alert: u64,
        /// Who.
        by: String,
        /// What they say.
        comment: Option<String>,
    },
    /// Enter the test of a channel into the log of deliveries.
    Record(Delivery),
    /// Like [`Ask::Survey`], with the devices of the open alerts. Since release 0.3.
    Track(Vec<ShardId>, Probe, BTreeSet<String>),
}

/// An answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Told {
    /// Counts by group.
    Groups(Groups),
    /// Alerts.
    Alerts(AlertPage),
    /// Deliveries.
    Deliveries(Vec<Delivery>),
    /// The alert as it is now.
    Acknowledged(Result<Box<Alert>, NotAcknowledged>),
    /// Counts and devices by group.
    Tracked(Groups, Named),
}

/// Some alerts, and how far they can be trusted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertPage {
    /// The open ones first, the newest first.
    pub alerts: Vec<Alert>,
    /// When the rule that was asked for was last evaluated, or any.
    pub evaluated_at: Option<Timestamp>,
    /// Rules whose last evaluation could not see everything, and why.
    pub problems: Vec<(Name, String)>,
}
