//! Runs many seeds, each in its own process, because libraries keep global state.

use std::{
    collections::BTreeMap, env, num::NonZero, ops::Range, process::Command, thread, time::Duration,
};

use anyhow::Result;
use parking_lot::Mutex;
use strum::IntoEnumIterator as _;
use umbel_storage::simulation::Bug;

use crate::trace::Report;

/// Each planted bug must be found within this many seeds.
const SEEDS_PER_BUG: u64 = 500;

#[derive(clap::Args)]
pub(crate) struct Options {
    #[arg(long, default_value_t = 0)]
    first: u64,
    #[arg(long, default_value_t = 500)]
    seeds: u64,
    /// Run every Nth seed twice, and compare the traces.
    #[arg(long, value_name = "N", default_value = "50")]
    replay_every: NonZero<u64>,
    /// Pass although some faults were not reached, as in a short campaign.
    #[arg(long)]
    allow_unreached: bool,
    /// Pass although some rules of the oracle never applied.
    #[arg(long)]
    allow_unchecked: bool,
    /// Start no further seed after a violation.
    #[arg(long)]
    fail_fast: bool,
}

pub(crate) fn run(options: &Options) -> Result<bool> {
    let totals = Mutex::new((
        BTreeMap::<String, u64>::new(),
        Duration::ZERO,
        Duration::ZERO,
        0,
    ));
    for_each_seed(
        options.first..options.first.saturating_add(options.seeds),
        &|seed| {
            let mut report = run_seed(seed, None)?;
            if seed % options.replay_every == 0 && run_seed(seed, None)?.hash != report.hash {
                report
                    .violations
                    .push("a second run has a different trace".to_owned());
            }
            let (reached, simulated, cpu, failures) = &mut *totals.lock();
            if let Some(violation) = report.violations.first() {
                if *failures == 0 {
                    eprintln!("{report}");
                }
                println!("FAILED: cargo sim seed {seed}    # {violation}");
                *failures += 1;
            }
            (*simulated, *cpu) = (*simulated + report.simulated, *cpu + report.cpu);
            for (label, count) in report.reached {
                *reached.entry(label).or_default() += count;
            }
            Ok(*failures == 0 || !options.fail_fast)
        },
    )?;
    let (reached, simulated, cpu, failures) = totals.into_inner();
    for (label, count) in &reached {
        println!(
            "{count:>10}  {label}{}",
            if *count == 0 { ": NOT REACHED" } else { "" }
        );
    }
    println!(
        "{} seeds, {failures} with violations; {:.1} simulated hours, {:.0} simulated seconds per CPU second",
        options.seeds,
        simulated.as_secs_f64() / 3_600.0,
        simulated.div_duration_f64(cpu),
    );
    let is_optional = |label: &str| {
        if label.starts_with("checked:") {
            options.allow_unchecked
        } else {
            options.allow_unreached
        }
    };
    let has_reached_all = reached
        .iter()
        .all(|(label, count)| *count > 0 || is_optional(label));
    Ok(failures == 0 && !reached.is_empty() && has_reached_all)
}

pub(crate) fn find_bugs(selected: &[Bug]) -> Result<bool> {
    let mut has_found_all = true;
    // Other code normally hides a stale cache. See `docs/simulation.md`.
    let is_default = |bug: &Bug| selected.is_empty() && *bug != Bug::StaleCache;
    for bug in Bug::iter().filter(|bug| is_default(bug) || selected.contains(bug)) {
        let found = Mutex::new(BTreeMap::new());
        for_each_seed(0..SEEDS_PER_BUG, &|seed| {
            // The seed must pass without the bug.
            if let Some(violation) = run_seed(seed, Some(bug))?.violations.into_iter().next()
                && run_seed(seed, None)?.violations.is_empty()
            {
                found.lock().insert(seed, violation);
            }
            Ok(found.lock().is_empty())
        })?;
        if let Some((seed, violation)) = found.into_inner().pop_first() {
            println!("{bug}: found by seed {seed}: {violation}");
        } else {
            println!("{bug}: NOT FOUND in {SEEDS_PER_BUG} seeds");
            has_found_all = false;
        }
    }
    Ok(has_found_all)
}

/// Calls `run` on all cores, until it returns `false`.
fn for_each_seed(seeds: Range<u64>, run: &(dyn Fn(u64) -> Result<bool> + Sync)) -> Result<()> {
    let seeds = Mutex::new(seeds);
    let next = || seeds.lock().next();
    let work = || {
        while next().map_or(Ok(false), run)? {}
        Ok(())
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..thread::available_parallelism()?.get())
            .map(|_| scope.spawn(work))
            .collect();
        workers
            .into_iter()
            .try_for_each(|worker| worker.join().expect("a worker does not panic"))
    })
}

fn run_seed(seed: u64, bug: Option<Bug>) -> Result<Report> {
    let mut command = Command::new(env::current_exe()?);
    command
        .args(["seed", &seed.to_string(), "--json"])
        .args(bug.map(|bug| format!("--bug={bug}")));
    let output = command.output()?;
    Ok(
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| Report {
            seed,
            violations: vec![format!(
                "{}: {}",
                output.status,
                String::from_utf8_lossy(&output.stderr)
            )],
            ..Report::default()
        }),
    )
}
