//! Adapts the cluster's catalog for the HTTP API and for user authentication.

pub mod dependents;
mod encryption;
pub mod queries;
pub mod secrets;
pub mod writes;

use std::sync::Arc;

use thiserror::Error;
use tokio::sync::watch;
use umbel_actors::ports::{BoxFuture, Clock};
use umbel_cluster::meta::{CatalogError, CatalogStore, MetaError};
use umbel_core::{
    access::Permissions,
    catalog::{Catalog, Change, ChangeError, InvalidField, Kind, Outcome, Resource},
    configurations::ConfigDelivery,
    device::{Attributes, ShadowFields},
    escalation::EscalationError,
    ids::Name,
    query::{Field, Query, QueryError},
    time::Timestamp,
};
use umbel_storage::ProposeError;

pub use self::encryption::SecretCipher;
use crate::{
    alerts,
    artifacts::replication::replicate,
    certificates::{Signers, Vault as _},
    cluster::ClusterService,
    configurations, rollouts, sinks,
    users::{CatalogAccess, PasswordChecker, Secret, prepare_change, with_signing_key},
};

#[derive(Default)]
pub struct CatalogSettings {
    /// The resources that the configuration file of this node defines.
    pub configured: Vec<ConfiguredResource>,
    pub config_delivery: ConfigDelivery,
    pub shadow_fields: ShadowFields,
}

/// A catalog change failed, or its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Refused {
    /// The change violates a rule. Nothing was changed.
    #[error(transparent)]
    Rejected(#[from] ChangeError),
    /// The caller would grant permissions that it lacks: nothing was changed.
    #[error(transparent)]
    Forbidden(#[from] EscalationError),
    /// The meta group has no quorum: nothing was changed.
    #[error(
        "the cluster has no quorum: start the nodes that `umbel ctl node list` shows as down, or run `umbel cluster recover` if they are lost for good"
    )]
    NoQuorum,
    /// The leader's disk is full: nothing was changed.
    #[error("the disk is full; changes are rejected until space is available")]
    StorageFull,
    /// The request timed out, and may have been applied.
    #[error("the request timed out: the change may or may not have been applied")]
    Unknown,
    /// This node is overloaded: nothing was changed.
    #[error("{0}")]
    Busy(&'static str),
    /// An internal error, already logged.
    #[error("{0}")]
    Internal(String),
}

/// A change that is ready to be committed.
#[derive(Debug)]
pub struct PreparedChange {
    /// The change, with its secrets hashed.
    pub change: Change,
    /// A generated secret, which is shown to the caller once.
    pub secret: Option<Secret>,
}

/// A user or policy from a node's configuration. On that node it overrides a catalog resource of
/// the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfiguredResource {
    pub kind: Kind,
    pub name: String,
    pub node: u64,
    /// The file that defines it.
    pub file: String,
}

/// Reads, validates and changes catalog resources for the API.
pub struct CatalogService {
    pub(crate) store: Arc<CatalogStore>,
    pub(crate) password_checker: Arc<PasswordChecker>,
    cluster: ClusterService,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) configured: Vec<ConfiguredResource>,
    pub(crate) signers: Arc<Signers>,
    /// Settings for delivering configurations to devices.
    pub(crate) config_delivery: ConfigDelivery,
    pub(crate) shadow_fields: ShadowFields,
}

impl CatalogAccess for CatalogStore {
    fn read(&self, read: &mut dyn FnMut(&Catalog)) {
        Self::read(self, read);
    }

    fn watch(&self) -> watch::Receiver<u64> {
        Self::watch(self)
    }

    fn change(&self, change: Change) -> BoxFuture<'_, Result<Outcome, Refused>> {
        Box::pin(async move { Self::change(self, change).await.map_err(map_catalog_error) })
    }

    fn catch_up(&self) -> BoxFuture<'_, Result<u64, Refused>> {
        Box::pin(async move {
            let result = Self::catch_up(self).await;
            result.map_err(|error| map_catalog_error(error.into()))
        })
    }

    fn last_use(&self, token: &Name) -> Option<Timestamp> {
        Self::last_use(self, token).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read when a token was last used");
            None
        })
    }

    fn record_uses(&self, uses: Vec<(Name, Timestamp)>) -> BoxFuture<'_, Result<(), Refused>> {
        Box::pin(async move {
            Self::record_token_uses(self, uses)
                .await
                .map_err(map_catalog_error)
        })
    }
}

pub fn map_catalog_error(error: CatalogError) -> Refused {
    match error {
        CatalogError::Rejected(rejection) => Refused::Rejected(rejection),
        CatalogError::Meta(MetaError::NoQuorum | MetaError::Rejected(_)) => Refused::NoQuorum,
        CatalogError::Meta(MetaError::Unknown) => Refused::Unknown,
        // Errors from other nodes arrive as text.
        CatalogError::Meta(MetaError::Failed(reason))
            if reason == ProposeError::StorageFull.to_string() =>
        {
            Refused::StorageFull
        },
        CatalogError::Meta(MetaError::Failed(reason)) => {
            tracing::warn!(why = %reason, "cannot commit a catalog change");
            Refused::Internal(reason)
        },
    }
}

impl CatalogService {
    pub(crate) fn new(
        settings: CatalogSettings,
        store: &Arc<CatalogStore>,
        password_checker: Arc<PasswordChecker>,
        signers: &Arc<Signers>,
        cluster: &ClusterService,
    ) -> Self {
        Self {
            store: Arc::clone(store),
            password_checker,
            clock: Arc::clone(&cluster.0.clock),
            cluster: cluster.clone(),
            configured: settings.configured,
            signers: Arc::clone(signers),
            config_delivery: settings.config_delivery,
            shadow_fields: settings.shadow_fields,
        }
    }

    /// Returns the value of `now` in queries.
    pub fn now(&self) -> Timestamp {
        self.clock.shared()
    }

    /// Returns the indexed shadow fields.
    pub fn shadow_fields(&self) -> ShadowFields {
        self.shadow_fields.clone()
    }

    /// Returns the resources that this node's configuration defines.
    pub fn configured(&self) -> &[ConfiguredResource] {
        &self.configured
    }

    /// Calls `read` with the catalog. Updates are blocked meanwhile, so the callback must be short.
    pub fn read<T>(&self, read: impl FnOnce(&Catalog) -> T) -> T {
        self.store.read(read)
    }

    /// Returns the latest catalog revision on this node.
    pub fn revision(&self) -> u64 {
        *self.store.watch().borrow()
    }

    /// Older revisions of a resource, newest first; `None` if there is no such resource.
    pub fn older(&self, kind: Kind, name: &Name) -> Result<Option<Vec<Resource>>, Refused> {
        self.store.older_revisions(kind, name).map_err(|error| {
            tracing::warn!(%error, "cannot read older catalog revisions");
            Refused::Internal(error.to_string())
        })
    }

    /// Returns the last recorded use of a token, accurate to one hour.
    pub fn last_use(&self, token: &Name) -> Option<Timestamp> {
        CatalogAccess::last_use(self.store.as_ref(), token)
    }

    /// Hashes secrets and runs the validation that needs node-local data.
    pub(crate) fn prepare(&self, change: Change) -> BoxFuture<'_, Result<PreparedChange, Refused>> {
        let now = self.clock.wall();
        Box::pin(async move {
            sinks::check(&self.store, &change)?;
            let change = secrets::encrypt_secrets(self.store.as_ref(), change).await?;
            let prepared =
                prepare_change(&self.password_checker, self.store.as_ref(), now, change).await?;

            match prepared.change.kind {
                Kind::Authority => {
                    let change = self.signers.encrypt_change(prepared.change).await?;
                    Ok(PreparedChange { change, ..prepared })
                },
                Kind::Configuration => {
                    let validation = configurations::check(
                        &self.store,
                        &self.config_delivery,
                        &prepared.change,
                        now,
                    );
                    validation.await.map_err(Refused::Rejected)?;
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
                Kind::Authorizer => {
                    crate::authorizers::check(&self.read(Catalog::clone), &prepared.change)?;
                    Ok(prepared)
                },
                Kind::Artifact => {
                    replicate(&self.cluster, &self.read(Catalog::clone), &prepared.change).await?;
                    // This key signs the download URLs.
                    self.store.sealing_key().await.map_err(map_catalog_error)?;
                    self.cluster.0.artifacts.upload_signal.send_replace(());
                    Ok(prepared)
                },
                Kind::Token => with_signing_key(self.store.as_ref(), prepared).await,
                Kind::Site
                | Kind::Sink
                | Kind::Rule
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

    /// Commits a prepared change. On return, it is visible on this node.
    pub fn change(&self, change: Change) -> BoxFuture<'_, Result<Outcome, Refused>> {
        CatalogAccess::change(self.store.as_ref(), change)
    }

    /// Like [`Self::change`]. The leader repeats the check for privilege escalation.
    pub(crate) fn change_as<'a>(
        &'a self,
        change: Change,
        permissions: &'a Permissions,
    ) -> BoxFuture<'a, Result<Outcome, Refused>> {
        Box::pin(async move {
            let result = self.store.change_as(change, Some(permissions)).await;
            result.map_err(map_catalog_error)
        })
    }

    /// Resolves a field by which device counts can be grouped.
    pub fn parse_grouping_field(&self, name: &str) -> Result<Field, String> {
        self.shadow_fields().check(name)?;
        Field::parse_grouping(name)
    }

    /// Expands the dynamic groups in a query, and checks that its shadow fields are indexed.
    pub fn resolve_query(&self, query: &Query) -> Result<Query, QueryError> {
        let expanded = self.read(|catalog| catalog.expand_query(query));
        expanded.and_then(|expanded| {
            expanded
                .check_indexed(&self.shadow_fields())
                .map(|()| expanded)
        })
    }

    /// Validates a change of a device's attributes against the catalog.
    pub fn validate_attributes(
        &self,
        current: &Attributes,
        new_attributes: &Attributes,
    ) -> Result<(), InvalidField> {
        self.read(|catalog| catalog.check_attribute_change(current, new_attributes))
    }
}
