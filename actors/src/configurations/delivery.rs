//! Distributes configurations. The shard owner compares each device's shadow with the catalog and
//! writes the difference as an ordinary shadow update.
//!
//! Progress is not persisted. An owner scans all devices of a shard once, and again after each
//! change. An up-to-date device costs two reads. Devices that changed are handled between batches.
//! Updates are rate limited ([`crate::Config::configurations_per_second`]).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use metrics::gauge;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until},
};
use tracing::debug;
use umbel_core::{
    catalog::Resources,
    changes::Author,
    configurations::{
        ConfigAction, ConfigPlan, ConfigShadow, EffectiveConfig, EffectiveConfigError,
        IssuedHashes, REPUBLISH_DELTA, has_no_overrides, plan_shadow_update,
    },
    device::{Attributes, DeviceRecord},
    ids::{ClientId, DeviceId, ShardId},
    rollouts::execution::Obsolete,
    shadow::{self, Origin, Reply, Request, ShadowKind},
    sites::SyncSide,
};

use super::state::SyncState;
use crate::{
    caller,
    fleet::LocalFleet,
    metrics::CONFIGURATIONS,
    model::{ConfigurationProgress, Refused},
    shard::{Shard, slot::Slot},
    tasks::{Next, Task, TaskHandle, TaskResult},
};

/// Devices scanned per `PAUSE`: about 3,000 per second, or a tenth of a CPU core.
const SCAN_BATCH_SIZE: usize = 64;
const PAUSE: Duration = Duration::from_millis(20);
/// Interval for scanning newly acquired shards and retrying rejected updates.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of in-flight updates. Each waits for its commit and its subscribers.
const UPDATE_CONCURRENCY: usize = 256;
/// Maximum number of cached desired configurations.
const CACHE_ENTRIES_MAX: usize = 1_024;

type UpdateOutcome = (ClientId, Result<Reply, Refused>);
/// Device type, site and previously issued configuration.
type CacheKey = (Option<String>, Option<String>, IssuedHashes);
/// Desired configurations, shared by devices with the same key.
type DesiredCache = BTreeMap<CacheKey, Result<Option<Arc<EffectiveConfig>>, EffectiveConfigError>>;

impl LocalFleet {
    /// Replaces the configurations to distribute with those that `read_resources` returns.
    pub fn reload_configurations(&self, read_resources: impl FnOnce() -> Resources) {
        self.common.configurations.update_plan(read_resources);
    }

    /// Returns the current assignment of configurations to devices.
    pub fn configurations(&self) -> Arc<ConfigPlan> {
        self.common.configurations.plan()
    }

    /// Starts the task that delivers configurations to the devices of this node's shards.
    pub fn spawn_configuration_delivery(&self) -> TaskHandle {
        let distributor = Distributor {
            fleet: self.clone(),
            in_flight: JoinSet::new(),
            next_update_at: Instant::now(),
            cache: (0, DesiredCache::new()),
        };
        Task::new("configuration_delivery")
            .every(SCAN_INTERVAL)
            .on(Arc::clone(&self.common.configurations.wakeup))
            .spawn(distributor, |distributor| Box::pin(distributor.run()))
    }

    /// Returns the configuration progress of the given local shards.
    pub(super) fn shard_configuration_progress(
        &self,
        shards: &[ShardId],
    ) -> Result<ConfigurationProgress, Refused> {
        self.progress(shards, ConfigurationProgress::STUCK_MAX)
    }

    /// Returns the counts, and up to `stuck_max` IDs of devices that cannot be configured.
    fn progress(
        &self,
        shards: &[ShardId],
        stuck_max: usize,
    ) -> Result<ConfigurationProgress, Refused> {
        let mut total = ConfigurationProgress::default();
        for shard in self.require_owned_shards(shards)? {
            let round = self.common.configurations.scan_round(shard.term()?);
            let mut progress = shard.config_tally.progress(round);

            if progress.incompatible + progress.unmanaged > 0 && total.stuck.len() < stuck_max {
                let table = shard.slot_table.read();
                let stuck = table.after(None).filter(|slot| {
                    matches!(
                        slot.configuration_state().sync_state(),
                        SyncState::Incompatible | SyncState::Unmanaged
                    )
                });
                progress.stuck = stuck
                    .filter_map(|slot| slot.id().as_device())
                    .take(stuck_max)
                    .collect();
            }

            total += progress;
        }
        Ok(total)
    }

    fn update_configuration_gauges(&self) {
        let mut total = ConfigurationProgress::default();
        for shard in self.shards.iter() {
            // Shards of other nodes count as zero.
            total += self.progress(&[shard.id], 0).unwrap_or_default();
        }

        for (state, device_count) in [
            ("following", total.in_sync),
            ("waiting", total.pending),
            ("left_alone", total.unmanaged),
            ("misfit", total.incompatible),
        ] {
            let device_count = u32::try_from(device_count).unwrap_or(u32::MAX);
            gauge!(CONFIGURATIONS, "state" => state).set(f64::from(device_count));
        }
    }
}

/// Scans devices and updates outdated configurations.
struct Distributor {
    fleet: LocalFleet,
    in_flight: JoinSet<UpdateOutcome>,
    /// Earliest time of the next update.
    next_update_at: Instant,
    /// The cache, and the plan number that it is valid for.
    cache: (u64, DesiredCache),
}

impl Distributor {
    async fn run(&mut self) -> TaskResult {
        self.reconcile_changed().await;
        for shard in Arc::clone(&self.fleet.shards).iter() {
            self.scan_shard(shard).await;
        }
        self.drain_to(0).await;
        self.fleet.update_configuration_gauges();
        Ok(Next::Scheduled)
    }

    /// Scans the devices of a shard, unless nothing changed since the last scan.
    async fn scan_shard(&mut self, shard: &Arc<Shard>) {
        let fleet = self.fleet.clone();
        let configurations = &fleet.common.configurations;
        let Ok(term) = shard.term() else { return };
        let round = configurations.scan_round(term);

        if shard.config_tally.last_scan() == Some(round) {
            return;
        }
        if configurations.plan().generation() == 0 {
            // No configuration was ever defined.
            shard.config_tally.set_last_scan(round);
            return;
        }

        let mut last_device = None;
        loop {
            let next_batch_at = Instant::now() + PAUSE;
            // An index could narrow this to the devices that the change affects.
            let slots = shard.slots_after(last_device.as_ref(), SCAN_BATCH_SIZE);
            for slot in slots.iter().filter(|slot| slot.is_device()) {
                self.reconcile(shard, slot).await;
            }
            last_device = slots.last().map(|slot| slot.id().clone());

            if slots.len() < SCAN_BATCH_SIZE {
                break;
            }
            if shard.term() != Ok(term) {
                return;
            }

            if configurations.plan().is_empty()
                || fleet.common.config.configurations_per_second == 0
            {
                tokio::task::yield_now().await;
            } else {
                sleep_until(next_batch_at).await;
            }
            self.reconcile_changed().await;
        }

        // Record the round at the start, so that a change during the scan triggers another scan.
        shard.config_tally.set_last_scan(round);
    }

    /// Reconciles the devices that are marked as changed.
    async fn reconcile_changed(&mut self) {
        let dirty = self.fleet.common.configurations.take_due();
        for (index, device) in dirty.iter().enumerate() {
            let shard = Arc::clone(self.fleet.shard(device));
            if let Some(slot) = shard.find(device).filter(|slot| slot.is_device()) {
                self.reconcile(&shard, &slot).await;
            }
            if index % SCAN_BATCH_SIZE == SCAN_BATCH_SIZE - 1 {
                // Let other tasks run.
                tokio::task::yield_now().await;
            }
        }
    }

    async fn reconcile(&mut self, shard: &Arc<Shard>, slot: &Arc<Slot>) {
        match self.evaluate(shard, slot) {
            Ok(DeviceAction::Keep(state)) => shard
                .config_tally
                .set_state(slot.configuration_state(), state),
            Ok(DeviceAction::Update {
                device,
                request,
                obsolete,
                is_restored,
            }) => {
                shard
                    .config_tally
                    .set_state(slot.configuration_state(), SyncState::Pending);
                self.throttle().await;

                let fleet = self.fleet.clone();
                self.in_flight.spawn(async move {
                    let author = Author::configuration(is_restored);
                    let update = fleet.call_shadow(&device, request, None);
                    let reply = caller::with_author(author, update).await;
                    if let (Ok(Reply::Accepted(_)), Some(obsolete)) = (&reply, obsolete) {
                        fleet.common.outbox.drop_obsolete(vec![obsolete]).await;
                    }
                    (ClientId::from(device), reply)
                });
            },
            Ok(DeviceAction::ReportError(state, message)) => {
                shard
                    .config_tally
                    .set_state(slot.configuration_state(), state);
                self.throttle().await;
                self.fleet.record_error(slot.id(), message);
            },
            Err(error) => self.on_refused(slot.id(), error),
        }
    }

    /// Decides the action for a device.
    fn evaluate(&mut self, shard: &Shard, slot: &Slot) -> Result<DeviceAction, Refused> {
        let plan = self.fleet.common.configurations.plan();
        let no_action = Ok(DeviceAction::Keep(SyncState::None));
        let (Some(device), Some(name)) = (slot.id().as_device(), &plan.delivery().shadow) else {
            return no_action;
        };
        if plan.is_empty() {
            return no_action;
        }
        let Some(record) = shard.load_device(slot.id())? else {
            return no_action;
        };

        let shadow_kind = ShadowKind::Named(name.clone());
        let link = shard.sites.linked_site(record.attributes.site.as_deref());
        if link
            .as_ref()
            .is_some_and(|link| link.side == SyncSide::Cloud)
        {
            // The edge site configures this device. Two writers would overwrite each other while
            // their catalogs differ.
            let current = ConfigShadow::from_shadow(&shard.rows().shadow(slot.id(), &shadow_kind)?);
            return Ok(DeviceAction::Keep(match current.label() {
                None => SyncState::None,
                label if label == current.reported_label() => SyncState::InSync,
                Some(_) => SyncState::Pending,
            }));
        }

        let desired = match self.desired_config(&plan, &record.attributes) {
            Ok(Some(desired)) => desired,
            Ok(None) => return no_action,
            Err(error) => {
                let message = format!("no configuration: {error}");
                return Ok(report_once(&record, SyncState::Incompatible, message));
            },
        };

        let current = ConfigShadow::from_shadow(&shard.rows().shadow(slot.id(), &shadow_kind)?);
        let update_action = |payload| {
            // At a site, a queued delta may carry a version that the cloud has withdrawn.
            let replaced_version = current.version.filter(|_| link.is_some());
            let obsolete = replaced_version
                .map(|version| Obsolete::deltas_before(&device, shadow_kind.clone(), version + 1));
            let request = Request {
                shadow: shadow_kind,
                verb: shadow::Verb::Update,
                payload,
                origin: Origin::Http,
            };
            DeviceAction::Update {
                device,
                request,
                obsolete,
                is_restored: desired.is_restored(&current),
            }
        };

        // The previous owner may have failed between the commit and the publish.
        let may_be_unpublished =
            record.session.is_some() && slot.configuration_state().sync_state() == SyncState::None;
        Ok(match plan_shadow_update(&current, &desired) {
            ConfigAction::UpToDate if current.reported_label() == current.label() => {
                DeviceAction::Keep(SyncState::InSync)
            },
            ConfigAction::UpToDate if may_be_unpublished => update_action(REPUBLISH_DELTA.into()),
            ConfigAction::UpToDate => DeviceAction::Keep(SyncState::Pending),
            ConfigAction::Update(_, payload) => update_action(payload),
            ConfigAction::Unmanaged => {
                let message = format!(
                    "no configuration: another client created the shadow `{name}`; delete it, or set \
                     `configurations.shadow` to another name"
                );
                report_once(&record, SyncState::Unmanaged, message)
            },
        })
    }

    /// Computes the desired configuration. Cached, because most devices of one type at one site
    /// share it.
    fn desired_config(
        &mut self,
        plan: &ConfigPlan,
        attributes: &Attributes,
    ) -> Result<Option<Arc<EffectiveConfig>>, EffectiveConfigError> {
        let resolve = || plan.resolve(attributes).map(|config| config.map(Arc::new));
        if !has_no_overrides(attributes) {
            return resolve();
        }

        let (generation, cache) = &mut self.cache;
        if *generation != plan.generation() || cache.len() >= CACHE_ENTRIES_MAX {
            *generation = plan.generation();
            cache.clear();
        }

        let key = (
            attributes.device_type.clone(),
            attributes.site.clone(),
            attributes.derived.issued_hashes.clone(),
        );
        cache.entry(key).or_insert_with(resolve).clone()
    }

    /// Waits until the concurrency and rate limits allow another update.
    async fn throttle(&mut self) {
        self.drain_to(UPDATE_CONCURRENCY - 1).await;
        let updates_per_second = self.fleet.common.config.configurations_per_second;
        if updates_per_second == 0 {
            return;
        }

        let now = Instant::now();
        if self.next_update_at > now {
            sleep_until(self.next_update_at).await;
        }
        // Allow catching up: timers fire a millisecond late, which would otherwise cap the rate.
        self.next_update_at = self
            .next_update_at
            .max(now.checked_sub(PAUSE).unwrap_or(now))
            + Duration::from_secs(1) / updates_per_second;
    }

    /// Handles completed updates, and waits until at most `limit` are in flight.
    async fn drain_to(&mut self, limit: usize) {
        loop {
            let result = if self.in_flight.len() > limit {
                self.in_flight.join_next().await
            } else {
                self.in_flight.try_join_next()
            };
            match result {
                Some(Ok((device, result))) => self.on_result(&device, result),
                // The next full scan finds the device again.
                Some(Err(_panicked)) => {},
                None => return,
            }
        }
    }

    fn on_result(&self, device: &ClientId, result: Result<Reply, Refused>) {
        match result {
            // The shadow change triggers another check.
            Ok(Reply::Accepted(_)) => {},
            Ok(Reply::Rejected(error)) if error.error.code == 409 => {
                self.fleet.common.configurations.mark_dirty(device);
            },
            Ok(Reply::Rejected(error)) => {
                let message = format!(
                    "no configuration: the shadow rejected the update: {}",
                    error.error
                );
                self.set_sync_state(device, SyncState::Incompatible);
                self.fleet.record_error(device, message);
            },
            Err(error) => self.on_refused(device, error),
        }
    }

    fn on_refused(&self, device: &ClientId, error: Refused) {
        debug!(%device, error = %error, "the device did not get its configuration");
        if self.fleet.shard(device).may_retry(error) {
            // The device may or may not have received the update.
            self.set_sync_state(device, SyncState::None);
            self.fleet.common.configurations.mark_dirty(device);
        } else if error != Refused::NotOwner {
            self.set_sync_state(device, SyncState::Incompatible);
        }
    }

    fn set_sync_state(&self, device: &ClientId, state: SyncState) {
        let shard = self.fleet.shard(device);
        if let Some(slot) = shard.find(device) {
            shard
                .config_tally
                .set_state(slot.configuration_state(), state);
        }
    }
}

enum DeviceAction {
    Keep(SyncState),
    Update {
        device: DeviceId,
        request: Request,
        obsolete: Option<Obsolete>,
        is_restored: bool,
    },
    /// Record on the device why it cannot be configured.
    ReportError(SyncState, String),
}

/// Reports an error unless the device's record already shows it.
fn report_once(record: &DeviceRecord, state: SyncState, message: String) -> DeviceAction {
    let last_error = record
        .last_error
        .as_ref()
        .map(|last_error| last_error.message.as_str());
    if last_error
        .is_some_and(|last_error| !last_error.is_empty() && message.starts_with(last_error))
    {
        DeviceAction::Keep(state)
    } else {
        DeviceAction::ReportError(state, message)
    }
}
