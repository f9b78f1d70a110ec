//! The node's stage of load shedding and its recent rejections, shared by everything that admits
//! work.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};

use ::metrics::Counter;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};
use umbel_core::overload::{Cause, Load, Stage};

use crate::metrics;

/// An episode ends after this time without a rejection. It spans a usual scrape interval.
const QUIET_PERIOD: Duration = Duration::from_mins(1);

/// Clones share their state. The default sheds nothing.
#[derive(Clone, Debug, Default)]
pub struct LoadShedder(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    stage: AtomicU8,
    /// Each with its counter, because a rejection must cost little.
    episodes: Mutex<BTreeMap<Cause, (OverloadEpisode, Counter)>>,
    connect_rejected: Arc<Notify>,
}

/// A series of rejections with one cause.
#[derive(Clone, Copy, Debug)]
pub struct OverloadEpisode {
    pub cause: Cause,
    pub rejected_count: u64,
    pub last_rejected_at: Instant,
}

impl OverloadEpisode {
    fn is_current(&self) -> bool {
        self.last_rejected_at.elapsed() < QUIET_PERIOD
    }
}

impl LoadShedder {
    pub fn set_stage(&self, stage: Stage) {
        self.0.stage.store(stage as u8, Ordering::Relaxed);
    }

    pub fn is_shedding(&self, load: Load) -> bool {
        self.0.stage.load(Ordering::Relaxed) >= load.stage() as u8
    }

    /// Like [`Self::is_shedding`], and counts the rejection.
    pub fn rejects(&self, load: Load) -> bool {
        let is_shed = self.is_shedding(load);
        if is_shed {
            metrics::load_shed(load);
            self.record(Cause::Memory, 1);
            if load == Load::Connections {
                self.0.connect_rejected.notify_one();
            }
        }
        is_shed
    }

    /// Reports that the node turns clients away. `count` is 0 for backpressure.
    pub fn record(&self, cause: Cause, count: u64) {
        let now = Instant::now();
        let mut is_new = false;
        let mut episodes = self.0.episodes.lock();
        let (episode, counter) = episodes.entry(cause).or_insert_with(|| {
            is_new = true;
            (
                OverloadEpisode {
                    cause,
                    rejected_count: 0,
                    last_rejected_at: now,
                },
                metrics::overload_counter(cause),
            )
        });

        is_new |= now - episode.last_rejected_at >= QUIET_PERIOD;
        episode.rejected_count = if is_new {
            count
        } else {
            episode.rejected_count + count
        };
        episode.last_rejected_at = now;
        counter.increment(count);
        drop(episodes);

        if cause.rejects_reconnects() {
            self.0.connect_rejected.notify_one();
        }

        if is_new {
            tracing::warn!(
                cause = cause.label(),
                detail = cause.detail(),
                "this node turns clients away"
            );
        }
    }

    /// Wakes one task whenever the node turns a connect away.
    pub(crate) fn connect_rejections(&self) -> Arc<Notify> {
        Arc::clone(&self.0.connect_rejected)
    }

    /// Returns the episodes with a rejection in the last minute.
    pub fn episodes(&self) -> Vec<OverloadEpisode> {
        let episodes = self.0.episodes.lock();
        episodes
            .values()
            .map(|(episode, _)| *episode)
            .filter(OverloadEpisode::is_current)
            .collect()
    }

    /// Refreshes the gauges before a scrape.
    pub fn record_metrics(&self) {
        let episodes = self.episodes();
        for cause in Cause::ALL {
            let is_active = episodes.iter().any(|episode| episode.cause == cause);
            ::metrics::gauge!(metrics::OVERLOAD_ACTIVE, "cause" => cause.label())
                .set(u8::from(is_active));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rejections_add_up_until_a_quiet_minute_ends_their_episode() {
        let shedder = LoadShedder::default();
        for _ in 0..3 {
            shedder.record(Cause::ConnectRate, 2);
            advance(QUIET_PERIOD / 2).await;
        }
        assert_eq!(shedder.episodes()[0].rejected_count, 6);

        advance(QUIET_PERIOD / 2).await;
        assert!(shedder.episodes().is_empty());
        shedder.record(Cause::ConnectRate, 1);
        assert_eq!(shedder.episodes()[0].rejected_count, 1);
    }
}
