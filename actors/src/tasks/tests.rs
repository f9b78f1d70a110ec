//! Schedules, on a paused clock.

use parking_lot::Mutex;
use umbel_core::backoff::Jitter;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// The seconds at which a task runs in its first minute. `result` gets the number of the run, starting at 1.
async fn run_times(task: Task, result: fn(usize) -> TaskResult) -> Vec<u64> {
    let times = Arc::new(Mutex::new(Vec::new()));
    let state = (Arc::clone(&times), Instant::now(), result);
    let handle = task.spawn(state, |(times, start, result)| {
        let mut times = times.lock();
        times.push(start.elapsed().as_secs());
        Box::pin(ready(result(times.len())))
    });
    sleep(60 * SECOND).await;
    handle.shutdown().await;
    Arc::into_inner(times)
        .expect("shutdown drops the state")
        .into_inner()
}

fn periodic() -> Task {
    Task::new("test").every(25 * SECOND)
}

#[tokio::test(start_paused = true)]
async fn the_first_run_is_immediate_unless_delayed() {
    let ok = |_| Ok(Next::Scheduled);
    assert_eq!(run_times(periodic(), ok).await, [0, 25, 50]);
    assert_eq!(run_times(periodic().delayed(), ok).await, [25, 50]);
}

#[tokio::test(start_paused = true)]
async fn a_run_can_override_the_period_or_stop_the_task() {
    let result = |run| {
        Ok(if run < 3 {
            Next::After(SECOND)
        } else {
            Next::Stop
        })
    };
    assert_eq!(run_times(periodic(), result).await, [0, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn errors_and_panics_back_off_until_a_run_succeeds() {
    let task = periodic().backoff(Backoff {
        first: SECOND,
        max: 3 * SECOND,
        jitter: Jitter::None,
    });
    let result = |run| match run {
        1 | 3 | 5 => Err(TaskError::transient("test")),
        2 => panic!("test"),
        _ => Ok(Next::Scheduled),
    };
    assert_eq!(run_times(task, result).await, [0, 1, 3, 6, 31, 32, 57]);
}

#[tokio::test(start_paused = true)]
async fn signals_coalesce_and_a_closed_trigger_stops_the_task() {
    let (sender, receiver) = watch::channel(());
    tokio::spawn(async move {
        sleep(5 * SECOND).await;
        sender.send_replace(());
        sender.send_replace(());
        sleep(SECOND).await;
    });
    let times = run_times(periodic().on(receiver), |_| Ok(Next::Scheduled));
    assert_eq!(times.await, [0, 5]);
}

#[tokio::test(start_paused = true)]
async fn dropping_the_handle_cancels_a_run() {
    let state = Arc::new(());
    let handle = periodic().spawn(Arc::clone(&state), |_| Box::pin(pending()));
    sleep(SECOND).await;
    drop(handle);
    sleep(SECOND).await;
    assert_eq!(Arc::strong_count(&state), 1);
}
