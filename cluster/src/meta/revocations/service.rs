//! This node's copy, and the place where orders are decided.

use std::{sync::Arc, time::Duration};

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use umbel_core::{
    certificates::{ORDERS_MAX, Order, Revocations},
    time::Timestamp,
};
use umbel_storage::{ReadError, Write};

use super::rows::{self, Head};
use crate::meta::{
    groups::Groups,
    leader_lock::{Desk, Turn},
    messages::Answer,
    rows::RowError,
    service::Clock,
};

/// Rows read at once; each may have 40 KB.
const PAGE: usize = 64;
/// What has ended is forgotten so often.
const FORGET_EVERY: Duration = Duration::from_hours(1);

/// See the module above.
pub(in super::super) struct Keeper {
    groups: Arc<dyn Groups>,
    clock: Clock,
    known: RwLock<Revocations>,
    /// The last row that is obeyed.
    last: watch::Sender<u64>,
    /// One at a time brings the copy up to date. Since when nothing was forgotten.
    refreshing: Mutex<Timestamp>,
    desk: Desk,
    /// After which row the leader looks next for rows that are over.
    looked: Mutex<u64>,
}

impl Keeper {
    /// Reads what is there. Rows that cannot be read yet come later.
    pub(in super::super) fn start(groups: Arc<dyn Groups>, clock: Clock) -> Result<Self, RowError> {
        let keeper = Self {
            groups,
            clock,
            known: RwLock::default(),
            last: watch::Sender::new(0),
            refreshing: Mutex::default(),
            desk: Desk::default(),
            looked: Mutex::default(),
        };
        keeper.refresh()?;
        Ok(keeper)
    }

    pub(super) fn groups(&self) -> &dyn Groups {
        self.groups.as_ref()
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Revocations) -> T) -> T {
        read(&self.known.read())
    }

    pub(super) fn watch(&self) -> watch::Receiver<u64> {
        self.last.subscribe()
    }

    /// Obeys newer rows. Damage is repaired by the group; a newer release's rows cannot be.
    pub(in super::super) fn refresh(&self) -> Result<(), RowError> {
        match self.follow() {
            Ok(_is_whole) => Ok(()),
            Err(RowError::Read(ReadError::Damaged { .. })) => Ok(()),
            Err(RowError::Read(error)) => {
                tracing::warn!(%error, "cannot read the certificate revocation list");
                Ok(())
            },
            Err(error) => Err(error),
        }
    }

    /// Whether all there was at that moment is obeyed: it is not while rows are being replaced. Only what was read counts as
    /// read, so a row that is still being written is not passed over.
    fn follow(&self) -> Result<bool, RowError> {
        let mut forgot = self.refreshing.lock();
        let ledger = self.groups.as_ref();
        let head = rows::head(ledger)?;
        let mut last = *self.last.borrow();
        while last < head.last {
            let page = rows::orders(ledger, last, PAGE)?;
            let Some((newest, _)) = page.last() else {
                break;
            };
            last = *newest;
            let mut known = self.known.write();
            let orders = page.into_iter().flat_map(|(_, orders)| orders);
            orders.for_each(|order| known.obey(order));
        }
        let now = (self.clock)();
        if now.since(*forgot) >= FORGET_EVERY {
            self.known.write().forget(now);
            *forgot = now;
        }
        self.last.send_if_modified(|told| {
            let is_new = *told != last;
            *told = last;
            is_new
        });
        Ok(last == head.last)
    }

    /// Keeps what is new of some orders, if this node leads. Tells the last row that there is then; none if there are too many.
    pub(in super::super) async fn decide(&self, orders: Vec<Order>) -> Answer {
        let decided = self.decide_in_turn(orders).await;
        decided.unwrap_or_else(|refused| refused)
    }

    async fn decide_in_turn(&self, orders: Vec<Order>) -> Result<Answer, Answer> {
        let mut turn: Turn<'_> = self.desk.turn(self.groups()).await?;
        let failed = |error: RowError| Answer::Failed(error.to_string());
        if !self.follow().map_err(failed)? {
            let why = "this node's replica of the revocation list is incomplete";
            return Err(Answer::Failed(why.to_owned()));
        }
        let mut head = rows::head(self.groups()).map_err(failed)?;
        let new = self.news(orders);
        if new.is_empty() {
            return Ok(turn.still(Answer::Revoked(Some(head.last))));
        }
        let mut writes = self.over(&mut head).map_err(failed)?;
        head.last += 1;
        head.orders += new.len() as u64;
        if head.orders > ORDERS_MAX {
            return Ok(turn.still(Answer::Revoked(None)));
        }
        writes.push(rows::put_orders(head.last, &new).map_err(failed)?);
        writes.push(rows::put_head(&head).map_err(failed)?);
        turn.propose(writes).await?;
        // What is wrong with the rows is told to whoever reads them next.
        drop(self.refresh());
        Ok(Answer::Revoked(Some(head.last)))
    }

    /// What is to be kept of some orders, each after the ones before.
    fn news(&self, orders: Vec<Order>) -> Vec<Order> {
        let known = self.known.read();
        if let [_one] = orders.as_slice() {
            return orders
                .into_iter()
                .flat_map(|one| known.settled(one))
                .collect();
        }
        let mut next = known.clone();
        drop(known);
        let mut new = Vec::with_capacity(orders.len());
        for order in orders {
            for order in next.settled(order) {
                next.obey(order.clone());
                new.push(order);
            }
        }
        new
    }

    /// Deletes rows of which nothing has to be known any more, among the next ones. The last one stays: by its number others see
    /// that they have read all.
    fn over(&self, head: &mut Head) -> Result<Vec<Write>, RowError> {
        let now = (self.clock)();
        let mut looked = self.looked.lock();
        let page = rows::orders(self.groups(), *looked, PAGE)?;
        *looked = page.last().map_or(0, |(last, _)| *last);
        let mut writes = Vec::new();
        for (number, orders) in page {
            if number < head.last && orders.iter().all(|order| order.is_over(now)) {
                head.orders = head.orders.saturating_sub(orders.len() as u64);
                writes.push(rows::delete_orders(number));
            }
        }
        Ok(writes)
    }
}
