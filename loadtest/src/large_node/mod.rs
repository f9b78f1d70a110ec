//! `umbel-loadtest large-node`: a realistic fleet on one production node, or three, through in-memory
//! streams.
//!
//! The nodes are processes of `umbel-loadtest-node`. The devices are those of `run`, in a separate
//! process, so they outlive a node and do not count toward its memory.

mod args;
mod findings;
mod meter;
mod policy;
mod scenario;

use std::{pin::pin, process::ExitCode};

use anyhow::{Result, anyhow};
use umbel_testbed::tunnel::LISTENER;

pub(crate) use self::args::LargeNodeArgs;
use self::scenario::{Results, Scenario};
use crate::{
    assignment::Server,
    cluster::{
        WorkDir,
        nodes::{Nodes, Plan},
    },
    compare::certificates::Certificates,
    interrupt::until_interrupted,
    programs,
    run::{CauseMonitor, LoadTest, control_channel},
};

const SCOPE: &str = "The devices use in-memory streams, so these results exclude kernel sockets.";
const PREFIX: &str = "device-";

pub(crate) async fn run(mut args: LargeNodeArgs) -> Result<ExitCode> {
    let shape = args.shape()?;
    let program =
        programs::sibling_program("umbel-loadtest-node", args.umbel_loadtest_node.as_deref())?;
    let html_path = args.outputs.default_html("large-node.html");
    eprintln!("{SCOPE}\nHTML report: {}", html_path.display());
    let mut stats_writer = args.outputs.lines()?;

    let folder = WorkDir::at(args.folder.as_deref())?;
    let plan = Plan {
        umbel: &program,
        folder: &folder.subdir("nodes")?,
        nodes: args.nodes,
        gateways: 0,
        shards: args.shards,
        huge_pages: true,
    };
    let certificates = args
        .tls
        .then(|| Certificates::generate(&program))
        .transpose()?;
    let settings = args.node_settings(certificates.as_ref());
    let mut nodes = until_interrupted(Nodes::start_on_fixed_ports(&plan, &settings)).await?;
    until_interrupted(policy::apply(&nodes, None)).await?;
    eprintln!("node PIDs: {:?}, APIs: {:?}", nodes.pids(), nodes.apis()?);

    let listener_addresses = |name| {
        (0..args.nodes)
            .map(|n| nodes.listener(n, name))
            .collect::<Result<_>>()
    };

    let (controller, commands) = control_channel();
    let test = LoadTest {
        shape,
        server: Server {
            addresses: listener_addresses("mqtt")?,
            in_memory: listener_addresses(LISTENER)?,
            tls: certificates.as_ref().map(Certificates::device_tls),
            ..Server::default()
        },
        prefix: PREFIX.to_owned(),
        pids: nodes.pids(),
        connect_timeout: Some(args.time_limit()),
        control: Some(commands),
    };

    let monitor = CauseMonitor::new(&nodes.apis()?);
    let scenario = Scenario {
        args: &args,
        plan: &plan,
        nodes: &mut nodes,
        monitor: &monitor,
        controller,
    };

    let mut results = Results::default();
    let mut load = pin!(monitor.run(test, &mut stats_writer));
    let (load_result, outcome) = tokio::select! {
        outcome = scenario.run(&mut results) => (load.await, outcome),
        measured = &mut load => (measured, Err(anyhow!("it was ended early"))),
    };

    let (mut report, timeline) = load_result?;
    results.add_to(&mut report, outcome);
    let title = format!("{} in-memory devices", args.devices);
    args.outputs.write_report(&report, &timeline, &title)
}
