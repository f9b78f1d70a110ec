//! Times substring search, sorted pages and the lookup of selected IDs, and checks every response.

use std::{collections::BTreeMap, time::Instant};

use anyhow::{Result, ensure};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

use super::{Api, PAGE, SITES, TYPES, device_id};
use crate::sample::{Latencies, Summary};

/// The name of each measurement and its sort field.
const SORTS: [(&str, &str); 6] = [
    ("sort by id", "id"),
    ("sort by since", "since"),
    ("sort by last_seen", "last_seen"),
    ("sort by site", "site"),
    ("sort by type", "type"),
    ("sort by state", "state"),
];

#[derive(Deserialize)]
struct Page {
    items: Vec<Value>,
    next: Option<String>,
}

#[derive(Deserialize)]
struct Count {
    count: usize,
}

struct Benchmark {
    api: Api,
    devices: usize,
    latencies: BTreeMap<&'static str, Latencies>,
}

pub(super) async fn measure(
    api: Api,
    devices: usize,
    rounds: usize,
) -> Result<BTreeMap<&'static str, Summary>> {
    let mut benchmark = Benchmark {
        api,
        devices,
        latencies: BTreeMap::new(),
    };

    for round in 0..rounds {
        benchmark.search(round).await?;
        benchmark.select(round).await?;
        for (name, field) in SORTS {
            benchmark.sort(name, field, round.is_multiple_of(2)).await?;
        }
    }

    let latencies = benchmark.latencies.into_iter();
    Ok(latencies
        .map(|(name, samples)| (name, samples.summary()))
        .collect())
}

impl Benchmark {
    async fn get<T: DeserializeOwned>(&mut self, name: &'static str, path: &str) -> Result<T> {
        let sent_at = Instant::now();
        let body = self.api.send("GET", path, "").await?;
        let elapsed = sent_at.elapsed();
        self.latencies
            .entry(name)
            .or_insert_with(Latencies::new)
            .record(elapsed);
        Ok(serde_json::from_slice(&body)?)
    }

    /// Checks that a page has the first devices of `expected`.
    async fn list(
        &mut self,
        name: &'static str,
        parameters: &str,
        expected: &[usize],
    ) -> Result<()> {
        let page: Page = self
            .get(name, &format!("devices?limit={PAGE}&{parameters}"))
            .await?;
        let ids = page.items.iter().filter_map(|device| text(device, "id"));
        ensure!(
            ids.eq(expected.iter().take(PAGE).map(|n| device_id(*n))),
            "{parameters}: the page has the wrong devices"
        );
        Ok(())
    }

    async fn search(&mut self, round: usize) -> Result<()> {
        let digits = format!("{:04}", 21 + round);
        let id_matches: Vec<_> = (0..self.devices)
            .filter(|n| device_id(*n).contains(&digits))
            .collect();
        self.list("search in IDs", &format!("search={digits}"), &id_matches)
            .await?;

        let path = format!("devices/count?q=*&search={digits}");
        let Count { count } = self.get("search count", &path).await?;
        ensure!(
            count == id_matches.len(),
            "{path}: {count} devices, expected {}",
            id_matches.len()
        );

        // None of these site numbers is a prefix of another.
        let site = 11 + round % (SITES - 11);
        let mut site_devices: Vec<_> = (site..self.devices).step_by(SITES).collect();
        site_devices.sort_by_key(|n| n % TYPES);
        let parameters = format!("search=ITE-{site}+egion&sort=type");
        self.list("search for two words, sorted", &parameters, &site_devices)
            .await
    }

    async fn select(&mut self, round: usize) -> Result<()> {
        let step = (self.devices / PAGE).max(1);
        let selected: Vec<_> = (round % step..self.devices)
            .step_by(step)
            .take(PAGE)
            .collect();
        let ids: Vec<_> = selected
            .iter()
            .map(|n| format!("id={}", device_id(*n)))
            .collect();
        self.list("selection of IDs", &ids.join("&"), &selected)
            .await
    }

    /// Reads the first two pages of the whole fleet.
    async fn sort(&mut self, name: &'static str, field: &str, descending: bool) -> Result<()> {
        let sign = if descending { "-" } else { "" };
        let path = format!("devices?limit={PAGE}&sort={sign}{field}");
        let Page { mut items, next } = self.get(name, &path).await?;
        if let Some(cursor) = next {
            let second_page: Page = self.get(name, &format!("{path}&cursor={cursor}")).await?;
            items.extend(second_page.items);
        }

        let is_sorted = items.is_sorted_by(|left, right| {
            let order = text(left, field).cmp(&text(right, field));
            let order = if descending { order.reverse() } else { order };
            order.then(text(left, "id").cmp(&text(right, "id"))).is_lt()
        });
        ensure!(
            is_sorted && items.len() == self.devices.min(2 * PAGE),
            "{path}: the pages are incomplete or out of order"
        );
        Ok(())
    }
}

fn text<'a>(device: &'a Value, field: &str) -> Option<&'a str> {
    device.get(field)?.as_str()
}
