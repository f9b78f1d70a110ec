//! The stepper. In each step, it injects the faults that are due, delivers messages, runs every
//! machine and the clients for a few milliseconds, and checks the invariants.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use umbel_core::ids::{NodeId, ShardId};

use crate::{
    clients::Clients,
    disk::Disk,
    faults::{self, Schedule},
    invariants::Invariants,
    machine::{self, Machine, paused_runtime},
    network::Network,
    node,
    settings::Settings,
    trace,
};

pub(crate) struct World {
    pub(crate) settings: Settings,
    pub(crate) network: Arc<Mutex<Network>>,
    pub(crate) running: BTreeMap<NodeId, Machine>,
    pub(crate) stopped: BTreeMap<NodeId, Arc<Disk>>,
    pub(crate) clients: Arc<Clients>,
    /// Runs the clients and the operator. Its clock is the true time.
    pub(crate) outside: Runtime,
    pub(crate) schedule: Schedule,
    pub(crate) invariants: Invariants,
}

impl World {
    pub(crate) fn new(settings: Settings) -> Result<Self> {
        let outside = paused_runtime()?;
        Ok(Self {
            settings,
            network: Arc::default(),
            running: BTreeMap::new(),
            stopped: BTreeMap::new(),
            clients: outside.block_on(async { Arc::default() }),
            outside,
            schedule: Schedule::default(),
            invariants: Invariants::default(),
        })
    }

    /// Starts a stopped node. Does nothing for any other.
    pub(crate) fn start(&mut self, id: NodeId) {
        let Some(disk) = self.stopped.remove(&id) else {
            return;
        };
        trace::event(format_args!("node {id} starts"));
        let machine = Machine::boot(id, disk).expect("a runtime without I/O starts");
        let peers = self
            .running
            .keys()
            .chain(self.stopped.keys())
            .copied()
            .collect();
        let node = node::run(
            Arc::clone(&machine.process),
            Arc::clone(&self.network),
            self.settings,
            peers,
            Arc::clone(&self.clients),
        );
        machine
            .process
            .handle
            .spawn(async { machine::fail(format!("ended: {:?}", Box::pin(node).await)) });
        self.clients
            .processes
            .lock()
            .insert(id, Arc::clone(&machine.process));
        self.running.insert(id, machine);
    }

    pub(crate) fn kill(&mut self, id: NodeId) {
        if let Some(machine) = self.running.remove(&id) {
            self.stopped.insert(id, machine.kill());
            self.network.lock().unplug(id);
            self.clients.processes.lock().remove(&id);
        }
    }

    fn step(&mut self) {
        faults::run_due(self);
        let step = self.settings.step;
        let is_paused = |id| {
            self.running
                .get(&id)
                .is_some_and(|machine| machine.is_paused)
        };
        self.network.lock().step(step, is_paused);
        // Machines see each other only through the network, so their order does not matter.
        for machine in self.running.values_mut() {
            machine.step(step);
        }
        self.outside
            .block_on(async { tokio::time::sleep(step).await });
        trace::advance(step);
        let crashed = self
            .running
            .iter()
            .filter(|(_, machine)| machine.process.has_crashed());
        for id in crashed.map(|(id, _)| *id).collect::<Vec<_>>() {
            faults::kill_for(self, id, trace::random_millis(10..3_000));
        }
        let awake = self.running.values().filter(|machine| !machine.is_paused);
        let owners = self.invariants.owners.clone();
        self.invariants
            .check(awake.map(|machine| &machine.process), self.settings);
        let has_moved = |(shard, owner): (&ShardId, &_)| {
            *shard != ShardId::META && owners.get(shard) != Some(owner)
        };
        if self.invariants.owners.iter().any(has_moved) {
            self.clients
                .history
                .edit(|events| events.owner_changes.push(trace::now()));
        }
        if machine::take_shard_load() {
            self.clients
                .history
                .edit(|events| events.shard_loads.push(trace::now()));
        }
    }

    /// Steps until `is_done`. Fails after `limit`, or after a violation.
    pub(crate) fn run_until(
        &mut self,
        goal: &str,
        limit: Duration,
        mut is_done: impl FnMut(&Self) -> bool,
    ) -> Result<()> {
        let deadline = trace::now() + limit;
        while !is_done(self) {
            ensure!(
                trace::now() < deadline,
                "G12: waited {limit:?} until {goal}"
            );
            self.step();
            ensure!(!trace::has_failed(), "the run ends early");
        }
        Ok(())
    }

    /// Steps until a task of the operator or a client has finished.
    pub(crate) fn run<T: Send + 'static>(
        &mut self,
        goal: &str,
        limit: Duration,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Result<T> {
        let task = self.outside.spawn(task);
        self.run_until(goal, limit, |_| task.is_finished())?;
        Ok(self.outside.block_on(task)?)
    }
}
