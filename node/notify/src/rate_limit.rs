//! Keeps the messages of this node to a Telegram chat within the Bot API's rate limits, in the order of their arrival.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::{
    sync::Mutex,
    time::{Instant, sleep_until},
};

/// Messages that may be sent at once after a quiet time.
const BURST: u32 = 5;
/// Telegram allows 20 messages a minute to a group. The burst and 15 intervals make 20.
const GROUP_INTERVAL: Duration = Duration::from_secs(4);
/// Telegram allows about one message a second to a private chat.
const PRIVATE_INTERVAL: Duration = Duration::from_secs(1);

/// For each chat, the time at which its burst allowance is refilled. Alerts and camera
/// notifications share it.
static CHATS: parking_lot::Mutex<BTreeMap<String, Arc<Mutex<Instant>>>> =
    parking_lot::Mutex::new(BTreeMap::new());

/// Waits until a message may be sent to a chat of the server at `url`.
pub(crate) async fn wait(url: &str, chat_id: &str) {
    let state = {
        let mut chats = CHATS.lock();
        let now = Instant::now();
        let is_busy = |state: &Arc<Mutex<Instant>>| {
            Arc::strong_count(state) > 1
                || state.try_lock().is_ok_and(|refilled_at| *refilled_at > now)
        };
        chats.retain(|_, state| is_busy(state));
        let state = chats.entry(format!("{url} {chat_id}"));
        Arc::clone(state.or_insert_with(|| Arc::new(Mutex::new(now))))
    };

    let interval = if chat_id.starts_with(['-', '@']) {
        GROUP_INTERVAL
    } else {
        PRIVATE_INTERVAL
    };

    let mut refilled_at = state.lock().await;
    if let Some(allowed_at) = refilled_at.checked_sub(interval * (BURST - 1)) {
        sleep_until(allowed_at).await;
    }
    *refilled_at = (*refilled_at).max(Instant::now()) + interval;
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    /// One test, because `CHATS` is shared and each test has its own paused clock.
    #[tokio::test(start_paused = true)]
    async fn each_chat_gets_a_burst_and_then_paced_messages_in_order() {
        let start = Instant::now();
        let seconds = |chat: &'static str| {
            join_all((0..8).map(move |_| async move {
                wait("https://telegram.example", chat).await;
                start.elapsed().as_secs()
            }))
        };
        let (group, private) = tokio::join!(seconds("-7"), seconds("7"));
        assert_eq!(group, [0, 0, 0, 0, 0, 4, 8, 12]);
        assert_eq!(private, [0, 0, 0, 0, 0, 1, 2, 3]);
    }
}
