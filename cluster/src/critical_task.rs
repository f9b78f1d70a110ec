//! Critical tasks. A panic in the ticker, a batcher or the driver stops the node.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    task::Poll,
};

use crate::raft::Fatal;

/// Runs `task` and stops the node if it panics. A node that no longer sends heartbeats or commits
/// writes must not appear healthy.
pub(crate) async fn critical_task(
    what: &'static str,
    fatal: Fatal,
    task: impl Future<Output = ()> + Send + 'static,
) {
    let mut task = Box::pin(task);
    let panicked = poll_fn(|context| {
        let polled = catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(context)));
        match polled {
            Ok(Poll::Ready(())) => Poll::Ready(false),
            Ok(Poll::Pending) => Poll::Pending,
            Err(_) => Poll::Ready(true),
        }
    });
    if panicked.await {
        fatal(format!("{what} panicked"));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn a_panic_is_fatal_but_a_normal_exit_is_not() {
        let ended: Arc<Mutex<Vec<String>>> = Arc::default();
        let fatal: Fatal = {
            let ended = Arc::clone(&ended);
            Arc::new(move |why| ended.lock().push(why))
        };
        critical_task("a task", Arc::clone(&fatal), async {
            tokio::task::yield_now().await;
        })
        .await;
        assert!(ended.lock().is_empty());
        critical_task("a task", fatal, async {
            tokio::task::yield_now().await;
            panic!("deliberate panic");
        })
        .await;
        assert_eq!(*ended.lock(), ["a task panicked"]);
    }
}
