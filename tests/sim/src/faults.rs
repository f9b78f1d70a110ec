//! The faults of a run. Each seed enables a random subset of the kinds, so that rare combinations get
//! many attempts in some runs. Faults overlap, and each ends after a random time.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use rand::{random, random_bool, random_range, rng, seq::IteratorRandom as _};
use strum::IntoEnumIterator as _;
use umbel_chaos::{crash_points::POINTS, history::Disruption};
use umbel_core::{ids::NodeId, time::Timestamp};
use umbel_engine::drain;

use crate::{
    machine::{ARMED_POINTS, Machine},
    network::Route,
    trace,
    world::World,
};

#[derive(Clone, Copy, strum::Display, strum::EnumIter)]
#[strum(serialize_all = "kebab-case")]
enum Fault {
    Kill,
    PowerCut,
    Pause,
    Isolate,
    Split,
    CutLink,
    OneWay,
    Delay,
    ClockDrift,
    ClockJump,
    FullDisk,
    SlowDisk,
    UnknownOutcomes,
    Transfer,
}

/// Outlasts the time for which a gateway retries the message of an MQTT 3.1.1 client.
const OUTAGE: Duration = Duration::from_secs(26);

type Action = Box<dyn FnOnce(&mut World)>;

#[derive(Default)]
pub(crate) struct Schedule {
    actions: BTreeMap<Duration, Vec<Action>>,
    /// The time by which all faults end.
    end: Duration,
}

impl Schedule {
    pub(crate) fn is_empty(&self) -> bool {
        self.actions.is_empty()
    }

    fn after(&mut self, delay: Duration, action: impl FnOnce(&mut World) + 'static) {
        self.actions
            .entry(trace::now() + delay)
            .or_default()
            .push(Box::new(action));
    }
}

pub(crate) fn run_due(world: &mut World) {
    while let Some(due) = world
        .schedule
        .actions
        .first_entry()
        .filter(|next| *next.key() <= trace::now())
    {
        for action in due.remove() {
            action(world);
        }
    }
}

/// Schedules faults for the next `length`.
pub(crate) fn plan(schedule: &mut Schedule, length: Duration) {
    schedule.end = trace::now() + length;
    let kinds = Fault::iter().inspect(|kind| trace::count(format_args!("fault: {kind}"), 0));
    let kinds = kinds.sample(&mut rng(), random_range(1..=6));
    for _ in 0..random_range(1..=12) {
        if let Some(&kind) = kinds.iter().choose(&mut rng()) {
            schedule.after(length.mul_f64(random()), move |world| inject(world, kind));
        }
    }
    let has_outage = random_bool(0.06);
    trace::count("fault: long outage", has_outage.into());
    if has_outage {
        schedule.after(length.saturating_sub(OUTAGE), fill_all_disks);
    }
    // The other points are in the stores on disk, which the simulation replaces.
    let points = POINTS.iter().filter(|point| {
        !["log.", "state.", "snapshot."]
            .iter()
            .any(|store| point.starts_with(store))
    });
    let points = points.inspect(|point| trace::count(format_args!("crash point: {point}"), 0));
    let count = if random() { random_range(1..=8) } else { 0 };
    for point in points.sample(&mut rng(), count) {
        schedule.after(length.mul_f64(random::<f64>().powi(3)), |_| {
            ARMED_POINTS.lock().push(point);
        });
    }
    schedule.after(length, |_| ARMED_POINTS.lock().clear());
}

fn fill_all_disks(world: &mut World) {
    trace::event(format_args!("FAULT all disks are full for {OUTAGE:?}"));
    record(world, [], OUTAGE);
    for machine in world.running.values() {
        let disk = Arc::clone(&machine.process.disk);
        disk.visible.set_maintenance_only(true);
        world
            .schedule
            .after(OUTAGE, move |_| disk.visible.set_maintenance_only(false));
    }
}

fn inject(world: &mut World, fault: Fault) {
    let owner = world
        .invariants
        .owners
        .values()
        .choose(&mut rng())
        .map(|(_, node)| *node);
    let owner = owner.filter(|owner| random() && world.running.contains_key(owner));
    let Some(id) = owner.or_else(|| world.running.keys().copied().choose(&mut rng())) else {
        return;
    };
    let length = trace::random_millis(match random_range(0..6) {
        0..3 => 50..2_000,
        3..5 => 2_000..6_000,
        _ => 6_000..16_000,
    });
    let length = length.min(world.schedule.end.saturating_sub(trace::now()));
    let all: Vec<_> = world
        .running
        .keys()
        .chain(world.stopped.keys())
        .copied()
        .collect();
    trace::event(format_args!("FAULT {fault} at node {id} for {length:?}"));
    trace::count(format_args!("fault: {fault}"), 1);
    if matches!(fault, Fault::ClockJump) {
        world
            .clients
            .has_clock_jumped
            .store(true, Ordering::Relaxed);
    }
    match fault {
        Fault::Kill => kill_for(world, id, length),
        Fault::PowerCut => {
            for id in all {
                kill_for(world, id, length.mul_f64(random()));
            }
        },
        Fault::Isolate | Fault::Split | Fault::CutLink | Fault::OneWay => {
            cut(world, choose_routes(fault, id, &all), length);
        },
        Fault::Delay => {
            record(world, all, length);
            world
                .network
                .lock()
                .jitter
                .insert(id, random_range(30..700));
            world.schedule.after(length, move |world| {
                world.network.lock().jitter.remove(&id);
            });
        },
        _ => {
            record(world, matches!(fault, Fault::Pause).then_some(id), length);
            if let Some(machine) = world.running.get_mut(&id) {
                let (process, repair) = (Arc::clone(&machine.process), impair(machine, fault));
                world.schedule.after(length, move |world| {
                    let machine = world.running.get_mut(&id);
                    machine
                        .filter(|machine| Arc::ptr_eq(&machine.process, &process))
                        .map(repair);
                });
            }
        },
    }
}

/// Injects a fault into one machine, and returns the function that ends it.
fn impair(machine: &mut Machine, fault: Fault) -> fn(&mut Machine) {
    let process = &machine.process;
    match fault {
        Fault::Pause => {
            machine.is_paused = true;
            |machine| machine.is_paused = false
        },
        Fault::ClockDrift => {
            // The margin of a lease allows for a difference of 10%.
            machine.clock_rate = if random() { 96 } else { 104 };
            |machine| machine.clock_rate = 100
        },
        Fault::ClockJump => {
            let mut base = process.wall_base.lock();
            *base = Timestamp::from_millis(
                base.millis()
                    .saturating_add_signed(random_range(-3_600_000..3_600_000)),
            );
            |_| {}
        },
        Fault::FullDisk => {
            process.disk.visible.set_maintenance_only(true);
            process.disk.visible.set_full(random_bool(0.3));
            |machine| {
                machine.process.disk.visible.set_maintenance_only(false);
                machine.process.disk.visible.set_full(false);
            }
        },
        Fault::SlowDisk => {
            process.disk.set_sync_delay(trace::random_millis(50..2_000));
            |machine| machine.process.disk.set_sync_delay(Duration::ZERO)
        },
        Fault::UnknownOutcomes => {
            process.hides_outcomes.store(true, Ordering::Relaxed);
            |machine| {
                machine
                    .process
                    .hides_outcomes
                    .store(false, Ordering::Relaxed);
            }
        },
        _ => {
            if let Some(node) = process.node.get() {
                let (shards, nodes) = (Arc::clone(&node.shards), Arc::clone(&node.member.nodes));
                process.handle.spawn(async move {
                    drain::hand_over(&shards, &nodes, Duration::from_secs(5)).await;
                });
            }
            |_| {}
        },
    }
}

fn choose_routes(fault: Fault, id: NodeId, all_nodes: &[NodeId]) -> Vec<Route> {
    let others = || all_nodes.iter().copied().filter(|other| *other != id);
    let mut near_side = vec![id];
    if matches!(fault, Fault::Split) {
        near_side.extend(others().choose(&mut rng()));
    }
    let count = if matches!(fault, Fault::CutLink) {
        1
    } else {
        all_nodes.len()
    };
    let far_side = others()
        .filter(|node| !near_side.contains(node))
        .sample(&mut rng(), count);
    let outbound = near_side
        .iter()
        .flat_map(|from| far_side.iter().map(|to| (*from, *to)));
    let inbound = outbound.clone().map(|(from, to)| (to, from));
    match fault {
        Fault::OneWay if random() => outbound.collect(),
        Fault::OneWay => inbound.collect(),
        _ => outbound.chain(inbound).collect(),
    }
}

pub(crate) fn cut(world: &mut World, routes: Vec<Route>, length: Duration) {
    let names: Vec<_> = routes
        .iter()
        .map(|(from, to)| format!("{from}>{to}"))
        .collect();
    trace::event(format_args!("FAULT cuts {}", names.join(" ")));
    record(
        world,
        routes.iter().flat_map(|(from, to)| [*from, *to]),
        length,
    );
    world.network.lock().cuts.extend(&routes);
    world.schedule.after(length, move |world| {
        let cuts = &mut world.network.lock().cuts;
        for route in routes {
            cuts.extract_if(.., |cut| *cut == route).next();
        }
    });
}

pub(crate) fn kill_for(world: &mut World, id: NodeId, length: Duration) {
    record(world, [id], length);
    world.kill(id);
    world.schedule.after(length, move |world| world.start(id));
}

/// Records a fault for the oracle. Some owner may be unable to reach the nodes in `unreachable`.
pub(crate) fn record(
    world: &World,
    unreachable: impl IntoIterator<Item = NodeId>,
    length: Duration,
) {
    let disruption = Disruption {
        time: trace::now()..trace::now() + length,
        unreachable: unreachable.into_iter().map(|node| node.0).collect(),
    };
    world
        .clients
        .history
        .edit(|events| events.disruptions.push(disruption));
}
