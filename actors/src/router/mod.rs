//! Cluster router: sends each command to the shard owner of its device.
//!
//! A command for a local device reaches its actor without encoding or spawning a task. Any other
//! command goes to the owner as a [`FleetRequest`]. `gateway/connections.rs` holds this node's
//! connection state, and `gateway/reconciliation.rs` the periodic work on it.

mod edits;
mod shadows;

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};
use umbel_core::{
    device::{Connect, Disconnect, DisconnectReason},
    ids::{ClientId, DeviceId, NodeId, SessionEpoch, ShadowName, ShardId},
    timeouts::TimeoutScale,
};
use umbel_storage::nodes::Nodes;

use crate::{
    controllers::frames,
    device::publish::DELIVERY_TIMEOUT,
    feed::Events,
    fleet::{
        self, LocalFleet,
        rpc::{GetClient, ListNamedShadows, Unquarantine},
    },
    gateway::{
        activity::{ActivityHandle, OpenedSession},
        concurrency::ShardLimiter,
        connect_batches::{ConnectBatches, LocalConnects},
        connections::{ConnectionNotHeld, Gateway},
        disconnect_rate::DisconnectRate,
        reconciliation::GatewayTasks,
        rpc::{MarkConnectionLost, OpenSession, RecordClientError, RecordDisconnects},
        shadow_admission::ShadowLimiter,
    },
    metrics::ForwardMeters,
    model::{DeviceView, NamedPage, Refused},
    ports::Peers,
    profiles,
    rpc::{
        Call, FleetRequest, FleetResponse, RequestId,
        route::{FailoverWait, OwnerlessShards, Route},
        server,
    },
    streams::forwarding::ReportQueues,
};

/// Timeouts and intervals of requests between nodes.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Request timeout. The median failover takes 1.5 s, so most requests survive one. A longer
    /// timeout would block a client's in-flight window with late requests.
    pub request_timeout: Duration,
    /// Timeout of connects, and of shadow requests from clients that have no error code for a retry and would be
    /// disconnected instead. Shorter than the retention of request IDs, so an update is applied
    /// once however late its response is.
    pub long_timeout: Duration,
    /// Requests fail fast once a shard has had no owner for this long: twice the maximum election
    /// timeout.
    pub ownerless_timeout: Duration,
    /// Interval at which client activity is reported to owners. For display only: the gateway
    /// itself detects idle clients.
    pub activity_interval: Duration,
    /// Interval of the unconditional reconciliation of all this node's connections with their
    /// owners.
    pub reconcile_interval: Duration,
    /// Retry interval of failed notifications to owners.
    pub retry_interval: Duration,
    /// Time after which an abandoned command can no longer be in flight. Three times
    /// `request_timeout`, because the last attempt may have waited in queues.
    pub abandon_expiry: Duration,
}

impl Timing {
    /// Adapts the timeouts to the round-trip time.
    #[must_use]
    pub fn scaled(self, scale: TimeoutScale) -> Self {
        let request_timeout = scale.apply(self.request_timeout);
        Self {
            request_timeout,
            ownerless_timeout: scale.apply(self.ownerless_timeout),
            abandon_expiry: self.abandon_expiry.max(request_timeout * 3),
            ..self
        }
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            request_timeout: Duration::from_secs(2),
            long_timeout: Duration::from_secs(8),
            ownerless_timeout: Duration::from_millis(1_800),
            activity_interval: Duration::from_secs(5),
            reconcile_interval: Duration::from_mins(5),
            retry_interval: Duration::from_secs(1),
            abandon_expiry: Duration::from_secs(6),
        }
    }
}

/// A newer connection of the client took over before this one was acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Superseded;

/// Routes requests to any device or application in the cluster by ID. Cheap to clone.
#[derive(Clone)]
pub struct FleetRouter(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) fleet: LocalFleet,
    pub(crate) nodes: Arc<dyn Nodes>,
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) node_id: NodeId,
    pub(crate) boot: u64,
    pub(crate) timing: Timing,
    pub(crate) gateway: Gateway,
    pub(crate) ownerless: OwnerlessShards,
    /// Limits in-flight connects.
    pub(crate) connect_limiter: ShardLimiter,
    pub(crate) connect_batches: Arc<ConnectBatches>,
    pub(crate) local_connects: LocalConnects,
    /// Limits disconnects that are sent individually. In a mass disconnect, the background task
    /// sends most of them in batches.
    pub(crate) disconnect_limiter: ShardLimiter,
    pub(crate) disconnect_rate: DisconnectRate,
    /// Limits the requests of devices to their own shadows.
    pub(crate) device_shadow_limiter: Arc<ShadowLimiter>,
    /// Limits all other shadow requests over MQTT, so that a busy fleet does not crowd out apps.
    pub(crate) app_shadow_limiter: Arc<ShadowLimiter>,
    /// Whether disconnects are waiting for the background task.
    pub(crate) has_disconnects: AtomicBool,
    /// Shards to reconcile even though their owner has not changed.
    pub(crate) dirty_shards: Mutex<BTreeSet<ShardId>>,
    pub(crate) wakeup: Notify,
    pub(crate) next_request_number: AtomicU64,
    /// Counts audit log writes, to pick shards round-robin.
    pub(crate) audit_write_count: AtomicUsize,
    /// Reports queued for their shard owners.
    pub(crate) report_queues: ReportQueues,
    /// Controller messages waiting for their metadata.
    pub(crate) frame_queue: frames::FrameQueue,
    /// Serializes this node's edits of controller metadata.
    pub(crate) metadata_edit_lock: tokio::sync::Mutex<()>,

    pub(crate) profiles: profiles::Interpreter,
    pub(crate) meters: ForwardMeters,
}

impl FleetRouter {
    /// Creates the router for the node of `fleet` and starts its background tasks.
    pub fn start(fleet: LocalFleet, peers: Arc<dyn Peers>, timing: Timing) -> (Self, GatewayTasks) {
        let common = Arc::clone(&fleet.common);
        let nodes = Arc::clone(&common.nodes);
        let shard_count = fleet.shards.len();

        let router = Self(Arc::new(Inner {
            node_id: nodes.me(),
            boot: nodes.boot().0,
            nodes,
            peers,
            timing,
            gateway: Gateway::new(shard_count),
            ownerless: OwnerlessShards::new(shard_count),
            connect_limiter: ShardLimiter::for_connects(shard_count, common.config.timeout_scale),
            connect_batches: Arc::default(),
            local_connects: LocalConnects::new(common.ledger.shards()),
            disconnect_limiter: ShardLimiter::for_disconnects(shard_count),
            disconnect_rate: DisconnectRate::default(),
            device_shadow_limiter: ShadowLimiter::new(shard_count, common.config.timeout_scale),
            app_shadow_limiter: ShadowLimiter::new(shard_count, common.config.timeout_scale),
            has_disconnects: AtomicBool::new(false),
            dirty_shards: Mutex::default(),
            wakeup: Notify::new(),
            next_request_number: AtomicU64::new(0),
            audit_write_count: AtomicUsize::new(0),
            report_queues: ReportQueues::new(shard_count),
            frame_queue: frames::FrameQueue::default(),
            metadata_edit_lock: tokio::sync::Mutex::default(),

            profiles: profiles::Interpreter::default(),
            meters: ForwardMeters::new(),
            fleet,
        }));

        let gateways: Weak<Inner> = Arc::downgrade(&router.0);
        common.attach_router(gateways);
        let gateway_tasks = GatewayTasks::start(Arc::clone(&router.0));
        (router, gateway_tasks)
    }

    /// Returns the devices that this node owns.
    pub fn local(&self) -> &LocalFleet {
        &self.0.fleet
    }

    /// Handles a request from another node.
    pub async fn serve(&self, from: NodeId, request: FleetRequest) -> FleetResponse {
        server::serve(&self.0.fleet, from, request).await
    }

    /// Whether a further connect would have to wait for this node or for most owners.
    pub fn has_connect_backlog(&self) -> bool {
        self.0.has_connect_backlog()
    }

    /// Like [`Self::open_session`], but reports an immediate takeover as `Refused::Unknown`.
    pub async fn connect(
        &self,
        client: &ClientId,
        connect: Connect,
    ) -> Result<OpenedSession, Refused> {
        let opened = self.open_session(client, connect).await?;
        opened.map_err(|Superseded| Refused::Unknown)
    }

    /// Opens a session for a connection to this node. Its epoch is committed before this returns.
    pub async fn open_session(
        &self,
        client: &ClientId,
        connect: Connect,
    ) -> Result<Result<OpenedSession, Superseded>, Refused> {
        let inner = &self.0;
        let shard = inner.fleet.shard(client);
        let guard = inner.gateway.begin_connect(shard.id, client);
        let has_will_delay = connect
            .will
            .as_ref()
            .is_some_and(|will| will.delay_seconds > 0);

        let started_at = Instant::now();
        let request = Box::new(OpenSession {
            call: inner.new_call(),
            client: client.clone(),
            connect,
            previous_disconnect: guard.previous_disconnect(),
        });
        let mut opened = inner.call_shard(shard, request, FailoverWait::Short).await;

        // A takeover publishes the previous will, and so does a clean start during a will delay. An
        // owner that responds within its delivery timeout has delivered that will.
        if let Ok(session) = &opened
            && (session.replaced_epoch.is_some() || (has_will_delay && !session.session_present))
            && started_at.elapsed() >= DELIVERY_TIMEOUT
            && !Box::pin(inner.await_previous_will(client, session.epoch)).await
        {
            // The connect is abandoned, and the owner decides how long its retry waits.
            opened = Err(Refused::Unknown);
        }

        let mut is_superseded = false;
        let completed = opened.and_then(|opened| {
            let now = inner.fleet.common.clock.tick();
            let last_activity = guard.complete(opened.epoch, now);
            last_activity
                .map(|last_activity| (opened, last_activity))
                .map_err(|ConnectionNotHeld| {
                    is_superseded = true; // a newer connection took over
                    Refused::Unknown
                })
        });

        match completed {
            Ok((opened, last_activity)) => {
                let slot = shard
                    .term()
                    .ok()
                    .and_then(|_| inner.fleet.touch_slot(client));
                Ok(Ok(OpenedSession::new(
                    opened,
                    ActivityHandle::new(slot, last_activity),
                )))
            },
            Err(error) => {
                // The owner may have recorded the client as connected to this node.
                let is_in_doubt = matches!(error, Refused::Unknown | Refused::Restarting);
                if is_in_doubt && !guard.abandon(Instant::now()) {
                    drop(guard);
                    inner.mark_dirty(shard.id);
                }
                if is_superseded {
                    Ok(Err(Superseded))
                } else {
                    Err(error)
                }
            },
        }
    }

    /// Records a disconnect on this node. If that fails, or too many are in flight, the disconnect
    /// is queued and retried until it is recorded, so the caller need not retry.
    pub async fn disconnect(
        &self,
        client: &ClientId,
        epoch: SessionEpoch,
        reason: DisconnectReason,
        session_expiry: Option<u32>,
        with_will: bool,
    ) -> Result<(), Refused> {
        let inner = &self.0;
        let disconnect = Disconnect {
            epoch,
            reason,
            session_expiry,
            with_will,
        };
        let shard = inner.fleet.shard(client);
        if !inner.gateway.queue_disconnect(shard.id, client, disconnect) {
            return Ok(());
        }

        let should_batch = inner.disconnect_rate.record(Instant::now())
            || inner.gateway.has_disconnect_backlog(shard.id);
        let permit = if should_batch {
            None
        } else {
            inner.disconnect_limiter.try_acquire(shard.id)
        };
        let Some(_permit) = permit else {
            // Batched disconnects share log entries, and the caller does not have to wait.
            if !inner.has_disconnects.swap(true, Ordering::AcqRel) {
                inner.wakeup.notify_one();
            }
            return Ok(());
        };

        let result = match shard.term() {
            Ok(_) => {
                inner
                    .await_local(inner.fleet.record_disconnect(client, disconnect))
                    .await
            },
            Err(_elsewhere) => {
                let disconnects = vec![(client.clone(), disconnect)];
                let shard_id = shard.id;
                let request = RecordDisconnects {
                    shard: shard_id,
                    disconnects,
                };
                match inner.call_shard(shard, request, FailoverWait::Short).await {
                    Ok(recorded) if recorded.is_empty() => Err(Refused::Overloaded),
                    recorded => recorded.map(drop),
                }
            },
        };

        if result.is_ok() {
            inner.gateway.clear_disconnect(shard.id, client, epoch);
        }
        result
    }

    /// Drops a connection of this node without recording a disconnect. The client becomes stale,
    /// and goes offline only if it does not reconnect to any node within its grace period. Used
    /// when a node drains its clients.
    pub async fn mark_lost(&self, client: &ClientId, epoch: SessionEpoch) -> Result<(), Refused> {
        let inner = &self.0;
        let shard = inner.fleet.shard(client);
        inner.gateway.drain_connection(shard.id, client, epoch);
        let client = client.clone();
        let result = inner.call(MarkConnectionLost { client, epoch }).await;
        result.inspect_err(|_| inner.mark_dirty(shard.id))
    }

    /// Whether all nodes run this release for good.
    pub fn is_upgraded(&self) -> bool {
        self.0.nodes.is_upgraded()
    }

    /// Schedules reconciliation of the client's shard. Called when an owner evicts a connection
    /// that this node does not have, or not yet.
    pub fn on_missed_eviction(&self, client: &ClientId) {
        let inner = &self.0;
        let shard = inner.fleet.shard(client).id;
        // The eviction of an abandoned connect is expected, and a storm has thousands of them.
        if inner.gateway.has_live_state(shard, client) {
            // The reconciler limits the rate of full lists.
            inner.dirty_shards.lock().insert(shard);
        }
    }

    /// Stores a rejection or connection error in the client's record. Best effort: the error is
    /// dropped if the owner is unreachable or its release does not support the request.
    pub fn record_error(&self, client: &ClientId, message: String) {
        let inner = &self.0;
        match inner.find_route(inner.fleet.shard(client)) {
            Route::Local => inner.fleet.record_error(client, message),
            Route::Remote(owner) => {
                let client = client.clone();
                if let Err(error) = inner.notify(owner.node, RecordClientError { client, message })
                {
                    tracing::debug!(%error, "cannot send a client's error to the owner");
                }
            },
            Route::Unavailable => {},
        }
    }

    /// Whether the gateway has any state for the client.
    #[cfg(test)]
    pub(crate) fn tracks_client(&self, client: &ClientId) -> bool {
        let shard = self.0.fleet.shard(client).id;
        self.0.gateway.tracks_client(shard, client)
    }

    /// Reads the committed state of a device without waking its actor.
    pub async fn device(&self, device: &DeviceId) -> Result<Option<DeviceView>, Refused> {
        let view = self.client(&device.clone().into()).await?;
        Ok(view.filter(fleet::is_device))
    }

    /// Reads any client, device or not, without waking its actor.
    pub async fn client(&self, client: &ClientId) -> Result<Option<DeviceView>, Refused> {
        let inner = &self.0;
        match inner.fleet.client_view(client) {
            Err(Refused::NotOwner) => {},
            result => return result,
        }
        let client = client.clone();
        Ok(inner.call(GetClient { client }).await?.map(|view| *view))
    }

    /// Lists a page of a device's shadow names without waking its actor.
    pub async fn list_named(
        &self,
        device: &DeviceId,
        after: Option<&ShadowName>,
        limit: usize,
    ) -> Result<NamedPage, Refused> {
        let inner = &self.0;
        match inner.fleet.list_named_shadows(device, after, limit) {
            Err(Refused::NotOwner) => {},
            result => return result,
        }

        let request = ListNamedShadows {
            device: device.clone(),
            after: after.cloned(),
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
        };
        inner.call(request).await
    }

    /// Releases a device from quarantine. Returns `false` if it was not quarantined.
    pub async fn release_from_quarantine(&self, client: &ClientId) -> Result<bool, Refused> {
        let client = client.clone();
        self.0.call(Unquarantine { client }).await
    }

    /// Returns the node that holds, or may hold, the client's connection, if this node owns the
    /// client.
    pub fn gateway_of(&self, client: &ClientId) -> Option<NodeId> {
        self.0.fleet.gateway_of(client)
    }

    /// Returns the epoch of the client's last connection, if this node owns the client and has a
    /// record of it.
    pub fn current_epoch(&self, client: &ClientId) -> Option<SessionEpoch> {
        self.0.fleet.current_epoch(client)
    }

    /// Subscribes to the events of this node's devices, from now or from the event `after`.
    pub fn events(&self, after: Option<u64>) -> Events {
        self.0.fleet.events(after)
    }
}

impl Inner {
    /// Allocates a request ID for a first attempt.
    pub(crate) fn new_call(&self) -> Call {
        Call {
            id: RequestId {
                gateway: self.node_id,
                boot: self.boot,
                number: self.next_request_number.fetch_add(1, Ordering::Relaxed),
            },
            is_retry: false,
        }
    }

    /// Schedules reconciliation of a shard with its owner.
    pub(crate) fn mark_dirty(&self, shard: ShardId) {
        self.dirty_shards.lock().insert(shard);
        self.wakeup.notify_one();
    }
}
