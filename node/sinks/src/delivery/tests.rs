use futures_util::future::{BoxFuture, pending, ready};
use umbel_core::{
    message::{Message, Qos},
    time::Timestamp,
};

use super::*;
use crate::{
    aws,
    queue::tests::queue,
    record::{RecordId, put_message},
};

const RETRY_AFTER: Duration = Duration::from_millis(300);

#[derive(Default)]
struct Functions {
    throttled: Option<&'static str>,
    received: Vec<u64>,
}

impl Connection for Functions {
    fn batch_max(&self) -> usize {
        1_000
    }

    fn has_independent_destinations(&self) -> bool {
        true
    }

    fn send<'a>(
        &'a mut self,
        items: &'a mut [InFlightRecord],
    ) -> BoxFuture<'a, Result<(), SendError>> {
        let mut result = Ok(());
        for item in items {
            if aws::resource_of(&item.record) == self.throttled {
                result = Err(SendError {
                    detail: "throttled".to_owned(),
                    retry_after: Some(RETRY_AFTER),
                });
            } else {
                self.received.push(item.record.id.number);
                item.outcome = Some(Outcome::Delivered);
            }
        }
        Box::pin(ready(result))
    }

    fn idle(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(pending())
    }
}

fn push(queue: &Arc<Queue>, number: u64, function: &str) {
    let mut message = Message::from_cluster(
        "t".to_owned(),
        "1".into(),
        Qos::AtLeastOnce,
        Timestamp::default(),
    );
    let property = (aws::RESOURCE_PROPERTY.to_owned(), function.to_owned());
    message
        .properties
        .get_or_insert_default()
        .user
        .push(property);
    queue.push(|out| put_message(out, RecordId { run_id: 1, number }, &message));
}

/// Empties a spool, and returns the numbers of the delivered records.
async fn drain(queue: &Arc<Queue>, spool: SpoolId, throttled: Option<&'static str>) -> Vec<u64> {
    queue.flush().await;
    let mut functions = Functions {
        throttled,
        ..Functions::default()
    };
    let mut delivery = Delivery::new("s".parse().unwrap(), Arc::clone(queue), 1);
    delivery.spool = spool;
    while let Some(batch) = delivery
        .read(functions.batch_max(), BATCH_BYTES)
        .await
        .unwrap()
    {
        delivery.batch = Some(batch);
        delivery.send(&mut functions).await.unwrap();
    }
    functions.received
}

#[tokio::test]
async fn a_throttled_function_blocks_no_other_and_keeps_its_order_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let (_, before) = queue(folder.path());
    for number in 0..5_000 {
        push(&before, number, "slow");
    }
    push(&before, 9_999, "fast");
    assert_eq!(
        drain(&before, SpoolId::Waiting, Some("slow")).await,
        [9_999]
    );
    assert_eq!(before.stats.status().waiting, 5_000);
    assert_eq!(
        before.spooled_range.lock().start,
        0,
        "the change log keeps them"
    );
    assert!(before.backlog().await.unwrap().is_some());
    before.close().await;

    let (_, after) = queue(folder.path());
    push(&after, 5_000, "slow");
    assert!(drain(&after, SpoolId::Waiting, None).await.is_empty());
    let spool = *after.deferred_ids.borrow().first().unwrap();
    assert!(drain(&after, spool, None).await.into_iter().eq(0..=5_000));
    assert!(after.spooled_range.lock().is_empty());

    after.remove_if_empty(spool).await.unwrap();
    push(&after, 5_001, "slow");
    assert_eq!(drain(&after, SpoolId::Waiting, None).await, [5_001]);
}

#[tokio::test]
async fn a_deferred_delivery_waits_for_the_requested_delay() {
    let folder = tempfile::tempdir().unwrap();
    let (_, queue) = queue(folder.path());
    push(&queue, 0, "slow");
    let start = Instant::now();
    drain(&queue, SpoolId::Waiting, Some("slow")).await;

    let mut delivery = Delivery::new("s".parse().unwrap(), Arc::clone(&queue), 1);
    delivery.spool = *queue.deferred_ids.borrow().first().unwrap();
    delivery.wait_for_retry_after().await;
    assert!(start.elapsed() >= RETRY_AFTER);
}
