//! The catalog of the cluster, as the API and those who know people ask for it.

use std::sync::Arc;

use tokio::sync::watch;
use umbel_actors::ports::{BoxFuture, Clock};
use umbel_cluster::meta::{CatalogError, CatalogStore, MetaError};
use umbel_core::{
    catalog::{Catalog, Change, Kind, Name, Outcome, Resource},
    configuration::Terms,
    device::ShadowFields,
    time::Timestamp,
};
use umbel_http::catalog::{Configured, Definitions, Prepared, Refused};
use umbel_storage::Refusal;

use crate::{
    alerts,
    authorities::Signers,
    configurations,
    people::{PasswordChecks, Records, prepared, with_signing_key},
    rollouts, secrets,
};

/// What people define.
pub(crate) struct Defined {
    pub(crate) store: Arc<CatalogStore>,
    pub(crate) checks: Arc<PasswordChecks>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) configured: Vec<Configured>,
    pub(crate) signers: Arc<Signers>,
    /// How configurations reach devices.
    pub(crate) terms: Terms,
    pub(crate) shadow_fields: ShadowFields,
}

impl Definitions for Defined {
    fn now(&self) -> Timestamp {
        self.clock.shared()
    }

    fn shadow_fields(&self) -> ShadowFields {
        self.shadow_fields.clone()
    }

    fn configured(&self) -> &[Configured] {
        &self.configured
    }

    fn read(&self, read: &mut dyn FnMut(&Catalog)) {
        self.store.read(read);
    }

    fn revision(&self) -> u64 {
        *self.store.watch().borrow()
    }

    fn older(&self, kind: Kind, name: &Name) -> Result<Option<Vec<Resource>>, Refused> {
        self.store.older(kind, name).map_err(|error| {
            tracing::warn!(%error, "cannot read older catalog revisions");
            Refused::Internal(error.to_string())
        })
    }

    fn last_use(&self, token: &Name) -> Option<Timestamp> {
        Records::last_use(self.store.as_ref(), token)
    }

    fn prepare(&self, change: Change) -> BoxFuture<'_, Result<Prepared, Refused>> {
        let now = self.clock.wall();
        Box::pin(async move {
            crate::sinks::check(&self.store, &change)?;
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

    fn change(&self, change: Change) -> BoxFuture<'_, Result<Outcome, Refused>> {
        Records::change(self.store.as_ref(), change)
    }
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

pub(crate) fn refused(error: CatalogError) -> Refused {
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
