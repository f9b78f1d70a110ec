//! The catalog of the cluster, as the API and those who know people ask for it.

mod encryption;
pub mod secrets;

use std::sync::Arc;

use thiserror::Error;
use tokio::sync::watch;
use umbel_actors::ports::{BoxFuture, Clock};
use umbel_cluster::meta::{CatalogError, CatalogStore, MetaError};
use umbel_core::{
    catalog::{Catalog, Change, Fault, Kind, Outcome, Rejected, Resource},
    configurations::Terms,
    device::{Attributes, ShadowFields},
    escalation::Escalation,
    ids::Name,
    query::{Field, Query, QueryError},
    time::Timestamp,
};
use umbel_storage::Refusal;

pub use self::encryption::Sealer;
use crate::{
    alerts,
    certificates::Signers,
    configurations, rollouts, sinks,
    users::{PasswordChecks, Records, Secret, prepared, with_signing_key},
};

#[derive(Default)]
pub struct CatalogSettings {
    /// The resources that the configuration file of this node defines.
    pub configured: Vec<Configured>,
    pub terms: Terms,
    pub shadow_fields: ShadowFields,
}

/// Why a resource was not changed, or is not known to be.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Refused {
    /// A rule forbids it: nothing was changed.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// The caller would grant permissions that it lacks: nothing was changed.
    #[error(transparent)]
    Forbidden(#[from] Escalation),
    /// Too few nodes answer to decide it: nothing was changed.
    #[error("the cluster has no quorum, so it cannot accept changes")]
    NoQuorum,
    /// The disk of the node that decides is full: nothing was changed.
    #[error("the disk is full; changes are rejected until space is available")]
    StorageFull,
    /// Nobody said in time whether it was done.
    #[error("the request timed out: the change may or may not have been applied")]
    Unknown,
    /// This node has too much to do: nothing was changed.
    #[error("{0}")]
    Busy(&'static str),
    /// A fault of ours, already logged.
    #[error("{0}")]
    Internal(String),
}

/// A change as it may be written down.
#[derive(Debug)]
pub struct Prepared {
    /// The change, with its secrets hashed.
    pub change: Change,
    /// A secret that was made for it, to be told once.
    pub secret: Option<Secret>,
}

/// A user or a policy that the configuration of a node defines. There it wins over a resource of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configured {
    /// What it is.
    pub kind: Kind,
    /// Its name.
    pub name: String,
    /// The number of the node.
    pub node: u64,
    /// The file in which it stands.
    pub file: String,
}

/// What people define.
pub struct CatalogService {
    pub(crate) store: Arc<CatalogStore>,
    pub(crate) checks: Arc<PasswordChecks>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) configured: Vec<Configured>,
    pub(crate) signers: Arc<Signers>,
    /// How configurations reach devices.
    pub(crate) terms: Terms,
    pub(crate) shadow_fields: ShadowFields,
}

impl Records for CatalogStore {
    fn read(&self, read: &mut dyn FnMut(&Catalog)) {
        Self::read(self, read);
    }

    fn watch(&self) -> watch::Receiver<u64> {
        Self::watch(self)
    }

    fn change(&self, change: Change) -> BoxFuture<'_, Result<Outcome, Refused>> {
        Box::pin(async move { Self::change(self, change).await.map_err(refused) })
    }

    fn catch_up(&self) -> BoxFuture<'_, Result<u64, Refused>> {
        Box::pin(async move {
            let caught_up = Self::catch_up(self).await;
            caught_up.map_err(|error| refused(error.into()))
        })
    }

    fn last_use(&self, token: &Name) -> Option<Timestamp> {
        Self::last_use(self, token).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read when a token was last used");
            None
        })
    }

    fn note_uses(&self, uses: Vec<(Name, Timestamp)>) -> BoxFuture<'_, Result<(), Refused>> {
        Box::pin(async move { Self::note_uses(self, uses).await.map_err(refused) })
    }
}

pub fn refused(error: CatalogError) -> Refused {
    match error {
        CatalogError::Rejected(rejected) => Refused::Rejected(rejected),
        CatalogError::Meta(MetaError::NoQuorum | MetaError::Rejected(_)) => Refused::NoQuorum,
        CatalogError::Meta(MetaError::Unknown) => Refused::Unknown,
        // Nodes tell each other in words why they could not.
        CatalogError::Meta(MetaError::Failed(why)) if why == Refusal::StorageFull.to_string() => {
            Refused::StorageFull
        },
        CatalogError::Meta(MetaError::Failed(why)) => {
            tracing::warn!(%why, "cannot commit a catalog change");
            Refused::Internal(why)
        },
    }
}

impl CatalogService {
    pub(crate) fn new(
        settings: CatalogSettings,
        store: &Arc<CatalogStore>,
        checks: Arc<PasswordChecks>,
        signers: &Arc<Signers>,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        Self {
            store: Arc::clone(store),
            checks,
            clock: Arc::clone(clock),
            configured: settings.configured,
            signers: Arc::clone(signers),
            terms: settings.terms,
            shadow_fields: settings.shadow_fields,
        }
    }

    /// The time that `now` in a query stands for.
    pub fn now(&self) -> Timestamp {
        self.clock.shared()
    }

    /// The fields of shadows that devices can be asked for.
    pub fn shadow_fields(&self) -> ShadowFields {
        self.shadow_fields.clone()
    }

    /// What this node's own configuration defines.
    pub fn configured(&self) -> &[Configured] {
        &self.configured
    }

    /// Shows all resources. Nothing changes meanwhile, so it has to be short.
    pub fn read<T>(&self, read: impl FnOnce(&Catalog) -> T) -> T {
        self.store.read(read)
    }

    /// The number of the last change that this node knows.
    pub fn revision(&self) -> u64 {
        *self.store.watch().borrow()
    }

    /// Older revisions of a resource, newest first; `None` if there is no such resource.
    pub fn older(&self, kind: Kind, name: &Name) -> Result<Option<Vec<Resource>>, Refused> {
        self.store.older(kind, name).map_err(|error| {
            tracing::warn!(%error, "cannot read older catalog revisions");
            Refused::Internal(error.to_string())
        })
    }

    /// When a token was used last, to the hour; `None` if nobody knows of a use.
    pub fn last_use(&self, token: &Name) -> Option<Timestamp> {
        Records::last_use(self.store.as_ref(), token)
    }

    /// Makes a change fit to be written down: secrets are hashed, and what only a node can judge is judged.
    pub fn prepare(&self, change: Change) -> BoxFuture<'_, Result<Prepared, Refused>> {
        let now = self.clock.wall();
        Box::pin(async move {
            sinks::check(&self.store, &change)?;
            let change = secrets::seal(self.store.as_ref(), change).await?;
            let prepared = prepared(&self.checks, self.store.as_ref(), now, change).await?;
            match prepared.change.kind {
                Kind::Authority => {
                    let change = self.signers.sealed(prepared.change).await?;
                    Ok(Prepared { change, ..prepared })
                },
                Kind::Configuration => {
                    let fits =
                        configurations::check(&self.store, &self.terms, &prepared.change, now);
                    fits.await.map_err(Refused::Rejected)?;
                    Ok(prepared)
                },
                Kind::Rollout => {
                    rollouts::check(&self.store, &self.shadow_fields, &prepared.change, now)?;
                    Ok(prepared)
                },
                Kind::AlertRule => {
                    alerts::check(&self.store, &self.shadow_fields, &prepared.change, now)?;
                    Ok(prepared)
                },
                Kind::Token => with_signing_key(self.store.as_ref(), prepared).await,
                Kind::Site
                | Kind::Sink
                | Kind::Channel
                | Kind::Silence
                | Kind::Group
                | Kind::Policy
                | Kind::Role
                | Kind::User
                | Kind::Session
                | Kind::Setting
                | Kind::Profile
                | Kind::Stream
                | Kind::Template
                | Kind::Type
                | Kind::Command => Ok(prepared),
            }
        })
    }

    /// Has a change made that was prepared. When it returns, this node knows it.
    pub fn change(&self, change: Change) -> BoxFuture<'_, Result<Outcome, Refused>> {
        Records::change(self.store.as_ref(), change)
    }

    /// The field of this name, if devices can be counted by it.
    pub fn countable(&self, name: &str) -> Result<Field, String> {
        self.shadow_fields().check(name)?;
        Field::parse_grouping(name)
    }

    /// A query as devices can be asked: groups that have a query are asked for with it.
    pub fn asked(&self, query: &Query) -> Result<Query, QueryError> {
        let asked = self.read(|catalog| catalog.asked(query));
        asked.and_then(|asked| asked.indexed(&self.shadow_fields()).map(|()| asked))
    }

    /// Whether a device may become what is said of it next.
    pub fn admits(&self, now: &Attributes, next: &Attributes) -> Result<(), Fault> {
        self.read(|catalog| catalog.admits(now, next))
    }
}
