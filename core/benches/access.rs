//! Measures an authorization check: a permission lookup, plus a device match for callers with a
//! device scope.
//!
//! `cargo bench -p umbel-core --bench access`

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::unwrap_used, reason = "a benchmark may fail loudly")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

use std::{
    hint::black_box,
    time::{Duration, Instant},
};

use umbel_core::{
    access::{AccessScope, Area, Permissions, Selector, Verb},
    device::{DeviceRecord, Kind},
    query::QueryableDevice,
    time::Timestamp,
};

const CHECKS: u32 = 1_000_000;
const ROUNDS: usize = 5;

fn main() {
    let mut record = DeviceRecord::new(Kind::Device, Timestamp::from_millis(1));
    record.attributes.device_type = Some("camera".to_owned());
    record.attributes.site = Some("hq".to_owned());
    for tag in 0..20 {
        let tags = &mut record.attributes.tags;
        tags.insert(format!("tag-{tag}"), format!("value-{tag}"));
    }

    let terms: Vec<_> = (0..12).map(|n| format!("tags.tag-{n}:value-{n}")).collect();
    for (label, query) in [
        ("somebody who may do it everywhere", String::new()),
        ("somebody who is there for a site", "site:hq".to_owned()),
        ("a query of twelve terms, all looked at", terms.join(" ")),
    ] {
        let mut permissions = Permissions::built_in("operator").unwrap();
        if !query.is_empty() {
            permissions = permissions.scoped_to(&Selector::parse(&query).unwrap());
        }
        let device = QueryableDevice {
            id: "camera-7",
            record: &record,
            flapping: false,
        };

        let elapsed = (0..ROUNDS)
            .map(|_| round(&permissions, &device))
            .min()
            .unwrap();
        println!("{label}: {} ns", (elapsed / CHECKS).as_nanos());
    }
}

fn round(permissions: &Permissions, device: &QueryableDevice<'_>) -> Duration {
    let started_at = Instant::now();
    for _ in 0..CHECKS {
        let scope = black_box(permissions).scope(Area::Devices, Verb::Write);
        let is_allowed = match &scope {
            AccessScope::Nothing => false,
            AccessScope::Devices(devices) => devices.matches(black_box(device)),
            AccessScope::Everything => true,
        };
        assert!(black_box(is_allowed));
    }
    started_at.elapsed()
}
