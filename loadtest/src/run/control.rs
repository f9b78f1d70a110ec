//! A hand on a run that goes on, for those who do something to the server meanwhile: they name the phases of the
//! measurement, give devices their cue, and see each second.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::timeout,
};

use super::report::{Second, Stage};
use crate::assignment::Cue;

/// What a run is told.
#[derive(Clone, Copy, Debug)]
pub(super) enum Direction {
    /// The next phase begins, with figures of its own.
    Phase(&'static str),
    /// What waits for this cue happens now.
    Cue(Cue),
}

/// A direction, and whom to tell that it was followed.
pub(super) type Directions = (Direction, oneshot::Sender<()>);

/// Directs a run. The measurement ends when this is dropped.
pub(crate) struct Director {
    directions: mpsc::Sender<Directions>,
    seconds: watch::Receiver<Option<Second>>,
}

/// The run's end of it.
pub(crate) struct Directed {
    directions: mpsc::Receiver<Directions>,
    seconds: watch::Sender<Option<Second>>,
}

/// Both ends.
pub(crate) fn direct() -> (Director, Directed) {
    let (ordering, directions) = mpsc::channel(1);
    let (showing, seconds) = watch::channel(None);
    let director = Director {
        directions: ordering,
        seconds,
    };
    let directed = Directed {
        directions,
        seconds: showing,
    };
    (director, directed)
}

impl Director {
    /// Begins the next phase. What is done after this belongs to it.
    pub(crate) async fn phase(&self, name: &'static str) -> Result<()> {
        self.tell(Direction::Phase(name)).await
    }

    /// Lets something happen.
    pub(crate) async fn cue(&self, cue: Cue) -> Result<()> {
        self.tell(Direction::Cue(cue)).await
    }

    async fn tell(&self, what: Direction) -> Result<()> {
        let (done, is_done) = oneshot::channel();
        let told = self.directions.send((what, done)).await;
        told.ok().context("the run has ended")?;
        is_done.await.context("the run has ended")
    }

    /// Waits for a second of which something is true; false if none came within this time. An error if somebody ends the
    /// measurement before.
    pub(crate) async fn until(
        &mut self,
        within: Duration,
        is_there: impl Fn(&Second) -> bool,
    ) -> Result<bool> {
        let is_over = |second: &Second| second.stage == Stage::Finishing;
        let seen = |second: &Option<Second>| {
            let second = second.as_ref();
            second.is_some_and(|second| is_over(second) || is_there(second))
        };
        match timeout(within, self.seconds.wait_for(seen)).await {
            Ok(seen) => {
                let seen = seen.context("the run has ended")?;
                ensure!(!seen.as_ref().is_some_and(is_over), "it was ended early");
                Ok(true)
            },
            Err(_) => Ok(false),
        }
    }

    /// The last second.
    pub(crate) fn latest(&self) -> Result<Second> {
        let second = self.seconds.borrow().clone();
        second.context("the run has not begun")
    }
}

impl Directed {
    /// The next direction; `None` when nobody directs any more.
    pub(super) async fn next(&mut self) -> Option<Directions> {
        self.directions.recv().await
    }

    /// Shows a second.
    pub(super) fn show(&self, second: &Second) {
        self.seconds.send_replace(Some(second.clone()));
    }
}
