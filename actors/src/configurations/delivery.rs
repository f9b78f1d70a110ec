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
    /// Replaces the configurations to distribute with those that `read` returns.
    pub fn adopt_configurations(&self, read: impl FnOnce() -> Resources) {
        self.common.configurations.follow(read);
    }

    /// Returns the current assignment of configurations to devices.
    pub fn configurations(&self) -> Arc<ConfigPlan> {
        self.common.configurations.plan()
    }

    /// Starts the task that delivers configurations to the devices of this node's shards.
    pub fn spawn_configuration_delivery(&self) -> TaskHandle {
        let courier = Distributor {
            fleet: self.clone(),
            under_way: JoinSet::new(),
            next: Instant::now(),
            answers: (0, DesiredCache::new()),
        };
        Task::new("configuration_delivery")
            .every(SCAN_INTERVAL)
            .on(Arc::clone(&self.common.configurations.prompt))
            .spawn(courier, |courier| Box::pin(courier.run()))
    }

    /// Returns the configuration progress of the given local shards.
    pub(super) fn configuration_progress_of(
        &self,
        shards: &[ShardId],
    ) -> Result<ConfigurationProgress, Refused> {
        self.progress(shards, ConfigurationProgress::STUCK_MAX)
    }

    /// Returns the counts, and up to `named` IDs of devices that cannot be configured.
    fn progress(&self, shards: &[ShardId], named: usize) -> Result<ConfigurationProgress, Refused> {
        let mut all = ConfigurationProgress::default();
        for shard in self.owned(shards)? {
            let round = self.common.configurations.round(shard.term()?);
            let mut progress = shard.configured.progress(round);
            if progress.misfits + progress.left_alone > 0 && all.stuck.len() < named {
                let table = shard.table.read();
                let stuck = table.after(None).filter(|slot| {
                    matches!(
                        slot.configuration_state().sync_state(),
                        SyncState::Incompatible | SyncState::Unmanaged
                    )
                });
                progress.stuck = stuck
                    .filter_map(|slot| slot.id().as_device())
                    .take(named)
                    .collect();
            }
            all += progress;
        }
        Ok(all)
    }

    fn update_configuration_gauges(&self) {
        let mut all = ConfigurationProgress::default();
        for shard in self.shards.iter() {
            // Shards of other nodes count as zero.
            all += self.progress(&[shard.id], 0).unwrap_or_default();
        }
        for (state, devices) in [
            ("following", all.following),
            ("waiting", all.waiting),
            ("left_alone", all.left_alone),
            ("misfit", all.misfits),
        ] {
            let devices = u32::try_from(devices).unwrap_or(u32::MAX);
            gauge!(CONFIGURATIONS, "state" => state).set(f64::from(devices));
        }
    }
}

/// Scans devices and updates outdated configurations.
struct Distributor {
    fleet: LocalFleet,
    under_way: JoinSet<UpdateOutcome>,
    /// Earliest time of the next update.
    next: Instant,
    /// The cache, and the plan number that it is valid for.
    answers: (u64, DesiredCache),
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
        let begun = configurations.round(term);
        if shard.configured.last_scan() == Some(begun) {
            return;
        }
        if configurations.plan().generation() == 0 {
            // No configuration was ever defined.
            shard.configured.set_last_scan(begun);
            return;
        }
        let mut last = None;
        loop {
            let next_look = Instant::now() + PAUSE;
            // An index could narrow this to the devices that the change affects.
            let devices = shard.slots_after(last.as_ref(), SCAN_BATCH_SIZE);
            for slot in devices.iter().filter(|slot| slot.is_device()) {
                self.reconcile(shard, slot).await;
            }
            last = devices.last().map(|slot| slot.id().clone());
            if devices.len() < SCAN_BATCH_SIZE {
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
                sleep_until(next_look).await;
            }
            self.reconcile_changed().await;
        }
        // Record the round at the start, so that a change during the scan triggers another scan.
        shard.configured.set_last_scan(begun);
    }

    /// Reconciles the devices that are marked as changed.
    async fn reconcile_changed(&mut self) {
        let due = self.fleet.common.configurations.take_due();
        for (number, device) in due.iter().enumerate() {
            let shard = Arc::clone(self.fleet.shard(device));
            if let Some(slot) = shard.find(device).filter(|slot| slot.is_device()) {
                self.reconcile(&shard, &slot).await;
            }
            if number % SCAN_BATCH_SIZE == SCAN_BATCH_SIZE - 1 {
                // Let other tasks run.
                tokio::task::yield_now().await;
            }
        }
    }

    async fn reconcile(&mut self, shard: &Arc<Shard>, slot: &Arc<Slot>) {
        match self.evaluate(shard, slot) {
            Ok(DeviceAction::Keep(standing)) => shard
                .configured
                .set_state(slot.configuration_state(), standing),
            Ok(DeviceAction::Update {
                device,
                request,
                obsolete,
                is_restored,
            }) => {
                shard
                    .configured
                    .set_state(slot.configuration_state(), SyncState::Pending);
                self.throttle().await;
                let fleet = self.fleet.clone();
                self.under_way.spawn(async move {
                    let author = Author::configuration(is_restored);
                    let update = fleet.call_shadow(&device, request, None);
                    let reply = caller::with_author(author, update).await;
                    if let (Ok(Reply::Accepted(_)), Some(obsolete)) = (&reply, obsolete) {
                        fleet.common.outbox.drop_obsolete(vec![obsolete]).await;
                    }
                    (ClientId::from(device), reply)
                });
            },
            Ok(DeviceAction::ReportError(standing, message)) => {
                shard
                    .configured
                    .set_state(slot.configuration_state(), standing);
                self.throttle().await;
                self.fleet.record_error(slot.id(), message);
            },
            Err(why) => self.on_refused(slot.id(), why),
        }
    }

    /// Decides the action for a device.
    fn evaluate(&mut self, shard: &Shard, slot: &Slot) -> Result<DeviceAction, Refused> {
        let plan = self.fleet.common.configurations.plan();
        let nothing = Ok(DeviceAction::Keep(SyncState::None));
        let (Some(device), Some(name)) = (slot.id().as_device(), &plan.delivery().shadow) else {
            return nothing;
        };
        if plan.is_empty() {
            return nothing;
        }
        let Some(record) = shard.load_device(slot.id())? else {
            return nothing;
        };
        let carrier = ShadowKind::Named(name.clone());
        let party = shard.sites.party(record.attributes.site.as_deref());
        if party
            .as_ref()
            .is_some_and(|party| party.end == SyncSide::Cloud)
        {
            // The edge site configures this device. Two writers would overwrite each other while
            // their catalogs differ.
            let held = ConfigShadow::from_shadow(&shard.rows().shadow(slot.id(), &carrier)?);
            return Ok(DeviceAction::Keep(match held.label() {
                None => SyncState::None,
                label if label == held.reported_label() => SyncState::InSync,
                Some(_) => SyncState::Pending,
            }));
        }
        let wanted = match self.desired(&plan, &record.attributes) {
            Ok(Some(wanted)) => wanted,
            Ok(None) => return nothing,
            Err(misfit) => {
                let message = format!("no configuration: {misfit}");
                return Ok(report_once(&record, SyncState::Incompatible, message));
            },
        };
        let held = ConfigShadow::from_shadow(&shard.rows().shadow(slot.id(), &carrier)?);
        let tell = |payload| {
            // At a site, a queued delta may carry a version that the cloud has withdrawn.
            let replaced = held.version.filter(|_| party.is_some());
            let obsolete = replaced
                .map(|version| Obsolete::deltas_before(&device, carrier.clone(), version + 1));
            let request = Request {
                shadow: carrier,
                verb: shadow::Verb::Update,
                payload,
                origin: Origin::Http,
            };
            DeviceAction::Update {
                device,
                request,
                obsolete,
                is_restored: wanted.is_restored(&held),
            }
        };
        // The previous owner may have failed between the commit and the publish.
        let may_be_untold =
            record.session.is_some() && slot.configuration_state().sync_state() == SyncState::None;
        Ok(match plan_shadow_update(&held, &wanted) {
            ConfigAction::UpToDate if held.reported_label() == held.label() => {
                DeviceAction::Keep(SyncState::InSync)
            },
            ConfigAction::UpToDate if may_be_untold => tell(REPUBLISH_DELTA.into()),
            ConfigAction::UpToDate => DeviceAction::Keep(SyncState::Pending),
            ConfigAction::Update(_, payload) => tell(payload),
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
    fn desired(
        &mut self,
        plan: &ConfigPlan,
        said: &Attributes,
    ) -> Result<Option<Arc<EffectiveConfig>>, EffectiveConfigError> {
        let work_out = || plan.resolve(said).map(|wanted| wanted.map(Arc::new));
        if !has_no_overrides(said) {
            return work_out();
        }
        let (number, answers) = &mut self.answers;
        if *number != plan.generation() || answers.len() >= CACHE_ENTRIES_MAX {
            *number = plan.generation();
            answers.clear();
        }
        let key = (
            said.device_type.clone(),
            said.site.clone(),
            said.derived.issued.clone(),
        );
        answers.entry(key).or_insert_with(work_out).clone()
    }

    /// Waits until the concurrency and rate limits allow another update.
    async fn throttle(&mut self) {
        self.drain_to(UPDATE_CONCURRENCY - 1).await;
        let rate = self.fleet.common.config.configurations_per_second;
        if rate == 0 {
            return;
        }
        let now = Instant::now();
        if self.next > now {
            sleep_until(self.next).await;
        }
        // Allow catching up: timers fire a millisecond late, which would otherwise cap the rate.
        self.next =
            self.next.max(now.checked_sub(PAUSE).unwrap_or(now)) + Duration::from_secs(1) / rate;
    }

    /// Handles completed updates, and waits until at most `left` are in flight.
    async fn drain_to(&mut self, left: usize) {
        loop {
            let told = if self.under_way.len() > left {
                self.under_way.join_next().await
            } else {
                self.under_way.try_join_next()
            };
            match told {
                Some(Ok((device, told))) => self.on_result(&device, told),
                // The next full scan finds the device again.
                Some(Err(_panicked)) => {},
                None => return,
            }
        }
    }

    fn on_result(&self, device: &ClientId, told: Result<Reply, Refused>) {
        match told {
            // The shadow change triggers another check.
            Ok(Reply::Accepted(_)) => {},
            Ok(Reply::Rejected(why)) if why.error.code == 409 => {
                self.fleet.common.configurations.mark_dirty(device);
            },
            Ok(Reply::Rejected(why)) => {
                let message = format!(
                    "no configuration: the shadow rejected the update: {}",
                    why.error
                );
                self.set_status(device, SyncState::Incompatible);
                self.fleet.record_error(device, message);
            },
            Err(why) => self.on_refused(device, why),
        }
    }

    fn on_refused(&self, device: &ClientId, why: Refused) {
        debug!(%device, error = %why, "the device did not get its configuration");
        if self.fleet.shard(device).may_retry(why) {
            // The device may or may not have received the update.
            self.set_status(device, SyncState::None);
            self.fleet.common.configurations.mark_dirty(device);
        } else if why != Refused::NotOwner {
            self.set_status(device, SyncState::Incompatible);
        }
    }

    fn set_status(&self, device: &ClientId, standing: SyncState) {
        let shard = self.fleet.shard(device);
        if let Some(slot) = shard.find(device) {
            shard
                .configured
                .set_state(slot.configuration_state(), standing);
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
fn report_once(record: &DeviceRecord, standing: SyncState, message: String) -> DeviceAction {
    let last = record.last_error.as_ref().map(|last| last.message.as_str());
    if last.is_some_and(|last| !last.is_empty() && message.starts_with(last)) {
        DeviceAction::Keep(standing)
    } else {
        DeviceAction::ReportError(standing, message)
    }
}
