//! Steps in local time. The store knows only steps of equal length, and a local day may have 23 or 25 hours.

use umbel_core::{time::Timestamp, zone::Zone};
use umbel_history::TimeRange;

use super::time_range::DAY;

/// 1970 began on a Thursday.
const FIRST_MONDAY: u64 = 4 * DAY;

/// A range of whole steps of equal length, and that length in milliseconds.
pub(super) type Run = (TimeRange, u64);

/// Covers a range with steps. Those of whole days begin at local midnight, and those of whole weeks on Monday.
pub(super) fn local(zone: &Zone, range: TimeRange, step: u64) -> Vec<Run> {
    let origin_ms = if step.is_multiple_of(7 * DAY) {
        FIRST_MONDAY
    } else {
        0
    };
    let local_millis = zone.local(range.from).millis();
    let offset_in_step = local_millis.saturating_sub(origin_ms) % step;
    if !step.is_multiple_of(DAY) {
        let from = range.from.millis().saturating_sub(offset_in_step);
        let to = from + (range.to.millis() - from).next_multiple_of(step);
        let [from, to] = [from, to].map(Timestamp::from_millis);
        return vec![(TimeRange { from, to }, step)];
    }

    let mut local_millis = local_millis - offset_in_step;
    let mut segments = Vec::<Run>::new();
    let mut from = zone.instant(Timestamp::from_millis(local_millis));
    while from < range.to {
        local_millis += step;
        let to = zone.instant(Timestamp::from_millis(local_millis));
        let length_ms = to.millis().saturating_sub(from.millis());
        match segments.last_mut() {
            Some((last_range, step)) if *step == length_ms => last_range.to = to,
            // Samoa once skipped a whole day.
            _ if length_ms == 0 => {},
            _ => segments.push((TimeRange { from, to }, length_ms)),
        }
        from = to;
    }
    segments
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::history::time_range::HOUR;

    fn runs(zone: &str, from: &str, to: &str, step: u64) -> Vec<String> {
        let [from, to] = [from, to].map(|text| Timestamp::parse(text).unwrap());
        let runs = local(&Zone::parse(zone).unwrap(), TimeRange { from, to }, step);
        let format_run = |(range, step): Run| {
            format!(
                "{} {} {}h",
                range.from.rfc3339(),
                range.to.rfc3339(),
                step / HOUR
            )
        };
        runs.into_iter().map(format_run).collect()
    }

    #[test]
    fn days_follow_the_local_clock_and_weeks_begin_on_monday() {
        let (from, to) = ("2026-10-23T12:00:00Z", "2026-10-26T12:00:00Z");
        let days = [
            "2026-10-22T22:00:00Z 2026-10-24T22:00:00Z 24h",
            "2026-10-24T22:00:00Z 2026-10-25T23:00:00Z 25h",
            "2026-10-25T23:00:00Z 2026-10-26T23:00:00Z 24h",
        ];
        assert_eq!(runs("Europe/Berlin", from, to, DAY), days);
        let weeks = ["2026-10-19T00:00:00Z 2026-11-02T00:00:00Z 168h"];
        assert_eq!(runs("UTC", from, to, 7 * DAY), weeks);
        let hours = ["2026-10-23T11:30:00Z 2026-10-26T12:30:00Z 1h"];
        assert_eq!(runs("Asia/Kolkata", from, to, HOUR), hours);
    }
}
