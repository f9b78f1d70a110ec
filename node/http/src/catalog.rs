//! What the API asks of the catalog: one narrow trait. The rules and their words are core's.

use thiserror::Error;
use umbel_core::{
    access::Escalation,
    catalog::{Catalog, Change, Fault, Kind, Name, Outcome, Rejected, Resource},
    device::{Attributes, ShadowFields},
    index::Tally,
    query::{Field, Query, QueryError},
    time::Timestamp,
};

use crate::{auth::Secret, port::BoxFuture};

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

/// The catalog as this node knows it, and the way to change it.
pub trait Definitions: Send + Sync + 'static {
    /// What this node's own configuration defines.
    fn configured(&self) -> &[Configured] {
        &[]
    }
    /// Shows all resources. Nothing changes meanwhile, so it has to be short.
    fn read(&self, read: &mut dyn FnMut(&Catalog));
    /// The number of the last change that this node knows.
    fn revision(&self) -> u64 {
        0
    }
    /// The time that `now` in a query stands for.
    fn now(&self) -> Timestamp;
    /// The fields of shadows that devices can be asked for.
    fn shadow_fields(&self) -> ShadowFields {
        ShadowFields::default()
    }
    /// The field of this name, if devices can be counted by it.
    fn countable(&self, name: &str) -> Result<Field, String> {
        self.shadow_fields().check(name)?;
        Tally::field(name)
    }
    /// A query as devices can be asked: groups that have a query are asked for with it.
    fn asked(&self, query: &Query) -> Result<Query, QueryError> {
        let mut asked = Ok(query.clone());
        self.read(&mut |catalog| asked = catalog.asked(query));
        asked.and_then(|asked| asked.indexed(&self.shadow_fields()).map(|()| asked))
    }
    /// Whether a device may become what is said of it next.
    fn admits(&self, now: &Attributes, next: &Attributes) -> Result<(), Fault> {
        let mut verdict = Ok(());
        self.read(&mut |catalog| verdict = catalog.admits(now, next));
        verdict
    }
    /// Older revisions of a resource, newest first; `None` if there is no such resource.
    fn older(&self, kind: Kind, name: &Name) -> Result<Option<Vec<Resource>>, Refused>;
    /// When a token was used last, to the hour; `None` if nobody knows of a use.
    fn last_use(&self, _token: &Name) -> Option<Timestamp> {
        None
    }
    /// Makes a change fit to be written down: secrets are hashed, and what only a node can judge is judged.
    fn prepare(&self, change: Change) -> BoxFuture<'_, Result<Prepared, Refused>>;
    /// Has a change made that was prepared. When it returns, this node knows it.
    fn change(&self, change: Change) -> BoxFuture<'_, Result<Outcome, Refused>>;
}
