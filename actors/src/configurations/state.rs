//! What a node remembers of configurations: which there are, whom to look at, and how far the devices of each shard are.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU8, AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::sync::Notify;
use umbel_core::{
    catalog::Resources,
    configurations::{Plan, Terms},
    ids::{ClientId, Term},
};

use crate::model::ConfigurationProgress;

/// Devices that are remembered to be looked at. When there are more, all are looked at.
const DUE_MAX: usize = 50_000;

/// All configurations, and the devices that something has changed for.
pub(crate) struct Configurations {
    plan: Mutex<Arc<Plan>>,
    following: Mutex<()>,
    due: Mutex<BTreeSet<ClientId>>,
    /// Counts how often more became due than is remembered.
    forgotten: AtomicU64,
    pub(super) prompt: Arc<Notify>,
}

/// What the devices of a shard were looked through for: a term, a plan, and what was forgotten until then.
pub(crate) type Round = (Term, u64, u64);

impl Configurations {
    pub(crate) fn new(terms: &Terms) -> Self {
        Self {
            plan: Mutex::new(Arc::new(Plan::new(terms.clone()))),
            following: Mutex::default(),
            due: Mutex::default(),
            forgotten: AtomicU64::new(0),
            prompt: Arc::default(),
        }
    }

    pub(crate) fn plan(&self) -> Arc<Plan> {
        Arc::clone(&self.plan.lock())
    }

    /// Goes by what `read` finds. One at a time, so that what is older never comes last.
    pub(crate) fn follow(&self, read: impl FnOnce() -> Resources) {
        let _one = self.following.lock();
        if let Some(next) = self.plan().next(&read()) {
            *self.plan.lock() = Arc::new(next);
            self.prompt.notify_one();
        }
    }

    /// What devices are looked through for in this term.
    pub(crate) fn round(&self, term: Term) -> Round {
        let forgotten = self.forgotten.load(Ordering::Acquire);
        (term, self.plan().number(), forgotten)
    }

    /// Something changed for a device, or its shadow did.
    pub(crate) fn changed(&self, device: &ClientId) {
        if !self.plan().is_empty() {
            self.again(device);
            self.prompt.notify_one();
        }
    }

    /// A device is to be looked at, at the next occasion.
    pub(crate) fn again(&self, device: &ClientId) {
        let mut due = self.due.lock();
        if due.len() < DUE_MAX {
            due.insert(device.clone());
        } else if !due.contains(device) {
            self.forgotten.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// The devices to look at.
    pub(crate) fn take_due(&self) -> BTreeSet<ClientId> {
        std::mem::take(&mut self.due.lock())
    }
}

/// How far a device is with its configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Standing {
    /// There is none for it, or nobody has looked.
    #[default]
    None,
    /// It says that it runs what it should.
    Follows,
    /// It was told, or is about to be, and has not said that it runs it.
    Waits,
    /// Its shadow is somebody else's.
    LeftAlone,
    /// It cannot have what is for it.
    Misfit,
}

impl Standing {
    const ALL: [Self; 5] = [
        Self::None,
        Self::Follows,
        Self::Waits,
        Self::LeftAlone,
        Self::Misfit,
    ];
}

/// The standing of one device, as small as can be.
#[derive(Debug, Default)]
pub(crate) struct Place(AtomicU8);

impl Place {
    pub(crate) fn standing(&self) -> Standing {
        let number = usize::from(self.0.load(Ordering::Acquire));
        Standing::ALL.get(number).copied().unwrap_or_default()
    }
}

/// How many devices of a shard are how far; kept while they change.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    devices: [AtomicI64; Standing::ALL.len()],
    looked_through: Mutex<Option<Round>>,
}

impl Tally {
    /// A device is this far now.
    pub(crate) fn note(&self, place: &Place, standing: Standing) {
        let all = || (0_u8..).zip(Standing::ALL);
        let number = all().find(|(_, one)| *one == standing);
        let number = number.map_or(0, |(number, _)| number);
        let before = place.0.swap(number, Ordering::AcqRel);
        if before != number {
            for (at, step) in [(before, -1), (number, 1)] {
                if let Some(devices) = self.devices.get(usize::from(at)) {
                    devices.fetch_add(step, Ordering::Relaxed);
                }
            }
        }
    }

    /// What its devices were looked through for last.
    pub(super) fn looked_through(&self) -> Option<Round> {
        *self.looked_through.lock()
    }

    /// Nothing is known of its devices any more.
    pub(crate) fn forget(&self) {
        *self.looked_through.lock() = None;
    }

    /// All its devices were looked through.
    pub(super) fn set_looked_through(&self, round: Round) {
        *self.looked_through.lock() = Some(round);
    }

    /// The numbers, with a look that is still to come for this round.
    pub(crate) fn progress(&self, round: Round) -> ConfigurationProgress {
        let of = |standing: Standing| {
            let mut all = Standing::ALL.iter().zip(&self.devices);
            let found = all.find(|(one, _)| **one == standing);
            let devices = found.map_or(0, |(_, devices)| devices.load(Ordering::Relaxed));
            u64::try_from(devices).unwrap_or_default()
        };
        ConfigurationProgress {
            following: of(Standing::Follows),
            waiting: of(Standing::Waits),
            left_alone: of(Standing::LeftAlone),
            misfits: of(Standing::Misfit),
            shards_to_look_through: u32::from(self.looked_through() != Some(round)),
            stuck: Vec::new(),
        }
    }
}
