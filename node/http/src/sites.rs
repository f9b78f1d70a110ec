//! What the API asks about the links of sites: one narrow trait.

use std::time::Duration;

use thiserror::Error;
use umbel_actors::{Refused, SiteStore};
use umbel_core::{
    access::Reach,
    event::Filter,
    site_sync::{Backlog, Link, Pace},
    time::Timestamp,
};

use crate::{auth::Secret, catalog, certificates, port::BoxFuture};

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

/// Both ends of links.
pub trait SiteLinks: Send + Sync + 'static {
    /// Their rows.
    fn store(&self) -> Result<SiteStore, Refused>;
    /// That of one site, or all.
    fn statuses<'a>(
        &'a self,
        site: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<LinkStatus>, LinkError>>;
    /// In the cloud: a token with which a site joins, and its end.
    fn invite<'a>(
        &'a self,
        site: &'a str,
        invite: Invite,
    ) -> BoxFuture<'a, Result<(Secret, Timestamp), LinkError>>;
    /// In the cloud: answers a call of a site, which shows a secret.
    fn answer<'a>(
        &'a self,
        site: &'a str,
        secret: &'a str,
        call: &'a [u8],
    ) -> BoxFuture<'a, Result<Vec<u8>, LinkError>>;
    /// Makes this cluster the site of a token, at other addresses than it names if there are any. Gives back its name.
    fn join(
        &self,
        token: Secret,
        urls: Vec<String>,
        pace: Pace,
    ) -> BoxFuture<'_, Result<String, LinkError>>;
    /// At the site: has an exchange begin, at this pace from now on; whether it was over before the answer is due.
    fn sync<'a>(
        &'a self,
        site: &'a str,
        pace: Option<Pace>,
    ) -> BoxFuture<'a, Result<bool, LinkError>>;
    /// Orders a deletion on the other side of each link. A dry run only reports what is pending.
    fn delete_person<'a>(
        &'a self,
        deletion: &'a PersonDeletion,
        is_dry_run: bool,
    ) -> BoxFuture<'a, Result<PendingDeletion, LinkError>>;
    /// Ends a link at this end.
    fn unlink<'a>(&'a self, site: &'a str) -> BoxFuture<'a, Result<(), LinkError>>;
}
