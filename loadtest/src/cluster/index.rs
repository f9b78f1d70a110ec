//! Measures a large registry on three nodes: index memory, query latency and restart time.

mod search;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::{task::JoinSet, time::sleep};

use super::{
    CommonArgs, WorkDir,
    api::Api,
    load_average,
    nodes::{Nodes, Plan},
    write_report,
};
use crate::sample::{Latencies, Summary};

const NODES: usize = 3;
/// Number of concurrent registrations.
const REGISTER_CONCURRENCY: usize = 384;
/// Attribute cardinalities. They are coprime, so that every combination occurs.
const SITES: usize = 101;
const TYPES: usize = 5;
const PAGE: usize = 100;

/// `umbel-loadtest cluster index`
#[derive(Args)]
pub(crate) struct IndexArgs {
    /// Total number of devices. Each has a 20-byte ID and five attributes, and half of them have a position.
    #[arg(long, default_value = "1000000")]
    devices: std::num::NonZeroUsize,
    /// Number of shards.
    #[arg(long, default_value_t = 64)]
    shards: u16,
    /// Number of sequential requests to time for each kind of request. Maps, searches and sorts run a tenth as many rounds.
    #[arg(long, default_value_t = 500)]
    requests: usize,
    /// Seconds to wait after registering the devices, to exclude snapshots from the measurement.
    #[arg(long, default_value_t = 15)]
    rest_seconds: u64,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Serialize)]
struct IndexReport {
    devices: usize,
    /// As reported by the nodes. Excludes the IDs, which the device tables hold anyway.
    #[serde(rename = "index_bytes_each")]
    index_bytes_per_device: f64,
    latencies: BTreeMap<&'static str, Summary>,
    /// From the start of all nodes, after they were killed, until every device is counted again.
    start_seconds: f64,
}

/// Measures and prints.
pub(super) async fn run(args: IndexArgs) -> Result<()> {
    let folder = WorkDir::new(&args.common)?;
    let load_before = load_average()?;
    let devices = args.devices.get();
    let plan = Plan {
        umbel: &args.common.umbel,
        folder: &folder.subdir("index")?,
        nodes: NODES,
        gateways: 0,
        shards: args.shards,
        huge_pages: false,
    };

    let mut nodes = Nodes::start(&plan).await?;
    register(&nodes, devices).await?;
    sleep(Duration::from_secs(args.rest_seconds)).await;

    let index_bytes_per_device = nodes.counter("umbel_fleet_index_bytes").await? / devices as f64;
    let resident_mib: Vec<_> = nodes
        .usage()?
        .iter()
        .map(|usage| usage.resident >> 20)
        .collect();
    println!(
        "index: {index_bytes_per_device:.0} bytes a device, without its id; the nodes have {resident_mib:?} MiB"
    );

    let mut latencies = measure_queries(&nodes, devices, args.requests).await?;
    let map_latency = measure_map(&nodes, devices, args.requests.div_ceil(10)).await?;
    latencies.insert("map of the earth", map_latency);
    let api = Api::new(nodes.api(0)?);
    latencies.extend(search::measure(api, devices, args.requests.div_ceil(10)).await?);
    for (label, latency) in &latencies {
        println!("{label}: {latency}");
    }

    let restarted_at = nodes.restart(&plan)?;
    Api::new(nodes.api(0)?)
        .wait_for_count("*", devices, Duration::from_millis(100))
        .await?;
    let start_seconds = restarted_at.elapsed().as_secs_f64();
    println!(
        "all nodes killed and started at once: every device is found again after {start_seconds:.1} s"
    );

    nodes.kill_all()?;
    write_report(
        &args.common,
        load_before,
        IndexReport {
            devices,
            index_bytes_per_device,
            latencies,
            start_seconds,
        },
    )
}

fn device_id(index: usize) -> String {
    format!("device-{index:013}")
}

fn device_path(index: usize) -> String {
    format!("devices/{}", device_id(index))
}

fn position(index: usize) -> Value {
    let fraction = |irrational: f64| (index as f64 * irrational).fract();
    json!({"lat": fraction(std::f64::consts::SQRT_2) * 130.0 - 60.0, "lng": fraction(std::f64::consts::E) * 360.0 - 180.0})
}

/// Times the initial map query (the whole earth at the finest grid), and verifies its device count.
async fn measure_map(nodes: &Nodes, devices: usize, requests: usize) -> Result<Summary> {
    /// Byte offsets in the map response: the first cluster, a cluster's counts, and its ID.
    const HEADER: usize = 8;
    const PLACE: usize = 24;
    const CLUSTER: usize = 41;

    let mut api = Api::new(nodes.api(0)?);
    let latencies = Latencies::new();
    for _ in 0..requests {
        let sent_at = Instant::now();
        let response = api.send("GET", "map?level=7", "").await?;
        latencies.record(sent_at.elapsed());

        let mut rest = response.get(HEADER..).unwrap_or_default();
        let mut total = 0;
        while let Some(([.., id_len], after)) = rest.split_first_chunk::<CLUSTER>() {
            let counts = rest
                .get(PLACE..CLUSTER)
                .unwrap_or_default()
                .as_chunks()
                .0
                .iter();
            total += counts
                .map(|count| u32::from_le_bytes(*count) as usize)
                .sum::<usize>();
            rest = after.get(usize::from(*id_len)..).unwrap_or_default();
        }

        ensure!(
            total == devices,
            "the map has {total} devices, and not {devices}"
        );
    }
    Ok(latencies.summary())
}

async fn register(nodes: &Nodes, devices: usize) -> Result<()> {
    let mut tasks = JoinSet::new();
    let started_at = Instant::now();
    let mut api = Api::new(nodes.api(0)?);
    for n in 0..SITES {
        let site = json!({"spec": {"gps": position(n)}});
        api.send("PUT", &format!("sites/site-{n}"), &site.to_string())
            .await?;
    }

    for first_index in 0..REGISTER_CONCURRENCY {
        let mut api = Api::new(nodes.api(first_index % NODES)?);
        tasks.spawn(async move {
            for n in (first_index..devices).step_by(REGISTER_CONCURRENCY) {
                // Half of the devices have a position, spread over most of the earth. The others
                // use that of their site.
                let gps = n.is_multiple_of(2).then(|| position(n));
                let body = json!({
                    "location": {"gps": gps},
                    "type": format!("type-{}", n % TYPES),
                    "site": format!("site-{}", n % SITES),
                    "region": format!("region-{}", n % SITES % 8),
                    "attributes": {"model": format!("x{}", 200 + n % 23), "batch": (n % 14).to_string()},
                });

                api.send("PUT", &device_path(n), &body.to_string()).await?;
                if n > 0 && n.is_multiple_of(100_000) {
                    println!("about {n} registered after {:.0?}", started_at.elapsed());
                }
            }
            anyhow::Ok(())
        });
    }

    while let Some(result) = tasks.join_next().await {
        result??;
    }
    println!(
        "{devices} devices registered in {:.1?}",
        started_at.elapsed()
    );
    Ok(())
}

/// Times each kind of request, and compares each answer with what was registered.
async fn measure_queries(
    nodes: &Nodes,
    devices: usize,
    requests: usize,
) -> Result<BTreeMap<&'static str, Summary>> {
    let mut api = Api::new(nodes.api(0)?);
    let mut other_api = Api::new(nodes.api(1)?);
    let [
        page_latencies,
        count_latencies,
        site_latencies,
        change_latencies,
    ] = [(); 4].map(|()| Latencies::new());
    for round in 0..requests {
        let query = format!(
            "site:site-{}+type:type-{}+state:never",
            round % SITES,
            round % TYPES
        );
        let expected = (round % (SITES * TYPES)..devices)
            .step_by(SITES * TYPES)
            .len();

        for (latencies, path, expected) in [
            (
                &page_latencies,
                format!("devices?limit={PAGE}&q={query}"),
                expected.min(PAGE),
            ),
            (
                &count_latencies,
                format!("devices/count?q={query}"),
                expected,
            ),
            (
                &site_latencies,
                "devices/counts?by=site".to_owned(),
                devices,
            ),
        ] {
            let sent_at = Instant::now();
            let response = api.send("GET", &path, "").await?;
            latencies.record(sent_at.elapsed());

            let response: Value = serde_json::from_slice(&response)?;
            let item_count = || Some(response.get("items")?.as_array()?.len() as u64);
            let count = response
                .get("count")
                .and_then(Value::as_u64)
                .or_else(item_count)
                .context("no devices")?;
            ensure!(
                count == expected as u64,
                "{path}: {count} devices, and not {expected}"
            );
        }

        let change = json!({"tags": {"round": round.to_string()}});
        let sent_at = Instant::now();
        api.send("PATCH", &device_path(round % devices), &change.to_string())
            .await?;
        other_api
            .wait_for_count(&format!("tags.round:{round}"), 1, Duration::from_millis(1))
            .await?;
        change_latencies.record(sent_at.elapsed());
    }

    let results = [
        ("filtered page", page_latencies),
        ("filtered count", count_latencies),
        ("counts by site", site_latencies),
        ("change visible", change_latencies),
    ];
    Ok(results
        .map(|(label, latencies)| (label, latencies.summary()))
        .into())
}
