//! Metrics of site links. The gauges are set on the node that maintains the links, and are 0
//! elsewhere.

use std::time::Duration;

use metrics::{counter, describe_counter, describe_gauge, gauge};
use umbel_core::{
    sites::{Backlog, Link},
    time::Timestamp,
};

const UNSENT: &str = "umbel_site_unsent_changes";
const LAG: &str = "umbel_site_lag_seconds";
const SILENCE: &str = "umbel_site_silence_seconds";
const SILENT: &str = "umbel_site_silent";
const INTERVAL: &str = "umbel_site_interval_seconds";
const CLOCK_OFFSET: &str = "umbel_site_clock_offset_seconds";
const CHANGES: &str = "umbel_site_changes_total";
const BYTES: &str = "umbel_site_bytes_total";
const EXCHANGES: &str = "umbel_site_exchanges_total";

pub fn describe() {
    describe_gauge!(
        UNSENT,
        "Changes that the other end of a site link has not acknowledged"
    );
    describe_gauge!(
        LAG,
        "Age of the oldest change waiting to be synced over a site link"
    );
    describe_gauge!(SILENCE, "Time since the last exchange over a site link");
    describe_gauge!(SILENT, "1 while a site link has missed three exchanges");
    describe_gauge!(
        INTERVAL,
        "Maximum interval between exchanges over a site link"
    );
    describe_gauge!(
        CLOCK_OFFSET,
        "Clock offset of the other end of a site link at the last exchange. Positive if ahead, negative if behind"
    );
    describe_counter!(
        CHANGES,
        "Changes and events transferred over a site link, by direction (sent, received)"
    );
    describe_counter!(
        BYTES,
        "Body bytes transferred over a site link, by direction (sent, received)"
    );
    describe_counter!(
        EXCHANGES,
        "Exchanges started by this site, by outcome (done, failed)"
    );
}

/// Sets the gauges of a site, or resets them to 0 if it has no link.
pub(super) fn update_gauges(site: &str, link: Option<&Link>, backlog: Backlog, now: Timestamp) {
    let set_gauge =
        |name: &'static str, value: f64| gauge!(name, "site" => site.to_owned()).set(value);
    set_gauge(
        UNSENT,
        u32::try_from(backlog.count).unwrap_or(u32::MAX).into(),
    );
    set_gauge(LAG, now.since(backlog.oldest.unwrap_or(now)).as_secs_f64());
    set_gauge(
        SILENCE,
        link.map_or(0.0, |link| link.time_since_exchange(now).as_secs_f64()),
    );
    set_gauge(
        INTERVAL,
        link.map_or(0.0, |link| link.schedule.interval().as_secs_f64()),
    );
    set_gauge(
        SILENT,
        u8::from(link.is_some_and(|link| link.is_silent(now))).into(),
    );

    let offset_ms = link.map_or(0, |link| link.clock_offset_ms);
    let seconds = Duration::from_millis(offset_ms.unsigned_abs()).as_secs_f64();
    set_gauge(CLOCK_OFFSET, if offset_ms < 0 { -seconds } else { seconds });
}

pub(super) fn count_changes(site: &str, sent: usize, received: usize) {
    count_by_direction(CHANGES, site, sent, received);
}

pub(super) fn count_bytes(site: &str, sent: usize, received: usize) {
    count_by_direction(BYTES, site, sent, received);
}

pub(super) fn count_exchange(is_success: bool) {
    counter!(EXCHANGES, "outcome" => if is_success { "done" } else { "failed" }).increment(1);
}

fn count_by_direction(name: &'static str, site: &str, sent: usize, received: usize) {
    for (direction, amount) in [("sent", sent), ("received", received)] {
        counter!(name, "site" => site.to_owned(), "direction" => direction)
            .increment(amount as u64);
    }
}
