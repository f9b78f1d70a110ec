//! Measures searches and counts in the device index: 330,000 devices in 64 shards, with 20-byte IDs
//! and five attributes, one of which is unique per device.
//!
//! `cargo bench -p umbel-core --bench index`

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::unwrap_used, reason = "a benchmark may fail loudly")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]
#![expect(clippy::indexing_slicing, reason = "shard indexes are in range")]

use std::{
    hint::black_box,
    time::{Duration, Instant},
};

use umbel_core::{
    alerts::{DeviceCondition, DeviceVerdict, GroupCounts, Probe},
    device::{DeviceRecord, Kind, Presence},
    ids::{DeviceId, ShardId},
    index::Index,
    query::Field,
    query::{Query, QueryableDevice},
    time::Timestamp,
};

const DEVICES: usize = 330_000;
const SHARDS: u16 = 64;
const ROUNDS: u32 = 20;
/// Devices initially fetched from each shard for a page of 100.
const PER_SHARD_LIMIT: usize = 19;

fn device(number: usize) -> (DeviceId, DeviceRecord) {
    let id = DeviceId::parse(&format!("controller-{number:09}")).unwrap();
    let mut record = DeviceRecord::new(Kind::Device, Timestamp::from_millis(1));
    record.presence = Presence::ALL[number % 4];

    let attributes = &mut record.attributes;
    attributes.device_type = Some(["camera", "controller", "lamp"][number % 3].to_owned());
    attributes.site = Some(format!("site-{:03}", number % 400));
    attributes.region = Some(format!("region-{}", number % 12));
    for (name, value) in [
        ("model", format!("X{}", 100 + number % 9)),
        ("firmware", format!("2.{}.0", number % 14)),
        ("vendor", format!("vendor-{}", number % 5)),
        ("floor", (number % 7).to_string()),
        ("serial", format!("SN{number:08}")),
    ] {
        attributes.free_form.insert(name.to_owned(), value);
    }
    (id, record)
}

fn put(index: &mut Index, id: &DeviceId, record: &DeviceRecord) {
    let device = QueryableDevice {
        id: id.as_str(),
        record,
        flapping: false,
    };
    index.put(id, &device);
}

fn build(shards: &[Vec<(DeviceId, DeviceRecord)>]) -> Vec<Index> {
    let index = |devices: &Vec<(DeviceId, DeviceRecord)>| {
        let mut index = Index::default();
        for (id, record) in devices {
            put(&mut index, id, record);
        }
        index
    };
    shards.iter().map(index).collect()
}

fn main() {
    let mut shards = vec![Vec::new(); usize::from(SHARDS)];
    for (id, record) in (0..DEVICES).map(device) {
        shards[usize::from(ShardId::for_key(id.as_str(), SHARDS).0)].push((id, record));
    }

    let started_at = Instant::now();
    let mut indexes = Vec::new();
    let memory = allocation_counter::measure(|| indexes = build(&shards));
    println!("to build it: {} ms", started_at.elapsed().as_millis());
    let devices = i64::try_from(DEVICES).unwrap();
    let reported_bytes: usize = indexes.iter().map(Index::bytes).sum();
    println!(
        "a device: {} bytes, {} by its own account",
        memory.bytes_current / devices,
        reported_bytes / DEVICES
    );

    for (label, query) in [
        ("all", "*"),
        ("one site", "site:site-007 state:offline type:camera"),
        ("one serial number", "attributes.serial:sn00123456"),
        ("a pattern", "attributes.serial:*3456"),
        ("a name", "id:controller-00012*"),
        ("any field", "x104"),
    ] {
        let query = Query::parse(query).unwrap();
        let page = |index: &Index| index.find(&query).page(None, PER_SHARD_LIMIT).len();
        let page = time(|| indexes.iter().map(page).sum::<usize>());
        let count = |index: &Index| index.find(&query).tally(None).0.count;
        let count = time(|| indexes.iter().map(count).sum::<u64>());
        println!("{label}: a page {page:?}, a count {count:?}");
    }

    let site = Field::parse_grouping("site").unwrap();
    let by_site = |index: &Index| index.all().tally(Some(&site)).0.count;
    let sites = time(|| indexes.iter().map(by_site).sum::<u64>());
    println!("all by site: {sites:?}");

    bench_alert_rule(&indexes);
    bench_updates(&mut indexes, &mut shards);
}

/// Measures one evaluation of an offline alert rule across all shards.
fn bench_alert_rule(indexes: &[Index]) {
    let probe = Probe {
        devices: None,
        group_by: None,
        condition: DeviceCondition::Offline,
    };

    for name in ["region", "site"] {
        let group_by = Field::parse_grouping(name).unwrap();
        let now = Timestamp::from_millis(2);
        let elapsed = time(|| {
            let mut groups = GroupCounts::default();
            for index in indexes {
                index.evaluate_probe(
                    &probe,
                    Some(&group_by),
                    now,
                    &|_, _| DeviceVerdict::Healthy,
                    &mut groups,
                );
            }
            groups
        });
        println!("an alert rule by {name}: {elapsed:?}");
    }
}

/// Returns the mean duration of a query on all shards.
fn time<T>(query: impl Fn() -> T) -> Duration {
    let started_at = Instant::now();
    for _ in 0..ROUNDS {
        drop(black_box(query()));
    }
    started_at.elapsed() / ROUNDS
}

fn bench_updates(indexes: &mut [Index], shards: &mut [Vec<(DeviceId, DeviceRecord)>]) {
    for (label, site) in [("a connection", None), ("another site", Some("site-399"))] {
        let started_at = Instant::now();
        for (index, devices) in indexes.iter_mut().zip(shards.iter_mut()) {
            for (id, record) in devices {
                record.presence = Presence::Online;
                if let Some(site) = site {
                    record.attributes.site = Some(site.to_owned());
                }
                put(index, id, record);
            }
        }

        let elapsed = started_at.elapsed() / u32::try_from(DEVICES).unwrap();
        println!("{label}: {elapsed:?}");
    }
}
