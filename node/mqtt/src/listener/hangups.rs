//! Detects closed sockets without reading them.
//!
//! Tokio wakes a reader for data and for a close alike. Under backpressure, a wake-up for each
//! packet takes the CPU time that the accepted requests need. A second epoll instance reports only
//! the close.

use std::{
    collections::BTreeSet,
    io,
    os::fd::{BorrowedFd, OwnedFd},
    sync::OnceLock,
};

use parking_lot::Mutex;
use rustix::{
    buffer::spare_capacity,
    event::{
        Timespec,
        epoll::{self, CreateFlags, EventData, EventFlags},
    },
    io::retry_on_intr,
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    task::yield_now,
};

use super::SlotIndex;

const EVENTS_PER_BATCH: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct HangupWatcher {
    epoll: OnceLock<AsyncFd<OwnedFd>>,
    /// A late event can mark the next connection of a slot, which then only reads more often.
    closed_slots: Mutex<BTreeSet<SlotIndex>>,
}

impl HangupWatcher {
    /// Watches a socket until it is dropped. Returns `false` if that is not possible.
    pub(crate) fn watch(&self, socket: BorrowedFd<'_>, slot: SlotIndex) -> bool {
        let data = EventData::new_u64(slot.into());
        let flags = EventFlags::RDHUP | EventFlags::ONESHOT;
        self.epoll
            .get()
            .is_some_and(|epoll| epoll::add(epoll, socket, data, flags).is_ok())
    }

    pub(crate) fn is_closed(&self, slot: SlotIndex) -> bool {
        self.closed_slots.lock().contains(&slot)
    }

    pub(super) fn forget(&self, slot: SlotIndex) {
        self.closed_slots.lock().remove(&slot);
    }

    /// Calls `wake` for each socket that its client closes. Returns only with an error.
    pub(super) async fn run(&self, wake: impl Fn(SlotIndex)) -> io::Result<()> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        #[expect(
            deprecated,
            reason = "sound for an `OwnedFd`, and the replacement is unsafe"
        )]
        let epoll = AsyncFd::with_interest(epoll, Interest::READABLE)?;
        let epoll = self.epoll.get_or_init(|| epoll);

        loop {
            let mut readiness = epoll.readable().await?;
            let slots = take_events(epoll.get_ref())?;
            if slots.is_empty() {
                readiness.clear_ready();
            }

            self.closed_slots.lock().extend(&slots);
            slots.into_iter().for_each(&wake);
            yield_now().await;
        }
    }
}

fn take_events(epoll: &OwnedFd) -> io::Result<Vec<SlotIndex>> {
    let mut events: Vec<epoll::Event> = Vec::with_capacity(EVENTS_PER_BATCH);
    let no_wait = Timespec::default();
    retry_on_intr(|| epoll::wait(epoll, spare_capacity(&mut events), Some(&no_wait)))?;
    Ok(events
        .into_iter()
        .filter_map(|event| SlotIndex::try_from(event.data.u64()).ok())
        .collect())
}
