//! Between the catalog, where sinks are defined, and [`umbel_sinks`], which runs them on this node.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use ring::hmac;
use tokio::{sync::watch, time::timeout};
use umbel_actors::{
    ports::{BoxFuture, Clock},
    tasks::{Next, Task, TaskError, TaskHandle, TaskResult},
};
use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    catalog::{Change, Decision, Fault, Kind, Rejected, Resource, decide},
    ids::{Name, NodeId, ShardId},
    message::Message,
    sinks::Sink,
    time::Timestamp,
};
use umbel_mqtt::broker::{Broker, PublishRefused};
use umbel_sinks::{Defined, Host, NotPublished, Opened, Room, Sinks};
use umbel_storage::{
    nodes::Nodes,
    space::{Probe, probe_of},
};

use crate::catalog::secrets;

/// In the data folder.
const SPOOLS: &str = "spool";
/// Its owner takes messages in from other brokers.
const INBOUND: ShardId = ShardId(0);
/// How often a node that has a spool too many asks whether it knows all sinks.
const ASK_AGAIN_EVERY: Duration = Duration::from_secs(10);
/// How long sinks that are well may go on delivering when the node ends.
const DELIVERED_WITHIN: Duration = Duration::from_secs(2);
const STOPPING: &str = "the node is stopping";

pub struct SinkSettings {
    pub data_dir: PathBuf,
    /// Disk space that is reserved for the log and the state.
    pub reserve_bytes: u64,
    /// Free disk space that the history needs.
    pub history_bytes: u64,
}

/// The sinks of this node, and what has them follow the catalog.
pub struct SinkRunner {
    pub sinks: Arc<Sinks>,
    follower: TaskHandle,
}

impl SinkRunner {
    /// When it returns, every sink that this node knows takes records.
    pub async fn start(
        settings: &SinkSettings,
        (catalog, nodes): (&Arc<CatalogStore>, &Arc<dyn Nodes>),
        broker: &Arc<Broker>,
        clock: &Arc<dyn Clock>,
        adopted: watch::Sender<u64>,
    ) -> Self {
        let data: &Path = &settings.data_dir;
        let host = ThisNode {
            me: nodes.me(),
            nodes: Arc::downgrade(nodes),
            catalog: Arc::downgrade(catalog),
            broker: Arc::downgrade(broker),
            clock: Arc::clone(clock),
            free_bytes: probe_of(data),
            reserve_bytes: settings.reserve_bytes,
            history_bytes: settings.history_bytes,
        };
        let sinks = Arc::new(Sinks::new(&data.join(SPOOLS), Arc::new(host)));
        sinks.adopt(defined(catalog)).await;
        let reloader = Reloader {
            catalog: Arc::clone(catalog),
            sinks: Arc::clone(&sinks),
            adopted,
            known: None,
            has_orphans: false,
        };
        let follower = Task::new("sink_reload")
            .every(ASK_AGAIN_EVERY)
            .on(catalog.watch())
            .spawn(reloader, |reloader| Box::pin(reloader.run()));
        Self { sinks, follower }
    }

    /// What is not delivered by then waits on the disk for the next start.
    pub async fn stop(self, patience: Duration) {
        drop(self.follower);
        let stopped = self.sinks.stop(DELIVERED_WITHIN.min(patience / 2));
        if timeout(patience.max(DELIVERED_WITHIN), stopped)
            .await
            .is_err()
        {
            tracing::warn!("the disk does not respond: spools may be missing their latest records");
        }
    }
}

struct Reloader {
    catalog: Arc<CatalogStore>,
    sinks: Arc<Sinks>,
    adopted: watch::Sender<u64>,
    /// The revisions of the running sinks. `None` before the first run.
    known: Option<Vec<u64>>,
    has_orphans: bool,
}

impl Reloader {
    async fn run(&mut self) -> TaskResult {
        let (catalog, sinks) = (&self.catalog, &self.sinks);
        let revision = *catalog.watch().borrow();
        let revisions = catalog.read(|catalog| {
            let all = catalog.list(Kind::Sink, None);
            Some(all.map(|(_, one)| one.revision).collect::<Vec<_>>())
        });
        if self.known != revisions {
            self.known = revisions;
            sinks.adopt(defined(catalog)).await;
            self.has_orphans = !sinks.orphans().await.is_empty();
        }
        self.adopted.send_replace(revision);
        // After a start this node may not have heard yet of a sink whose spool it has.
        if self.has_orphans {
            catalog.catch_up().await.map_err(TaskError::transient)?;
            sinks.adopt(defined(catalog)).await;
            sinks.delete_orphans().await;
            self.has_orphans = false;
        }
        Ok(Next::Scheduled)
    }
}

/// Every sink; its secrets stay sealed until it connects.
fn defined(catalog: &CatalogStore) -> BTreeMap<Name, Defined> {
    let read = |(name, resource): (&Name, &Arc<Resource>)| {
        let sink = Sink::of(resource).inspect_err(|Fault { pointer, detail }| {
            tracing::error!(sink = %name, pointer, detail, "this release cannot run the sink");
        });
        let defined = Defined {
            created: Sink::created(resource),
            revision: resource.revision,
            sink: sink.ok(),
        };
        (name.clone(), defined)
    };
    catalog.read(|catalog| catalog.list(Kind::Sink, None).map(read).collect())
}

/// Whether this program can run the sink that a change makes. To be asked while the secrets that it brings are plain.
pub fn check(catalog: &CatalogStore, change: &Change) -> Result<(), Rejected> {
    if change.kind != Kind::Sink {
        return Ok(());
    }
    match catalog.read(|catalog| decide(catalog, change, 0, Timestamp::default())) {
        Ok(Decision::Put(made)) => {
            let checked = Sink::of(&made).and_then(|sink| umbel_sinks::check(&sink));
            checked.map_err(Rejected::Invalid)
        },
        // Whoever decides it says why not.
        _ => Ok(()),
    }
}

/// The broker holds the sinks, so these must not hold the broker.
struct ThisNode {
    me: NodeId,
    nodes: Weak<dyn Nodes>,
    catalog: Weak<CatalogStore>,
    broker: Weak<Broker>,
    clock: Arc<dyn Clock>,
    free_bytes: Probe,
    reserve_bytes: u64,
    /// With less free than this, history gives up its oldest files.
    history_bytes: u64,
}

impl Host for ThisNode {
    fn node(&self) -> NodeId {
        self.me
    }

    fn now(&self) -> Timestamp {
        self.clock.shared()
    }

    fn room(&self) -> Room {
        Room::of(
            (self.free_bytes)().ok(),
            self.reserve_bytes,
            self.history_bytes,
        )
    }

    fn open(&self, sink: Name) -> BoxFuture<'_, Result<Opened, String>> {
        Box::pin(async move {
            let catalog = self.catalog.upgrade().ok_or(STOPPING)?;
            let key = catalog
                .sealing_key()
                .await
                .map_err(|error| error.to_string())?;
            let stored = catalog.read(|catalog| catalog.get(Kind::Sink, &sink).cloned());
            let stored = stored.ok_or("the sink was deleted")?;
            let opened = secrets::opened(catalog.as_ref(), Kind::Sink, &sink, &stored);
            let opened = opened.map_err(|unopened| unopened.to_string())?;
            // A node that is alone has no id of a cluster, and every cluster has a key of its own.
            let key = hmac::Key::new(hmac::HMAC_SHA256, key.expose());
            let name = hmac::sign(&key, b"the name of this cluster for bridges");
            let mut cluster = hex::encode(name);
            cluster.truncate(12);
            Ok(Opened {
                sink: Sink::of(&opened).map_err(|fault| fault.detail)?,
                cluster,
            })
        })
    }

    fn takes_inbound(&self) -> bool {
        let owner = self.nodes.upgrade().and_then(|nodes| nodes.owner(INBOUND));
        owner.is_some_and(|owner| owner.node == self.me)
    }

    fn publish(&self, message: Message) -> BoxFuture<'_, Result<(), NotPublished>> {
        Box::pin(async move {
            let broker = self.broker.upgrade();
            let broker = broker.ok_or_else(|| NotPublished::Unavailable(STOPPING.to_owned()))?;
            let published = broker.publish_external(message).await;
            published.map_err(|refused| match refused {
                PublishRefused::Unavailable => NotPublished::Unavailable(refused.to_string()),
                PublishRefused::QuotaExceeded => NotPublished::Busy(refused.to_string()),
                PublishRefused::Topic(_) | PublishRefused::Retain | PublishRefused::TooLarge => {
                    NotPublished::Refused(refused.to_string())
                },
            })
        })
    }
}
