//! The links that some node reports as broken, although SWIM's indirect probes still reach its peer.
//!
//! Only that node renews a report. Other nodes pass it on with its remaining lifetime, so it expires
//! everywhere without a retraction.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use umbel_core::placement::Link;

pub(super) const LIFETIME_SECONDS: u8 = 10;
/// The number of reports that fit into one packet.
const LINKS_MAX: usize = 48;

/// The expiry time of each report.
#[derive(Default)]
pub(super) struct SuspectLinks(BTreeMap<Link, Duration>);

impl SuspectLinks {
    pub(super) fn insert(&mut self, link: Link, lifetime_secs: u8, now: Duration) {
        if self.0.len() < LINKS_MAX || self.0.contains_key(&link) {
            let lifetime = Duration::from_secs(lifetime_secs.min(LIFETIME_SECONDS).into());
            let expiry = self.0.entry(link).or_default();
            *expiry = (now + lifetime).max(*expiry);
        }
    }

    /// Drops expired reports, and returns the others with their remaining seconds. Each hop costs a
    /// second, so that network delays cannot keep a report alive.
    pub(super) fn expire(&mut self, now: Duration) -> Vec<(Link, u8)> {
        self.0.retain(|_, expiry| *expiry > now);
        let reports = self.0.iter().filter_map(|(link, expiry)| {
            let seconds = expiry.saturating_sub(now).as_secs().checked_sub(1)?;
            Some((*link, u8::try_from(seconds).ok()?))
        });
        reports.collect()
    }

    pub(super) fn links(&self) -> BTreeSet<Link> {
        self.0.keys().copied().collect()
    }
}
