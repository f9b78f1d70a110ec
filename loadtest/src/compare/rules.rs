//! `umbel-loadtest ingest --rules`: measures what SQL rules add to a publish.
//!
//! Four nodes differ only in their rules. They take turns, so that a change in the machine's speed
//! affects all of them.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tokio::task::block_in_place;
use umbel_testbed::{http, usage};

use super::ingest::{IngestArgs, create};

const RESHAPE: &str = "SELECT topic(3) AS device, sensor_01 * 1.8 + 32 AS fahrenheit, sensor_02 \
                       FROM 'umbel/devices/+/unclaimed' WHERE sensor_01 > 5";

/// Returns the median CPU seconds per million reports of each node.
pub(super) async fn measure(args: &IngestArgs) -> Result<Vec<(&'static str, f64)>> {
    let unrelated = |n| json!({"sql": format!("SELECT * FROM 'umbel/devices/+/other-{n}'")});
    let republish = json!([{"type": "republish", "topic": "results"}]);
    let setups: [(_, Vec<Value>, _); 4] = [
        ("no-rules", Vec::new(), false),
        ("unrelated", (0..1000).map(unrelated).collect(), false),
        ("matching", vec![json!({"sql": RESHAPE})], true),
        (
            "republish",
            vec![json!({"sql": RESHAPE, "actions": republish})],
            true,
        ),
    ];
    let folder = tempfile::tempdir()?;
    let mut nodes = Vec::new();
    for (name, rules, _) in &setups {
        let node = block_in_place(|| args.start_node(&folder.path().join(name)))?;
        for (n, rule) in rules.iter().enumerate() {
            create(node.at("http")?, &format!("rules/r{n}"), rule).await?;
        }
        nodes.push((args.connect(node.at("mqtt")?).await?, node, Vec::new()));
    }
    for _ in 0..args.rounds {
        for (clients, node, costs) in &mut nodes {
            let before = usage(node.id())?.cpu;
            args.publish(clients, "unclaimed").await?;
            costs.push(args.seconds_per_million(usage(node.id())?.cpu.saturating_sub(before)));
        }
    }
    let mut rows = Vec::new();
    for ((name, _, is_matching), (_, node, mut costs)) in setups.into_iter().zip(nodes) {
        let page = http::get(node.at("http")?, "/metrics").await?.text();
        let matches = http::metric(&page, "umbel_rule_matches_total", "");
        let expected = args.reports() * u64::from(args.rounds) * u64::from(is_matching);
        ensure!(
            (matches - expected as f64).abs() < 1.0,
            "{name}: {matches} matches instead of {expected}"
        );
        costs.sort_by(f64::total_cmp);
        rows.extend(costs.get(costs.len() / 2).map(|cost| (name, *cost)));
    }
    Ok(rows)
}
