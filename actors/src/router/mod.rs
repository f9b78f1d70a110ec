//! Router of the cluster: sends each command to the owner of its device.
//!
//! A verb whose device lives on this node goes straight to its actor: nothing is encoded, no task is made. Otherwise it
//! goes to the owner as a [`FleetRequest`]. What this node holds as a gateway stands in `gateway/connections.rs`; what it
//! does about it now and then, in `gateway/reconciliation.rs`.

mod edits;
mod shadows;

use std::{
    collections::BTreeSet,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};
use umbel_core::{
    device::{Connect, Disconnect, DisconnectReason},
    ids::{ClientId, DeviceId, NodeId, SessionEpoch, ShadowName, ShardId},
    streams::SinkPort,
};
use umbel_storage::nodes::Nodes;

use crate::{
    controllers::frames,
    feed::Events,
    fleet::{
        self, LocalFleet,
        rpc::{GetClient, ListNamedShadows, Unquarantine},
    },
    gateway::{
        activity::{Opened, Pulse},
        concurrency::Turns,
        connections::{Disclaimed, Gateway},
        reconciliation::Rounds,
        rpc::{MarkConnectionLost, OpenSession, RecordClientError, RecordDisconnects},
    },
    metrics::ForwardMeters,
    model::{DeviceView, NamedPage, Refused},
    ports::Peers,
    profiles,
    rpc::{
        Call, FleetRequest, FleetResponse, RequestId,
        route::{Orphans, Patience, Way},
        server,
    },
    streams::forwarding::Queues,
};

/// How long things may take between nodes.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// A question is answered or given up within this. A shard that loses its owner has another after 1.5 s at the
    /// median, so most requests survive a failover; longer would hold a client's window up for requests that are late.
    pub deadline: Duration,
    /// The same for the shadow requests of clients that cannot be told "not now" and would lose their connection. Shorter
    /// than request ids are remembered, so that an update is applied once however late its answer is.
    pub patient_deadline: Duration,
    /// A shard that nobody has served for so long is refused at once: two election timeouts at their longest.
    pub nobody_within: Duration,
    /// Signs of life are reported to owners so often. They are for people; what depends on silence, the gateway sees.
    pub touches_every: Duration,
    /// Everything this node holds is compared with its owners once in this time, whatever happened.
    pub compare_all_every: Duration,
    /// Between two tries of what could not be told.
    pub retry_every: Duration,
    /// A command that was given up so long ago is not on its way any more: three times the deadline, because what was
    /// sent last may have waited in queues.
    pub sure_after: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            deadline: Duration::from_secs(2),
            patient_deadline: Duration::from_secs(8),
            nobody_within: Duration::from_millis(1_800),
            touches_every: Duration::from_secs(5),
            compare_all_every: Duration::from_mins(5),
            retry_every: Duration::from_secs(1),
            sure_after: Duration::from_secs(6),
        }
    }
}

/// A newer connection of the client took this one over before anybody was told that it was open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Superseded;

/// Every device and application of the cluster, by name. Cheap to clone.
#[derive(Clone)]
pub struct FleetRouter(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) fleet: LocalFleet,
    pub(crate) nodes: Arc<dyn Nodes>,
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) me: NodeId,
    pub(crate) boot: u64,
    pub(crate) timing: Timing,
    pub(crate) gateway: Gateway,
    pub(crate) orphans: Orphans,
    /// Connects that are under way.
    pub(crate) turns: Turns,
    /// Ends that are under way one by one. Of a fleet that goes all at once most are told together, by the rounds.
    pub(crate) ends: Turns,
    /// Ends wait for the rounds.
    pub(crate) has_left: AtomicBool,
    /// Shards to compare with their owner although nothing moved.
    pub(crate) dirty: Mutex<BTreeSet<ShardId>>,
    pub(crate) prompt: Notify,
    pub(crate) numbers: AtomicU64,
    /// Counts what was noted in the audit log, so that all shards take turns.
    pub(crate) entries: AtomicUsize,
    /// Reports on their way to owners.
    pub(crate) reports: Queues,
    /// Messages of controllers that wait for their metadata.
    pub(crate) frames: frames::FrameQueue,
    /// Whoever changes that metadata through this node.
    pub(crate) metadata_edits: tokio::sync::Mutex<()>,
    pub(crate) sinks: OnceLock<Arc<dyn SinkPort>>,
    pub(crate) profiles: profiles::Interpreter,
    pub(crate) meters: ForwardMeters,
}

impl FleetRouter {
    /// The face of all devices, on the node of this fleet. The rounds begin when this returns.
    pub fn start(fleet: LocalFleet, peers: Arc<dyn Peers>, timing: Timing) -> (Self, Rounds) {
        let common = Arc::clone(&fleet.common);
        let nodes = Arc::clone(&common.nodes);
        let shards = fleet.shards.len();
        let router = Self(Arc::new(Inner {
            me: nodes.me(),
            boot: nodes.boot().0,
            nodes,
            peers,
            timing,
            gateway: Gateway::new(shards),
            orphans: Orphans::new(shards),
            turns: Turns::of_connects(shards),
            ends: Turns::of_ends(shards),
            has_left: AtomicBool::new(false),
            dirty: Mutex::default(),
            prompt: Notify::new(),
            numbers: AtomicU64::new(0),
            entries: AtomicUsize::new(0),
            reports: Queues::new(shards),
            frames: frames::FrameQueue::default(),
            metadata_edits: tokio::sync::Mutex::default(),
            sinks: OnceLock::new(),
            profiles: profiles::Interpreter::default(),
            meters: ForwardMeters::new(),
            fleet,
        }));
        let gateways: Weak<Inner> = Arc::downgrade(&router.0);
        common.ask_through(gateways);
        let rounds = Rounds::start(Arc::clone(&router.0));
        (router, rounds)
    }

    /// The devices of this node.
    pub fn local(&self) -> &LocalFleet {
        &self.0.fleet
    }

    /// Answers another node.
    pub async fn serve(&self, from: NodeId, request: FleetRequest) -> FleetResponse {
        server::serve(&self.0.fleet, from, request).await
    }

    /// As [`Self::open`]; a connection that was taken over at once counts as one of which nobody knows.
    pub async fn connect(&self, client: &ClientId, connect: Connect) -> Result<Opened, Refused> {
        let opened = self.open(client, connect).await?;
        opened.map_err(|Superseded| Refused::Unknown)
    }

    /// Opens a session of a connection to this node. Its epoch is committed before this returns.
    pub async fn open(
        &self,
        client: &ClientId,
        connect: Connect,
    ) -> Result<Result<Opened, Superseded>, Refused> {
        let inner = &self.0;
        let shard = inner.fleet.shard(client);
        let opening = inner.gateway.opening(shard.id, client);
        let ended = opening.ended();
        let local = match shard.term() {
            Ok(_) => match self.connect_here(client, connect.clone(), ended).await {
                Err(Refused::NotOwner) => None,
                done => Some(done),
            },
            Err(_elsewhere) => None,
        };
        let is_local = local.is_some();
        let opened = if let Some(opened) = local {
            opened
        } else {
            let request = Box::new(OpenSession {
                call: inner.new_call(),
                client: client.clone(),
                connect,
                ended,
            });
            inner.call_shard(shard, request, Patience::Short).await
        };
        let mut is_superseded = false;
        let held = opened.and_then(|opened| {
            let now = inner.fleet.common.clock.tick();
            let beat = opening.opened(opened.epoch, now);
            beat.map(|beat| (opened, beat)).map_err(|Disclaimed| {
                is_superseded = true; // a newer connection has its place
                Refused::Unknown
            })
        });
        match held {
            Ok((opened, beat)) => {
                let slot = is_local.then(|| inner.fleet.touched_slot(client)).flatten();
                Ok(Ok(Opened::new(opened, Pulse::new(slot, beat))))
            },
            Err(why) => {
                // It may be recorded as connected here.
                let is_in_doubt = matches!(why, Refused::Unknown | Refused::Restarting);
                if is_in_doubt && !opening.doubt(Instant::now()) {
                    drop(opening);
                    inner.soil(shard.id);
                }
                if is_superseded {
                    Ok(Err(Superseded))
                } else {
                    Err(why)
                }
            },
        }
    }

    async fn connect_here(
        &self,
        client: &ClientId,
        connect: Connect,
        ended: Option<Disconnect>,
    ) -> Result<umbel_core::device::Opened, Refused> {
        let fleet = &self.0.fleet;
        let _turn = self.0.turns.take(fleet.shard(client).id).await?;
        if let Some(end) = ended {
            self.0.here(fleet.end(client, end)).await?;
        }
        self.0.here(fleet.open(client, connect, None)).await
    }

    /// Records that a connection of this node ended. An end that cannot be recorded now, or that is one of many, is kept and
    /// told until it is recorded, so the caller need not repeat it.
    pub async fn disconnect(
        &self,
        client: &ClientId,
        epoch: SessionEpoch,
        reason: DisconnectReason,
        expiry: Option<u32>,
        with_will: bool,
    ) -> Result<(), Refused> {
        let inner = &self.0;
        let end = Disconnect {
            epoch,
            reason,
            expiry,
            with_will,
        };
        let shard = inner.fleet.shard(client);
        if !inner.gateway.end(shard.id, client, end) {
            return Ok(());
        }
        let Some(_turn) = inner.ends.try_take(shard.id) else {
            // Told together they share log entries, and nobody has to wait meanwhile.
            if !inner.has_left.swap(true, Ordering::AcqRel) {
                inner.prompt.notify_one();
            }
            return Ok(());
        };
        let told = match shard.term() {
            Ok(_) => inner.here(inner.fleet.end(client, end)).await,
            Err(_elsewhere) => {
                let ends = vec![(client.clone(), end)];
                let shard_id = shard.id;
                let request = RecordDisconnects {
                    shard: shard_id,
                    ends,
                };
                match inner.call_shard(shard, request, Patience::Short).await {
                    Ok(recorded) if recorded.is_empty() => Err(Refused::Overloaded),
                    recorded => recorded.map(drop),
                }
            },
        };
        if told.is_ok() {
            inner.gateway.recorded(shard.id, client, epoch);
        }
        told
    }

    /// Gives a connection of this node up without a word: its client is stale, and offline only if it does not come
    /// back, here or elsewhere, within its grace. For a node that sends its clients away.
    pub async fn lost(&self, client: &ClientId, epoch: SessionEpoch) -> Result<(), Refused> {
        let inner = &self.0;
        let shard = inner.fleet.shard(client);
        inner.gateway.forget(shard.id, client, epoch);
        let client = client.clone();
        let marked = inner.call(MarkConnectionLost { client, epoch }).await;
        marked.inspect_err(|_| inner.soil(shard.id))
    }

    /// An owner wants a connection of this node ended that is not there, or not yet: what is held of its shard is
    /// compared with the owner soon.
    pub fn missed(&self, client: &ClientId) {
        let inner = &self.0;
        let shard = inner.fleet.shard(client).id;
        if inner.gateway.knows(shard, client) {
            // At the next look around, which bounds what a peer can make this node do.
            inner.dirty.lock().insert(shard);
        }
    }

    /// Has the record of a client say what was refused to it, or why its connection failed. Best effort: an owner that is
    /// out of reach, or of a release that has no word for it, does not hear of it.
    pub fn failed(&self, client: &ClientId, message: String) {
        let inner = &self.0;
        match inner.way(inner.fleet.shard(client)) {
            Way::Here => inner.fleet.failed(client, message),
            Way::There(owner) => {
                let client = client.clone();
                if let Err(error) = inner.notify(owner.node, RecordClientError { client, message })
                {
                    tracing::debug!(%error, "cannot send a client's error to the owner");
                }
            },
            Way::Nowhere => {},
        }
    }

    /// Whether anything is remembered of a client here.
    #[cfg(test)]
    pub(crate) fn knows(&self, client: &ClientId) -> bool {
        let shard = self.0.fleet.shard(client).id;
        self.0.gateway.knows(shard, client)
    }

    /// One device, as it is committed. Wakes nobody.
    pub async fn device(&self, device: &DeviceId) -> Result<Option<DeviceView>, Refused> {
        let view = self.client(&device.clone().into()).await?;
        Ok(view.filter(fleet::is_device))
    }

    /// One client, device or not. Wakes nobody.
    pub async fn client(&self, client: &ClientId) -> Result<Option<DeviceView>, Refused> {
        let inner = &self.0;
        match inner.fleet.client(client) {
            Err(Refused::NotOwner) => {},
            read => return read,
        }
        let client = client.clone();
        Ok(inner.call(GetClient { client }).await?.map(|view| *view))
    }

    /// A page of the names of a device's shadows. Wakes nobody.
    pub async fn list_named(
        &self,
        device: &DeviceId,
        after: Option<&ShadowName>,
        limit: usize,
    ) -> Result<NamedPage, Refused> {
        let inner = &self.0;
        match inner.fleet.list_named(device, after, limit) {
            Err(Refused::NotOwner) => {},
            read => return read,
        }
        let request = ListNamedShadows {
            device: device.clone(),
            after: after.cloned(),
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
        };
        inner.call(request).await
    }

    /// Lets a device out of quarantine; false when it was not in it.
    pub async fn release(&self, client: &ClientId) -> Result<bool, Refused> {
        let client = client.clone();
        self.0.call(Unquarantine { client }).await
    }

    /// The node that holds a client's connection, or may, if this node owns the client.
    pub fn gateway_of(&self, client: &ClientId) -> Option<NodeId> {
        self.0.fleet.gateway_of(client)
    }

    /// The epoch of a client's last connection, if this node owns the client and knows it.
    pub fn current_epoch(&self, client: &ClientId) -> Option<SessionEpoch> {
        self.0.fleet.current_epoch(client)
    }

    /// What happens from now on to the devices of this node, or since the event `after`.
    pub fn events(&self, after: Option<u64>) -> Events {
        self.0.fleet.events(after)
    }
}

impl Inner {
    /// A command that was not sent before.
    pub(crate) fn new_call(&self) -> Call {
        Call {
            id: RequestId {
                gateway: self.me,
                boot: self.boot,
                number: self.numbers.fetch_add(1, Ordering::Relaxed),
            },
            again: false,
        }
    }

    /// What is held of a shard has to be compared with its owner.
    pub(crate) fn soil(&self, shard: ShardId) {
        self.dirty.lock().insert(shard);
        self.prompt.notify_one();
    }
}
