//! Requests, results and errors of site links.

use std::time::Duration;

use thiserror::Error;
use umbel_actors::Refused;
use umbel_core::{
    access::Reach,
    events::Filter,
    sites::{Backlog, Link},
};

use crate::{catalog, certificates};

/// Where a site sends its calls, after the address of the cloud.
pub fn exchange_path(site: &str) -> String {
    format!("/api/v1/sites/{site}/exchange")
}

/// Why something was not done.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LinkError {
    /// An owner refuses.
    #[error(transparent)]
    Owner(#[from] Refused),
    /// The catalog does.
    #[error(transparent)]
    Catalog(#[from] catalog::Refused),
    /// A certificate could not be changed.
    #[error(transparent)]
    Certificate(#[from] certificates::Refused),
    /// There is no link of this site.
    #[error("the site `{0}` is not linked")]
    NotLinked(String),
    /// Who calls is not the site, or not any more.
    #[error("{0}")]
    Stranger(&'static str),
    /// What is wrong with a part of the request, and where that stands.
    #[error("{1}")]
    Invalid(&'static str, String),
    /// This cluster, or the other, is in no state for it.
    #[error("{0}")]
    Conflict(String),
}

/// A token that is asked for.
#[derive(Clone, Debug)]
pub struct Invite {
    /// Where the site reaches this cluster.
    pub urls: Vec<String>,
    /// How long it is good.
    pub ttl: Duration,
    /// Whether the site is to trust only the authority that signed the certificate of the API.
    pub pins: bool,
    /// Who asks.
    pub by: String,
}

/// A link, and what waits at this end.
#[derive(Clone, Debug)]
pub struct LinkStatus {
    /// Whose.
    pub site: String,
    /// It.
    pub link: Link,
    /// What waits. Events are not counted, and the oldest may be one.
    pub backlog: Backlog,
    /// Whether events wait.
    pub has_events: bool,
}

/// The data of a person that a caller deletes.
#[derive(Clone, Debug)]
pub struct PersonDeletion {
    /// The person's events, in the caller's device scope.
    pub events: Filter,
    /// The sites whose enrollment lists lose the person.
    pub enrollments: Reach,
}

/// The linked clusters that have not confirmed the deletion of a person.
#[derive(Clone, Debug, Default)]
pub struct PendingDeletion {
    /// In the cloud: the names of the sites.
    pub sites: Vec<String>,
    /// At a site: whether the cloud has yet to confirm.
    pub cloud: bool,
}
