//! What becomes of certificates with time: each owner looks through the rows of its shards, a page at a time, has it be known
//! which end soon, and removes those that ended long ago, or waited in vain to be activated.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use metrics::gauge;
use tokio::time::sleep;
use umbel_core::{
    certificates::{Certificate, Expect, Status, Within, expiring},
    ids::ShardId,
    time::Tick,
};

use super::{
    owner::{following, forget_over, note_warned},
    rpc::UnassignCertificates,
};
use crate::{
    feed::FleetEventKind,
    metrics::CERTIFICATES_EXPIRING,
    model::{CertificateError, Refused},
    router::FleetRouter,
    rpc::client::items_of,
    shard::Shard,
    tasks::{Next, Task, TaskHandle, TaskResult},
};

/// Rows read at once, and the pause that follows: a million rows take an hour, beside everything else.
const ROWS: usize = 64;
const PAUSE: Duration = Duration::from_millis(250);
/// A shard is looked through again so long after the last time. What is looked for has days.
const ROUND_EVERY: Duration = Duration::from_hours(1);
/// How soon a shard is looked through that came here.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// The shards that were looked through here: when, and how many certificates end within which time.
pub(crate) type Looked = BTreeMap<ShardId, (Tick, BTreeMap<Within, u32>)>;

impl FleetRouter {
    /// Starts the task that warns of expiring certificates and removes expired ones, in the shards of this node.
    pub fn spawn_certificate_expiry(&self) -> TaskHandle {
        let task = Task::new("certificate_expiry").every(LOOK_EVERY);
        task.spawn((self.clone(), Looked::new()), |(router, looked)| {
            Box::pin(router.look_through_certificates(looked, PAUSE))
        })
    }

    /// Looks through the shards whose turn it is.
    pub(super) async fn look_through_certificates(
        &self,
        looked: &mut Looked,
        pause: Duration,
    ) -> TaskResult {
        let mut result = Ok(Next::Scheduled);
        if !self.has_certificates() {
            return result;
        }
        let fleet = &self.0.fleet;
        for shard in fleet.shards.iter() {
            if shard.term().is_err() {
                looked.remove(&shard.id);
                continue;
            }
            let now = fleet.common.clock.tick();
            let last = looked.get(&shard.id);
            if last.is_some_and(|(last, _)| now - *last < ROUND_EVERY) {
                continue;
            }
            match self.look_through(shard, pause).await {
                Ok(ending) => drop(looked.insert(shard.id, (now, ending))),
                Err(why) => result = Err(why.into()),
            }
        }
        for within in Within::ALL {
            let sooner = looked
                .values()
                .flat_map(|(_, ending)| ending.range(within..));
            let count: f64 = sooner.map(|(_, count)| f64::from(*count)).sum();
            gauge!(CERTIFICATES_EXPIRING, "within" => within.label()).set(count);
        }
        result
    }

    async fn look_through(
        &self,
        shard: &Arc<Shard>,
        pause: Duration,
    ) -> Result<BTreeMap<Within, u32>, Refused> {
        let (mut last, mut ending) = (None, BTreeMap::new());
        loop {
            shard.term()?;
            let rows = following(shard, last.as_ref(), ROWS)?;
            let now = self.0.fleet.common.clock.shared();
            for within in rows.iter().filter_map(|one| one.ends_within(now)) {
                *ending.entry(within).or_default() += 1;
            }
            let over: Vec<_> = rows.iter().filter(|one| one.is_over(now)).collect();
            if !over.is_empty() {
                self.forget_all(shard, &over).await?;
            }
            self.warn(shard, &rows).await?;
            if rows.len() < ROWS {
                return Ok(ending);
            }
            last = rows.last().map(|last| last.id);
            sleep(pause).await;
        }
    }

    /// Their devices' shards forget them first: whoever is interrupted between finds the rows again in the next round.
    async fn forget_all(&self, shard: &Arc<Shard>, over: &[&Certificate]) -> Result<(), Refused> {
        let fleet = &self.0.fleet;
        let of = over.iter().filter_map(|one| {
            let device = one.device.clone()?;
            let lies = fleet.shard(&device.clone().into()).id;
            Some((lies, (device, one.id)))
        });
        let of: Vec<_> = of.collect();
        let request = |shards: Vec<_>| UnassignCertificates {
            pairs: items_of(&of, &shards),
        };
        self.0.scatter(request).await?;
        forget_over(shard, over).await?;
        self.assign_activated(over).await
    }

    /// Somebody may have activated one that waited, in the moment in which it was to go: its device's shard names it again, so
    /// that whoever revokes what the device has misses none.
    async fn assign_activated(&self, over: &[&Certificate]) -> Result<(), Refused> {
        let waited =
            |one: &&&Certificate| one.status == Status::PendingActivation && one.device.is_some();
        for one in over.iter().filter(waited) {
            let Some(known) = self.certificate(&one.id).await? else {
                continue;
            };
            if let Err(CertificateError::Refused(why)) =
                self.put_certificate(known, Expect::Anything).await
            {
                return Err(why);
            }
        }
        Ok(())
    }

    /// Tells of those that end soon. It is noted afterwards: after a crash between, it is told once more.
    async fn warn(&self, shard: &Shard, rows: &[Certificate]) -> Result<(), Refused> {
        let common = &self.0.fleet.common;
        let now = common.clock.shared();
        let mut warned = Vec::new();
        for one in rows {
            let (Some(within), Some(device)) = (one.warning(now), &one.device) else {
                continue;
            };
            let kind = FleetEventKind::Expiring {
                certificate: one.id,
                ends_at: one.not_after,
            };
            common.feed.tell(now, device.clone().into(), kind);
            let message = expiring(device, &one.id, one.not_after, now);
            common.outbox.publish(Arc::new(message)).await;
            warned.push((one.id, within));
        }
        if warned.is_empty() {
            return Ok(());
        }
        note_warned(shard, &warned).await
    }
}
