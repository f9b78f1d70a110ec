//! A running process with its own paused runtime and its own clocks, and the hooks through which the
//! production code reaches it.

use std::{
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use tokio::{
    runtime::{Builder, Handle, Runtime},
    time::{self, Instant},
};
use umbel_actors::ports::Clock;
use umbel_cluster::SharedTime;
use umbel_core::{
    ids::NodeId,
    time::{Tick, Timestamp},
};
use umbel_storage::simulation::{self, Bug, Hooks};

use crate::{disk::Disk, node::Node, trace};

/// The wall time at which every run starts.
pub(crate) const EPOCH: Timestamp = Timestamp::from_millis(1_800_000_000_000);

/// The process whose code is running. `None` while the clients run.
static CURRENT: Mutex<Option<Arc<Process>>> = Mutex::new(None);
static HAS_LOADED_PAGE: AtomicBool = AtomicBool::new(false);
/// The first process that reaches one of these crash points crashes.
pub(crate) static ARMED_POINTS: Mutex<Vec<&str>> = Mutex::new(Vec::new());

/// One boot of a node.
pub(crate) struct Process {
    pub(crate) id: NodeId,
    pub(crate) disk: Arc<Disk>,
    pub(crate) handle: Handle,
    /// Set when start-up is complete.
    pub(crate) node: OnceLock<Node>,
    pub(crate) shared_time: Arc<SharedTime>,
    /// The wall time at `started`. A clock jump changes it.
    pub(crate) wall_base: Mutex<Timestamp>,
    /// See [`crate::ledger`].
    pub(crate) hides_outcomes: AtomicBool,
    started: Instant,
    /// The disk as the next boot finds it. The process runs until the end of the step in which it
    /// crashes, but nothing that it does has an effect any more.
    remains: OnceLock<Arc<Disk>>,
}

impl Process {
    /// Returns the disk for the next boot. Idempotent.
    pub(crate) fn crash(&self) -> Arc<Disk> {
        Arc::clone(self.remains.get_or_init(|| self.disk.after_crash()))
    }

    pub(crate) fn has_crashed(&self) -> bool {
        self.remains.get().is_some()
    }

    /// Runs synchronous code of this process, with its clocks.
    pub(crate) fn enter<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        let (_runtime, outer) = (
            self.handle.enter(),
            CURRENT.lock().replace(Arc::clone(self)),
        );
        let result = work();
        *CURRENT.lock() = outer;
        result
    }
}

impl Clock for Process {
    fn wall(&self) -> Timestamp {
        *self.wall_base.lock() + self.started.elapsed()
    }

    fn shared(&self) -> Timestamp {
        self.shared_time.now().unwrap_or_else(|| self.wall())
    }

    fn tick(&self) -> Tick {
        Tick::from_millis(0) + self.started.elapsed()
    }
}

/// A process and the runtime that executes it.
pub(crate) struct Machine {
    pub(crate) process: Arc<Process>,
    pub(crate) is_paused: bool,
    /// The speed of all clocks, in percent.
    pub(crate) clock_rate: u32,
    /// Local time that has passed, and that the runtime has not seen.
    lag: Duration,
    runtime: Runtime,
}

impl Machine {
    pub(crate) fn boot(id: NodeId, disk: Arc<Disk>) -> io::Result<Self> {
        let runtime = paused_runtime()?;
        let process = Process {
            id,
            disk,
            handle: runtime.handle().clone(),
            node: OnceLock::new(),
            shared_time: Arc::default(),
            wall_base: Mutex::new(EPOCH + trace::now()),
            hides_outcomes: AtomicBool::new(false),
            started: runtime.block_on(async { Instant::now() }),
            remains: OnceLock::new(),
        };
        Ok(Self {
            process: Arc::new(process),
            is_paused: false,
            clock_rate: 100,
            lag: Duration::ZERO,
            runtime,
        })
    }

    pub(crate) fn step(&mut self, step: Duration) {
        self.lag += step * self.clock_rate / 100;
        if self.is_paused {
            return;
        }
        // Timers have a resolution of one millisecond.
        let due = Duration::new(self.lag.as_secs(), self.lag.subsec_millis() * 1_000_000);
        self.lag -= due;
        self.process.enter(|| {
            self.runtime.block_on(async {
                // After a pause, the clock jumps, and all timers are late.
                if due > step * 2 {
                    time::advance(due).await;
                } else {
                    time::sleep(due).await;
                }
            });
        });
    }

    /// Returns the disk for the next boot.
    pub(crate) fn kill(self) -> Arc<Disk> {
        // Destructors write and send, so the crash comes first.
        let disk = self.process.crash();
        self.process.enter(|| drop(self.runtime));
        disk
    }
}

pub(crate) fn paused_runtime() -> io::Result<Runtime> {
    Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
}

pub(crate) fn current() -> Option<Arc<Process>> {
    CURRENT.lock().clone()
}

pub(crate) fn current_name() -> String {
    let current = CURRENT.lock();
    current.as_ref().map_or_else(
        || "      ".to_owned(),
        |process| format!("node {}", process.id),
    )
}

/// Fails the run, unless the running process has already crashed.
pub(crate) fn fail(reason: impl std::fmt::Display) {
    let has_crashed = CURRENT
        .lock()
        .as_ref()
        .is_some_and(|process| process.has_crashed());
    if !has_crashed {
        trace::violation(format_args!("{} {reason}", current_name()));
    }
}

pub(crate) fn install_hooks(bug: Option<Bug>) -> Result<()> {
    simulation::install(Hooks {
        uptime: || {
            let elapsed = CURRENT
                .lock()
                .as_ref()
                .map(|process| process.started.elapsed());
            Duration::from_hours(1) + elapsed.unwrap_or_default()
        },
        blocking_delay: || trace::random_millis(0..if rand::random_bool(0.05) { 200 } else { 3 }),
        crash_point,
        bug,
    });
    ensure!(
        simulation::hooks().is_some(),
        "a release build cannot simulate: use `cargo sim`"
    );
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        fail(panic);
    }));
    Ok(())
}

/// Returns whether an owner has loaded a part of its shard since the last call.
pub(crate) fn take_shard_load() -> bool {
    HAS_LOADED_PAGE.swap(false, Ordering::Relaxed)
}

fn crash_point(name: &str) {
    if name == "recovery.page" {
        HAS_LOADED_PAGE.store(true, Ordering::Relaxed);
    }

    let mut armed = ARMED_POINTS.lock();
    if !armed.contains(&name) {
        return;
    }
    if let Some(process) = current().filter(|process| !process.has_crashed()) {
        armed.retain(|point| *point != name);
        trace::event(format_args!("FAULT node {} crashes at {name}", process.id));
        trace::count(format_args!("crash point: {name}"), 1);
        process.crash();
    }
}
