//! Has devices get their configuration: the owner of a device compares what its shadow says with what people defined, and
//! writes the difference as anybody would.
//!
//! Nothing is kept of how far this came. Whoever owns a shard looks through all its devices once, and again after each change;
//! what says already what it should costs two reads. In between come those of which something changed. Each update waits for
//! its turn ([`crate::Config::configurations_per_second`]).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use metrics::gauge;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until},
};
use tracing::debug;
use umbel_core::{
    catalog::Resources,
    configurations::{Held, Issued, Misfit, Plan, REMINDER, Step, Wanted, is_ordinary, step},
    device::{Attributes, DeviceRecord},
    ids::{ClientId, DeviceId, ShardId},
    rollouts::execution::Obsolete,
    shadow::{self, Origin, Reply, Request, ShadowKind},
    sites::End,
};

use super::state::Standing;
use crate::{
    fleet::LocalFleet,
    metrics::CONFIGURATIONS,
    model::{ConfigurationProgress, Refused},
    shard::{Shard, slot::Slot},
    tasks::{Next, Task, TaskHandle, TaskResult},
};

/// Devices looked at between two pauses, and the pause: some 3,000 a second, a tenth of a processor.
const DEVICES: usize = 64;
const PAUSE: Duration = Duration::from_millis(20);
/// How soon a shard is looked through that came here, and what was refused is tried again.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Updates under way at once: each waits for its commit, and for its subscribers.
const AT_ONCE: usize = 256;
/// Kinds of devices of which is remembered what they should have.
const REMEMBERED_MAX: usize = 1_024;

/// What came of an update.
type Told = (ClientId, Result<Reply, Refused>);
/// A type, a site, and what such devices were told before.
type Alike = (Option<String>, Option<String>, Issued);
/// What devices should have that are alike.
type Answers = BTreeMap<Alike, Result<Option<Arc<Wanted>>, Misfit>>;

impl LocalFleet {
    /// Has devices follow the configurations that `read` finds, from now on.
    pub fn adopt_configurations(&self, read: impl FnOnce() -> Resources) {
        self.common.configurations.follow(read);
    }

    /// Which configurations are for whom.
    pub fn configurations(&self) -> Arc<Plan> {
        self.common.configurations.plan()
    }

    /// Starts the task that delivers configurations to the devices of this node's shards.
    pub fn spawn_configuration_delivery(&self) -> TaskHandle {
        let courier = Courier {
            fleet: self.clone(),
            under_way: JoinSet::new(),
            next: Instant::now(),
            answers: (0, Answers::new()),
        };
        Task::new("configuration_delivery")
            .every(LOOK_EVERY)
            .on(Arc::clone(&self.common.configurations.prompt))
            .spawn(courier, |courier| Box::pin(courier.run()))
    }

    /// How far the devices of some shards of this node are.
    pub(super) fn configured_of(
        &self,
        shards: &[ShardId],
    ) -> Result<ConfigurationProgress, Refused> {
        self.progress(shards, ConfigurationProgress::STUCK_MAX)
    }

    /// The numbers, and so many names of devices that get nothing.
    fn progress(&self, shards: &[ShardId], named: usize) -> Result<ConfigurationProgress, Refused> {
        let mut all = ConfigurationProgress::default();
        for shard in self.owned(shards)? {
            let round = self.common.configurations.round(shard.term()?);
            let mut progress = shard.configured.progress(round);
            if progress.misfits + progress.left_alone > 0 && all.stuck.len() < named {
                let table = shard.table.read();
                let stuck = table.after(None).filter(|slot| {
                    matches!(
                        slot.configured().standing(),
                        Standing::Misfit | Standing::LeftAlone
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

    fn show_configurations(&self) {
        let mut all = ConfigurationProgress::default();
        for shard in self.shards.iter() {
            // What is another node's has no numbers here.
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

/// Looks at devices, and brings them what they lack.
struct Courier {
    fleet: LocalFleet,
    under_way: JoinSet<Told>,
    /// When the next update may go.
    next: Instant,
    /// For a plan of this number.
    answers: (u64, Answers),
}

impl Courier {
    async fn run(&mut self) -> TaskResult {
        self.serve_due().await;
        for shard in Arc::clone(&self.fleet.shards).iter() {
            self.look_through(shard).await;
        }
        self.settle(0).await;
        self.fleet.show_configurations();
        Ok(Next::Scheduled)
    }

    /// Looks through the devices of a shard, unless nothing changed since the last time.
    async fn look_through(&mut self, shard: &Arc<Shard>) {
        let fleet = self.fleet.clone();
        let configurations = &fleet.common.configurations;
        let Ok(term) = shard.term() else { return };
        let begun = configurations.round(term);
        if shard.configured.looked_through() == Some(begun) {
            return;
        }
        if configurations.plan().number() == 0 {
            // Nobody ever defined any.
            shard.configured.set_looked_through(begun);
            return;
        }
        let mut last = None;
        loop {
            let next_look = Instant::now() + PAUSE;
            // Here an index can choose the devices for which the change means something.
            let devices = shard.slots_after(last.as_ref(), DEVICES);
            for slot in devices.iter().filter(|slot| slot.is_device()) {
                self.look_at(shard, slot).await;
            }
            last = devices.last().map(|slot| slot.id().clone());
            if devices.len() < DEVICES {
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
            self.serve_due().await;
        }
        // What changed meanwhile may have come too late for some: the next look tells.
        shard.configured.set_looked_through(begun);
    }

    /// Looks at the devices of which something changed.
    async fn serve_due(&mut self) {
        let due = self.fleet.common.configurations.take_due();
        for (number, device) in due.iter().enumerate() {
            let shard = Arc::clone(self.fleet.shard(device));
            if let Some(slot) = shard.find(device).filter(|slot| slot.is_device()) {
                self.look_at(&shard, &slot).await;
            }
            if number % DEVICES == DEVICES - 1 {
                // Others use this processor, too.
                tokio::task::yield_now().await;
            }
        }
    }

    async fn look_at(&mut self, shard: &Arc<Shard>, slot: &Arc<Slot>) {
        match self.judge(shard, slot) {
            Ok(Verdict::Stands(standing)) => shard.configured.note(slot.configured(), standing),
            Ok(Verdict::Tell(device, request, obsolete)) => {
                shard.configured.note(slot.configured(), Standing::Waits);
                self.take_turn().await;
                let fleet = self.fleet.clone();
                self.under_way.spawn(async move {
                    let told = fleet.ask_shadow(&device, request, None).await;
                    if let (Ok(Reply::Accepted(_)), Some(obsolete)) = (&told, obsolete) {
                        fleet.common.outbox.drop_obsolete(vec![obsolete]).await;
                    }
                    (ClientId::from(device), told)
                });
            },
            Ok(Verdict::Amiss(standing, message)) => {
                shard.configured.note(slot.configured(), standing);
                self.take_turn().await;
                self.fleet.failed(slot.id(), message);
            },
            Err(why) => self.refused(slot.id(), why),
        }
    }

    /// What has to be done for a device.
    fn judge(&mut self, shard: &Shard, slot: &Slot) -> Result<Verdict, Refused> {
        let plan = self.fleet.common.configurations.plan();
        let nothing = Ok(Verdict::Stands(Standing::None));
        let (Some(device), Some(name)) = (slot.id().as_device(), &plan.terms().shadow) else {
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
        if party.as_ref().is_some_and(|party| party.end == End::Cloud) {
            // Its site brings it. Two who write one shadow would fight while their catalogs differ.
            let held = Held::of(&shard.rows().shadow(slot.id(), &carrier)?);
            return Ok(Verdict::Stands(match held.label() {
                None => Standing::None,
                label if label == held.running() => Standing::Follows,
                Some(_) => Standing::Waits,
            }));
        }
        let wanted = match self.wanted(&plan, &record.attributes) {
            Ok(Some(wanted)) => wanted,
            Ok(None) => return nothing,
            Err(misfit) => {
                let message = format!("no configuration: {misfit}");
                return Ok(amiss(&record, Standing::Misfit, message));
            },
        };
        let held = Held::of(&shard.rows().shadow(slot.id(), &carrier)?);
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
            Verdict::Tell(device, request, obsolete)
        };
        // The owner before may have died between writing and telling.
        let may_be_untold =
            record.session.is_some() && slot.configured().standing() == Standing::None;
        Ok(match step(&held, &wanted) {
            Step::Nothing if held.running() == held.label() => Verdict::Stands(Standing::Follows),
            Step::Nothing if may_be_untold => tell(REMINDER.into()),
            Step::Nothing => Verdict::Stands(Standing::Waits),
            Step::Tell(_, payload) => tell(payload),
            Step::LeaveAlone => {
                let message = format!(
                    "no configuration: another client created the shadow `{name}`; delete it, or set \
                     `configurations.shadow` to another name"
                );
                amiss(&record, Standing::LeftAlone, message)
            },
        })
    }

    /// Most devices of a type at a site should have the same.
    fn wanted(&mut self, plan: &Plan, said: &Attributes) -> Result<Option<Arc<Wanted>>, Misfit> {
        let work_out = || plan.wanted(said).map(|wanted| wanted.map(Arc::new));
        if !is_ordinary(said) {
            return work_out();
        }
        let (number, answers) = &mut self.answers;
        if *number != plan.number() || answers.len() >= REMEMBERED_MAX {
            *number = plan.number();
            answers.clear();
        }
        let key = (
            said.device_type.clone(),
            said.site.clone(),
            said.derived.issued.clone(),
        );
        answers.entry(key).or_insert_with(work_out).clone()
    }

    /// Waits until another update may go.
    async fn take_turn(&mut self) {
        self.settle(AT_ONCE - 1).await;
        let rate = self.fleet.common.config.configurations_per_second;
        if rate == 0 {
            return;
        }
        let now = Instant::now();
        if self.next > now {
            sleep_until(self.next).await;
        }
        // Timers are late by a millisecond, which would be a limit of its own.
        self.next =
            self.next.max(now.checked_sub(PAUSE).unwrap_or(now)) + Duration::from_secs(1) / rate;
    }

    /// Hears what came of updates, and waits until no more than these are under way.
    async fn settle(&mut self, left: usize) {
        loop {
            let told = if self.under_way.len() > left {
                self.under_way.join_next().await
            } else {
                self.under_way.try_join_next()
            };
            match told {
                Some(Ok((device, told))) => self.hear(&device, told),
                // The device is found again when all are looked through.
                Some(Err(_panicked)) => {},
                None => return,
            }
        }
    }

    fn hear(&self, device: &ClientId, told: Result<Reply, Refused>) {
        match told {
            // The change of its shadow has it looked at again.
            Ok(Reply::Accepted(_)) => {},
            Ok(Reply::Rejected(why)) if why.error.code == 409 => {
                self.fleet.common.configurations.again(device);
            },
            Ok(Reply::Rejected(why)) => {
                let message = format!(
                    "no configuration: the shadow rejected the update: {}",
                    why.error
                );
                self.note(device, Standing::Misfit);
                self.fleet.failed(device, message);
            },
            Err(why) => self.refused(device, why),
        }
    }

    fn refused(&self, device: &ClientId, why: Refused) {
        debug!(%device, error = %why, "the device did not get its configuration");
        if self.fleet.shard(device).may_retry(why) {
            // Nobody knows what it has heard.
            self.note(device, Standing::None);
            self.fleet.common.configurations.again(device);
        } else if why != Refused::NotOwner {
            self.note(device, Standing::Misfit);
        }
    }

    fn note(&self, device: &ClientId, standing: Standing) {
        let shard = self.fleet.shard(device);
        if let Some(slot) = shard.find(device) {
            shard.configured.note(slot.configured(), standing);
        }
    }
}

/// What has to be done for a device.
enum Verdict {
    /// Nothing.
    Stands(Standing),
    /// Its shadow is to be updated.
    Tell(DeviceId, Request, Option<Obsolete>),
    /// People have to see why it gets nothing.
    Amiss(Standing, String),
}

/// People are told once.
fn amiss(record: &DeviceRecord, standing: Standing, message: String) -> Verdict {
    let last = record.last_error.as_ref().map(|last| last.message.as_str());
    if last.is_some_and(|last| !last.is_empty() && message.starts_with(last)) {
        Verdict::Stands(standing)
    } else {
        Verdict::Amiss(standing, message)
    }
}
