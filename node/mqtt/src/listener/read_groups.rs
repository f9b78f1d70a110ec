//! Lets one worker thread serve the sockets that become readable together.
//!
//! Tokio wakes another worker as soon as two tasks are ready, and that costs more than a packet.
//! So only the first connection of a group is scheduled. Each schedules the next one after its
//! turn, and Tokio runs that one on the same thread.
//!
//! A connection that holds [`Followers`] is always scheduled or running, so no wake-up is lost.

use std::{
    mem,
    sync::{Arc, Weak},
    task::{Wake, Waker},
};

use parking_lot::Mutex;

/// Tokio runs at most three such successors before it wakes another worker anyway.
const FOLLOWERS_MAX: usize = 3;

/// Groups the connections of one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadGroups {
    newest_leader: Arc<Mutex<Weak<Reader>>>,
}

impl ReadGroups {
    pub(crate) fn register(&self, task: Waker) -> ReadHandle {
        ReadHandle(Arc::new(Reader {
            task,
            groups: self.clone(),
            state: Mutex::new(State::Idle),
        }))
    }
}

/// A connection's part in the groups. Drop it when the connection starts no more turns.
pub(crate) struct ReadHandle(Arc<Reader>);

impl ReadHandle {
    /// Returns the waker for reads from the socket.
    pub(crate) fn waker(&self) -> Waker {
        Waker::from(Arc::clone(&self.0))
    }

    /// Keep the result until the turn ends.
    pub(crate) fn start_turn(&self) -> Followers {
        self.0.set_state(State::Idle)
    }
}

impl Drop for ReadHandle {
    fn drop(&mut self) {
        self.0.set_state(State::Closed);
    }
}

struct Reader {
    task: Waker,
    groups: ReadGroups,
    state: Mutex<State>,
}

enum State {
    Idle,
    /// The task is scheduled, and these connections wait for the end of its turn.
    Leading(Vec<Arc<Reader>>),
    Closed,
}

impl Reader {
    fn set_state(&self, state: State) -> Followers {
        let previous_state = mem::replace(&mut *self.state.lock(), state);
        match previous_state {
            State::Leading(followers) => Followers(followers),
            State::Idle | State::Closed => Followers(Vec::new()),
        }
    }

    /// Returns `false` if the group is full or its turn has started.
    fn add_follower(&self, follower: &Arc<Self>) -> bool {
        match &mut *self.state.lock() {
            State::Leading(followers) if followers.len() < FOLLOWERS_MAX => {
                followers.push(Arc::clone(follower));
                true
            },
            State::Leading(_) | State::Idle | State::Closed => false,
        }
    }

    /// Schedules the task, and takes over the followers unless the connection is closed.
    fn lead(&self, followers: &mut Vec<Arc<Self>>) {
        let mut state = self.state.lock();
        match &mut *state {
            State::Idle => *state = State::Leading(mem::take(followers)),
            State::Leading(own_followers) => own_followers.append(followers),
            State::Closed => {},
        }
        drop(state);

        self.task.wake_by_ref();
    }
}

impl Wake for Reader {
    fn wake(self: Arc<Self>) {
        let leader = self.groups.newest_leader.lock().upgrade();
        if !leader.is_some_and(|leader| leader.add_follower(&self)) {
            *self.groups.newest_leader.lock() = Arc::downgrade(&self);
            self.lead(&mut Vec::new());
        }
    }
}

/// The connections that wait for the end of a turn. Dropping them schedules the next one.
pub(crate) struct Followers(Vec<Arc<Reader>>);

impl Drop for Followers {
    fn drop(&mut self) {
        while !self.0.is_empty() {
            self.0.remove(0).lead(&mut self.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use proptest::prelude::*;

    use super::*;

    #[derive(Default)]
    struct Task(AtomicBool);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    struct Connection {
        task: Arc<Task>,
        handle: Option<ReadHandle>,
        socket_waker: Waker,
        is_readable: bool,
    }

    impl Connection {
        fn new(groups: &ReadGroups) -> Self {
            let task = Arc::<Task>::default();
            let handle = groups.register(Waker::from(Arc::clone(&task)));
            Self {
                task,
                socket_waker: handle.waker(),
                handle: Some(handle),
                is_readable: false,
            }
        }

        fn receive(&mut self) {
            self.is_readable = true;
            self.socket_waker.wake_by_ref();
        }

        fn is_scheduled(&self) -> bool {
            self.task.0.load(Ordering::Relaxed)
        }

        fn run(&mut self) {
            self.task.0.store(false, Ordering::Relaxed);
            let _followers = self.handle.as_ref().map(ReadHandle::start_turn);
            self.is_readable = false;
        }
    }

    fn connections<const COUNT: usize>() -> [Connection; COUNT] {
        let groups = ReadGroups::default();
        std::array::from_fn(|_| Connection::new(&groups))
    }

    fn scheduled(connections: &[Connection]) -> Vec<usize> {
        let indexes = 0..connections.len();
        indexes
            .filter(|index| connections[*index].is_scheduled())
            .collect()
    }

    #[test]
    fn connections_that_are_readable_together_run_in_turn() {
        let mut connections = connections::<3>();
        connections.iter_mut().for_each(Connection::receive);

        for index in 0..3 {
            assert_eq!(scheduled(&connections), [index]);
            connections[index].run();
        }
        assert!(!connections.iter().any(Connection::is_scheduled));
    }

    #[test]
    fn many_readable_connections_form_several_groups() {
        let mut connections = connections::<9>();
        connections.iter_mut().for_each(Connection::receive);
        assert_eq!(scheduled(&connections), [0, 4, 8]);
    }

    #[test]
    fn no_connection_waits_for_a_turn_that_has_started() {
        let [mut first, mut second] = connections();
        first.receive();
        let _followers = first.handle.as_ref().map(ReadHandle::start_turn);

        second.receive();
        assert!(second.is_scheduled());
    }

    proptest! {
        #[test]
        fn no_wake_up_is_lost(steps in prop::collection::vec((0..6_usize, 0..8_u8), 0..60)) {
            let mut connections = connections::<6>();
            for (index, action) in steps {
                match action {
                    0 => connections[index].handle = None,
                    1 | 2 => connections[index].run(),
                    _ => connections[index].receive(),
                }
            }

            while let Some(index) = scheduled(&connections).pop() {
                connections[index].run();
            }
            prop_assert!(connections.iter().all(|connection| !connection.is_readable));
        }
    }
}
