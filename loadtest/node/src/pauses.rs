//! Measures the longest pause of the node's main runtime, as the delay of a periodic timer.

use std::{
    io::{self, Write as _},
    os::unix::net::UnixListener,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use umbel_testbed::tunnel::pause_address;

const INTERVAL: Duration = Duration::from_millis(10);

struct Probe {
    due_at: Instant,
    longest_pause: Duration,
}

impl Probe {
    fn record_tick(&mut self) {
        self.longest_pause = self.longest_pause.max(self.due_at.elapsed());
        self.due_at = Instant::now() + INTERVAL;
    }

    /// Includes a pause that has not ended yet.
    fn take_micros(&mut self) -> u64 {
        let longest_pause = std::mem::take(&mut self.longest_pause).max(self.due_at.elapsed());
        u64::try_from(longest_pause.as_micros()).unwrap_or(u64::MAX)
    }
}

pub(crate) fn start() -> io::Result<()> {
    let probe = Arc::new(Mutex::new(Probe {
        due_at: Instant::now(),
        longest_pause: Duration::ZERO,
    }));
    let task_probe = Arc::clone(&probe);
    tokio::spawn(async move {
        loop {
            task_probe.lock().record_tick();
            sleep(INTERVAL).await;
        }
    });

    let listener = UnixListener::bind_addr(&pause_address(std::process::id())?)?;
    crate::start_thread(move || {
        loop {
            let (mut socket, _) = listener.accept()?;
            let micros = probe.lock().take_micros();
            // The caller may have timed out.
            drop(socket.write_all(&micros.to_le_bytes()));
        }
    })
}
