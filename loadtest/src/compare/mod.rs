//! `umbel-loadtest compare`: runs the same workload against Umbel and other brokers.
//!
//! Each round runs every broker once, in rotating order, because on a shared machine only ratios
//! measured within minutes of each other are meaningful.

mod basics;
mod brokers;
pub(crate) mod certificates;
pub(crate) mod ingest;
mod rules;
mod running;
mod shapes;
mod table;

use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context as _, Result, ensure};
use clap::Args;

use self::{
    basics::Basics,
    brokers::{Peer, Programs},
    certificates::Certificates,
    table::{Comparison, Measures},
};
use crate::{run::Changes, shape::Shape};

/// `umbel-loadtest compare`
#[derive(Args)]
pub(crate) struct CompareArgs {
    /// Load shapes to run: built-in names or files. Default: idle connections, and QoS 1 publishes as fast as the broker
    /// acknowledges them.
    shapes: Vec<String>,
    /// Number of rounds per broker.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Compare only these brokers.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Peer>,
    /// Write the results of all rounds to this file as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    #[command(flatten)]
    programs: Programs,
    #[command(flatten)]
    basics: Basics,
    #[command(flatten)]
    changes: Changes,
}

enum Workload<'a> {
    Basics(&'a Basics),
    Shape(String, Box<Shape>),
}

/// Measures and prints the tables.
pub(crate) async fn run(args: CompareArgs) -> Result<ExitCode> {
    let brokers = args.brokers()?;
    ensure!(args.rounds > 0, "--rounds 0: nothing would be measured");
    let workloads = args.workloads()?;
    let certificates = if workloads.iter().any(Workload::needs_tls) {
        Some(Certificates::generate(&args.programs.umbel()?)?)
    } else {
        None
    };

    let mut comparisons = Vec::new();
    for workload in workloads {
        let tls = certificates.as_ref().filter(|_| workload.needs_tls());
        let brokers = workload.supported_brokers(&brokers);
        if brokers.is_empty() {
            continue;
        }

        let peers: Vec<Peer> = brokers.iter().map(|(peer, _)| *peer).collect();
        let mut comparison = Comparison::new(workload.name());
        for round in 0..args.rounds {
            let mut order = brokers.clone();
            order.rotate_left(round % brokers.len());
            for (peer, program) in &order {
                let workload_name = workload.name();
                let name = peer.name();
                eprintln!(
                    "{workload_name}, round {} of {}: {name}",
                    round + 1,
                    args.rounds
                );
                match workload.run_on(*peer, program, tls).await {
                    Ok(measures) => comparison.add(*peer, measures),
                    // Continue with the other brokers.
                    Err(error) => eprintln!("{name} could not do it: {error:#}"),
                }
            }
        }

        println!("{}", comparison.text(&peers));
        comparisons.push(comparison);
    }

    if let Some(path) = &args.json {
        fs::write(path, serde_json::to_vec_pretty(&comparisons)?)
            .with_context(|| path.display().to_string())?;
    }
    Ok(ExitCode::SUCCESS)
}

impl CompareArgs {
    /// Returns the installed brokers, and reports the missing ones.
    fn brokers(&self) -> Result<Vec<(Peer, PathBuf)>> {
        let mut brokers = Vec::new();
        for peer in Peer::ALL {
            if !self.only.is_empty() && !self.only.contains(&peer) {
                continue;
            }
            match self.programs.find(peer)? {
                Some(program) => brokers.push((peer, program)),
                None => eprintln!("{} is not installed and is left out", peer.name()),
            }
        }
        ensure!(!brokers.is_empty(), "none of the brokers is installed");
        Ok(brokers)
    }

    fn workloads(&self) -> Result<Vec<Workload<'_>>> {
        if self.shapes.is_empty() {
            self.basics.check()?;
            return Ok(vec![Workload::Basics(&self.basics)]);
        }
        let shapes = self.shapes.iter().map(|name| {
            let mut shape = Shape::find(name)?;
            self.changes.apply(&mut shape)?;
            let shape = shapes::make_portable(shape).with_context(|| name.clone())?;
            Ok(Workload::Shape(name.clone(), Box::new(shape)))
        });
        shapes.collect()
    }
}

impl Workload<'_> {
    fn name(&self) -> &str {
        match self {
            Self::Basics(basics) if basics.tls => "basics, mutual TLS",
            Self::Basics(_) => "basics",
            Self::Shape(name, _) => name,
        }
    }

    fn needs_tls(&self) -> bool {
        match self {
            Self::Basics(basics) => basics.tls,
            Self::Shape(_, shape) => shape.tls.required,
        }
    }

    /// Returns the brokers that support this workload, and reports the others.
    fn supported_brokers(&self, brokers: &[(Peer, PathBuf)]) -> Vec<(Peer, PathBuf)> {
        let mut supported = Vec::new();
        for (peer, program) in brokers {
            if self.needs_tls() && !peer.has_tls() {
                eprintln!(
                    "{}: {} has no TLS here and is left out",
                    self.name(),
                    peer.name()
                );
            } else {
                supported.push((*peer, program.clone()));
            }
        }
        supported
    }

    async fn run_on(
        &self,
        peer: Peer,
        program: &Path,
        tls: Option<&Certificates>,
    ) -> Result<Measures> {
        match self {
            Self::Basics(basics) => basics.measure(peer, program, tls).await,
            Self::Shape(_, shape) => shapes::run_shape(shape, peer, program, tls).await,
        }
    }
}
