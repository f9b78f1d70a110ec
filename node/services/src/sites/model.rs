//! Requests, results and errors of site links.

use std::time::Duration;

use thiserror::Error;
use umbel_actors::Refused;
use umbel_core::{
    access::AccessScope,
    events::Filter,
    sites::{Backlog, Link},
};

use crate::{catalog, certificates};

/// Marks the calls of a site that fetches jobs. Unlike a new field, a header does not disturb an older cloud.
pub const JOBS_HEADER: &str = "umbel-site-jobs";

/// Returns the path of the exchange endpoint, relative to the cloud's URL.
pub fn exchange_path(site: &str) -> String {
    format!("/api/v1/sites/{site}/exchange")
}

/// Failure of a site link operation.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LinkError {
    /// A shard owner rejected the request.
    #[error(transparent)]
    Owner(#[from] Refused),
    /// The catalog rejected the change.
    #[error(transparent)]
    Catalog(#[from] catalog::Refused),
    /// A certificate could not be changed.
    #[error(transparent)]
    Certificate(#[from] certificates::Refused),
    /// The site has no link.
    #[error("the site `{0}` is not linked")]
    NotLinked(String),
    /// The caller's credentials are not valid for the site.
    #[error("{0}")]
    Unauthenticated(&'static str),
    /// The location of an invalid request field, and the reason.
    #[error("{1}")]
    Invalid(&'static str, String),
    /// The state of this cluster or the remote one does not permit the operation.
    #[error("{0}")]
    Conflict(String),
}

/// A request for a site's join token.
#[derive(Clone, Debug)]
pub struct SiteTokenRequest {
    /// URLs at which the site reaches this cluster.
    pub urls: Vec<String>,
    /// Lifetime of the token.
    pub ttl: Duration,
    /// Pins the CA that signed the API's certificate.
    pub pins_ca: bool,
    /// Name of the caller.
    pub author: String,
}

/// A link and its local backlog.
#[derive(Clone, Debug)]
pub struct LinkStatus {
    pub site: String,
    pub link: Link,
    /// The count excludes events, but the oldest time includes them.
    pub backlog: Backlog,
    /// Set if there are unsent events.
    pub has_events: bool,
}

/// The data of a person that a caller deletes.
#[derive(Clone, Debug)]
pub struct PersonDeletion {
    /// The person's events, in the caller's device scope.
    pub event_filter: Filter,
    /// The sites whose enrollment lists lose the person.
    pub enrollment_scope: AccessScope,
}

/// The linked clusters that have not confirmed the deletion of a person.
#[derive(Clone, Debug, Default)]
pub struct PendingDeletion {
    /// In the cloud: the names of the sites.
    pub sites: Vec<String>,
    /// At a site: whether the cloud has yet to confirm.
    pub awaits_cloud: bool,
}
