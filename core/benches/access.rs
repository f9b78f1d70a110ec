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
    let twelve: Vec<_> = (0..12).map(|n| format!("tags.tag-{n}:value-{n}")).collect();
    for (who, query) in [
        ("somebody who may do it everywhere", String::new()),
        ("somebody who is there for a site", "site:hq".to_owned()),
        ("a query of twelve terms, all looked at", twelve.join(" ")),
    ] {
        let mut rights = Permissions::built_in("operator").unwrap();
        if !query.is_empty() {
            rights = rights.scoped_to(&Selector::parse(&query).unwrap());
        }
        let device = QueryableDevice {
            id: "camera-7",
            record: &record,
            flapping: false,
        };
        let took = (0..ROUNDS).map(|_| round(&rights, &device)).min().unwrap();
        println!("{who}: {} ns", (took / CHECKS).as_nanos());
    }
}

fn round(rights: &Permissions, device: &QueryableDevice<'_>) -> Duration {
    let began = Instant::now();
    for _ in 0..CHECKS {
        let reach = black_box(rights).scope(Area::Devices, Verb::Write);
        let may = match &reach {
            AccessScope::Nothing => false,
            AccessScope::Devices(devices) => devices.matches(black_box(device)),
            AccessScope::Everything => true,
        };
        assert!(black_box(may));
    }
    began.elapsed()
}
