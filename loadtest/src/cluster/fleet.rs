//! Keeps simulated devices connected while a cluster benchmark runs.

use std::{ops::Range, time::Duration};

use anyhow::{Result, ensure};

use super::nodes::Nodes;
use crate::{
    assignment::Server,
    measure::Count,
    run::{LoadTest, Report, RunController, Stage, control_channel},
    shape::{Heartbeat, Shape, Span},
};

/// Returns a shape for devices that only ping. The benchmark decides when the run ends.
pub(super) fn idle_shape(devices: usize, connect_rate: f64, keep_alive: Span) -> Result<Shape> {
    Ok(Shape {
        devices: devices.try_into()?,
        connect_rate,
        duration: Span::seconds(24 * 3600),
        keep_alive,
        heartbeat: Heartbeat {
            every: Span::from_duration(keep_alive.duration().mul_f64(0.8)).max(Span::seconds(1)),
            ..Heartbeat::default()
        },
        ..Shape::default()
    })
}

/// Spreads the devices over the nodes in `servers`, and runs `benchmark` when all are connected.
pub(super) async fn run_with_fleet<T>(
    nodes: &mut Nodes,
    servers: Range<usize>,
    shape: Shape,
    benchmark: impl AsyncFnOnce(&mut Nodes, &mut RunController) -> Result<T>,
) -> Result<(T, Report)> {
    shape.check()?;
    let devices = u64::from(shape.devices);
    let addresses = servers.map(|n| Ok(nodes.target(n)?.address));
    let (mut controller, commands) = control_channel();
    let test = LoadTest {
        server: Server {
            addresses: addresses.collect::<Result<_>>()?,
            ..Server::default()
        },
        prefix: "device-".to_owned(),
        pids: Vec::new(),
        connect_timeout: Some(shape.ramp().duration() * 4 + Duration::from_mins(1)),
        control: Some(commands),
        shape,
    };

    // The run ends when this future drops the controller.
    let benchmark = async move {
        controller
            .wait_until(Duration::MAX, |second| second.stage == Stage::Measuring)
            .await?;
        let connected = controller.count(Count::Connected);
        ensure!(
            connected == devices,
            "only {connected} of {devices} devices connected"
        );
        benchmark(nodes, &mut controller).await
    };

    let mut stats_writer = None;
    let load = test.run(&mut stats_writer);
    let (load_result, result) = tokio::join!(load, Box::pin(benchmark));
    let (report, _) = load_result?;
    Ok((result?, report))
}
