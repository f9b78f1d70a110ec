//! Time on a device whose clock may be unset, behind or ahead. Timestamps are milliseconds since 1970.

use std::{
    fs,
    sync::LazyLock,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use serde::Serializer;
use time::{
    OffsetDateTime,
    format_description::well_known::{Rfc2822, Rfc3339},
};

/// A clock that shows a time before 2025 was never set.
pub(crate) const EARLIEST_VALID_TIME: i64 = 1_735_689_600_000;
/// A clock within this distance of the server's counts as correct. The server's time arrives late and in whole seconds.
pub(crate) const TOLERANCE: i64 = 60_000;
pub(crate) const DAY: i64 = 86_400_000;

/// The device's best estimate of the time.
#[derive(Debug, Default)]
pub(crate) struct Clock(Mutex<ClockState>);

#[derive(Clone, Copy, Debug, Default)]
struct ClockState {
    /// The last time received from the server, and the uptime at that moment.
    server_time: Option<(i64, i64)>,
    /// The last time received from the server before this process started.
    time_floor: i64,
    /// The validity period of the device certificate.
    validity: Option<(i64, i64)>,
}

impl ClockState {
    fn now(self, system_ms: i64, uptime_ms: i64) -> i64 {
        if let Some((server_ms, synced_uptime)) = self.server_time {
            let server_ms = server_ms + (uptime_ms - synced_uptime);
            let is_accurate = (server_ms - system_ms).abs() < TOLERANCE;
            return if is_accurate { system_ms } else { server_ms };
        }

        // A device cannot connect after its certificate expires, so distrusting a later clock costs
        // nothing.
        let (not_before, not_after) = self.validity.unwrap_or((0, i64::MAX));
        let time_floor = self.time_floor.max(not_before);
        if (time_floor..=not_after).contains(&system_ms) {
            system_ms
        } else {
            time_floor
        }
    }
}

impl Clock {
    /// Returns the server's time if known, else the system time if plausible, else the latest time known to have passed.
    pub(crate) fn now(&self) -> i64 {
        self.0.lock().now(system(), uptime())
    }

    /// Returns the system time, unless it is earlier than the start of the device certificate's validity.
    pub(crate) fn plausible_system_time(&self) -> Option<i64> {
        let not_before = self
            .0
            .lock()
            .validity
            .map_or(0, |(not_before, _)| not_before);
        Some(system()).filter(|now| *now >= not_before)
    }

    /// Records the server's time, which has a resolution of one second.
    pub(crate) fn record_server_time(&self, server_time: i64) {
        if (EARLIEST_VALID_TIME..EARLIEST_VALID_TIME * 100).contains(&server_time) {
            self.0.lock().server_time = Some((server_time + 500, uptime()));
        }
    }

    /// Whether the server's time was received within the last day.
    pub(crate) fn is_fresh(&self) -> bool {
        let server_time = self.0.lock().server_time;
        server_time.is_some_and(|(_, synced_uptime)| uptime() - synced_uptime < DAY)
    }

    /// Returns the boot time by the server's clock, if known. Any process can add the uptime to get the current time.
    pub(crate) fn booted_at(&self) -> Option<i64> {
        self.0
            .lock()
            .server_time
            .map(|(server_ms, synced_uptime)| server_ms - synced_uptime)
    }

    pub(crate) fn set_floor(&self, time_floor: i64) {
        self.0.lock().time_floor = time_floor;
    }

    pub(crate) fn set_validity(&self, not_before: i64, not_after: i64) {
        self.0.lock().validity = Some((not_before, not_after));
    }
}

/// Reads the system clock.
#[expect(
    clippy::disallowed_methods,
    reason = "the only read of the system clock in this crate"
)]
pub(crate) fn system() -> i64 {
    unix_millis(SystemTime::now())
}

/// Returns the milliseconds since boot. This clock cannot be set.
pub(crate) fn uptime() -> i64 {
    #[cfg(target_os = "linux")]
    let now = clock_gettime(ClockId::Boottime);
    #[cfg(not(target_os = "linux"))]
    let now = clock_gettime(ClockId::Monotonic);
    millis(Duration::try_from(now).unwrap_or_default())
}

/// Returns the ID of this boot. Uptimes are comparable only within one boot.
pub(crate) fn boot() -> i64 {
    static BOOT: LazyLock<i64> = LazyLock::new(|| {
        let id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let digits: String = id
            .chars()
            .filter(char::is_ascii_hexdigit)
            .take(15)
            .collect();
        i64::from_str_radix(&digits, 16).unwrap_or_else(|_unknown| rand::random())
    });
    *BOOT
}

pub(crate) fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

pub(crate) fn duration(millis: i64) -> Duration {
    Duration::from_millis(u64::try_from(millis).unwrap_or(0))
}

pub(crate) fn unix_millis(time: SystemTime) -> i64 {
    millis(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

pub(crate) fn to_system_time(millis: i64) -> SystemTime {
    UNIX_EPOCH + duration(millis)
}

pub(crate) fn rfc3339(millis: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(millis) * 1_000_000);
    let text = time.ok().and_then(|time| time.format(&Rfc3339).ok());
    text.unwrap_or_else(|| "9999-12-31T23:59:59Z".to_owned())
}

/// Formats a time for display, in whole seconds.
pub(crate) fn format_time(time: SystemTime) -> String {
    rfc3339(unix_millis(time) / 1000 * 1000)
}

/// Parses the date in an HTTP header.
pub(crate) fn parse_http_date(text: &str) -> Option<i64> {
    let time = OffsetDateTime::parse(text.trim(), &Rfc2822).ok()?;
    Some(time.unix_timestamp() * 1000)
}

pub(crate) fn serialize<S: Serializer>(
    time: &SystemTime,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&format_time(*time))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = EARLIEST_VALID_TIME + 500 * DAY;

    #[test]
    fn the_system_clock_is_trusted_only_between_the_floor_and_certificate_expiry() {
        let clock = ClockState {
            server_time: None,
            time_floor: NOW - DAY,
            validity: Some((NOW - 100 * DAY, NOW + 100 * DAY)),
        };
        assert_eq!(clock.now(NOW, 0), NOW);
        assert_eq!(clock.now(5000, 0), NOW - DAY);
        assert_eq!(clock.now(NOW + 9000 * DAY, 0), NOW - DAY);
    }

    #[test]
    fn server_time_advances_with_uptime() {
        let clock = ClockState {
            server_time: Some((NOW, 1000)),
            ..ClockState::default()
        };
        assert_eq!(clock.now(5000, 3000), NOW + 2000);
        assert_eq!(clock.now(NOW + 2700, 3000), NOW + 2700);
    }

    #[test]
    fn http_dates_parse() {
        assert_eq!(
            parse_http_date("Wed, 01 Jan 2025 00:00:00 GMT"),
            Some(EARLIEST_VALID_TIME)
        );
        assert_eq!(
            rfc3339(EARLIEST_VALID_TIME + 250),
            "2025-01-01T00:00:00.25Z"
        );
    }
}
