//! `umbel-loadtest ingest --rules`: measures what SQL rules add to a publish.
//!
//! Four nodes differ only in their rules. They take short turns, because the speed of a virtual
//! machine can change within seconds by more than a rule costs. A node's place in the order also
//! affects its cost, so each set of rules takes each place once.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tokio::task::block_in_place;
use umbel_testbed::{Process, http, usage};

use super::ingest::{IngestArgs, create};

const RESHAPE: &str = "SELECT topic(3) AS device, sensor_01 * 1.8 + 32 AS fahrenheit, sensor_02 \
                       FROM 'umbel/devices/+/unclaimed' WHERE sensor_01 > 5";

/// A name, the rules, and whether one of them matches the reports.
type Setup = (&'static str, Vec<Value>, bool);

/// Returns the mean CPU seconds per million reports of each set of rules.
pub(super) async fn measure(args: &IngestArgs) -> Result<Vec<(&'static str, f64)>> {
    let unrelated_rule = |n| json!({"sql": format!("SELECT * FROM 'umbel/devices/+/other-{n}'")});
    let republish = json!([{"type": "republish", "topic": "results"}]);
    let mut setups: [Setup; 4] = [
        ("no-rules", Vec::new(), false),
        ("unrelated", (0..1000).map(unrelated_rule).collect(), false),
        ("matching", vec![json!({"sql": RESHAPE})], true),
        (
            "republish",
            vec![json!({"sql": RESHAPE, "actions": republish})],
            true,
        ),
    ];

    let mut rows = setups.each_ref().map(|(name, ..)| (*name, 0.0));
    let passes = setups.len();
    for _ in 0..passes {
        for ((_, mean), cost) in rows
            .iter_mut()
            .zip(measure_interleaved(args, &setups).await?)
        {
            *mean += cost / passes as f64;
        }
        setups.rotate_left(1);
        rows.rotate_left(1);
    }
    Ok(rows.into())
}

async fn measure_interleaved(args: &IngestArgs, setups: &[Setup]) -> Result<Vec<f64>> {
    let folder = tempfile::tempdir()?;
    let mut nodes = Vec::new();
    for (name, rules, _) in setups {
        let node = block_in_place(|| args.start_node(&folder.path().join(name), ""))?;
        for (n, rule) in rules.iter().enumerate() {
            create(node.at("http")?, &format!("rules/r{n}"), rule).await?;
        }
        nodes.push((args.connect(node.at("mqtt")?).await?, node));
    }

    let cpu_time_of = |(_, node): &(_, Process)| Ok(usage(node.id())?.cpu);
    let cpu_before = nodes.iter().map(cpu_time_of).collect::<Result<Vec<_>>>()?;
    for _ in 0..args.rounds {
        for (clients, _) in &mut nodes {
            args.publish(clients, "unclaimed").await?;
        }
    }

    let mut costs = Vec::new();
    for (((name, _, is_matching), (_, node)), cpu_before) in
        setups.iter().zip(nodes).zip(cpu_before)
    {
        let cpu_used = usage(node.id())?.cpu.saturating_sub(cpu_before);
        costs.push(args.seconds_per_million(cpu_used / args.rounds));

        let page = http::get(node.at("http")?, "/metrics").await?.text();
        let matches = http::metric(&page, "umbel_rule_matches_total", "");
        let expected = args.reports() * u64::from(args.rounds) * u64::from(*is_matching);
        ensure!(
            (matches - expected as f64).abs() < 1.0,
            "{name}: {matches} matches instead of {expected}"
        );
    }
    Ok(costs)
}
