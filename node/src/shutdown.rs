//! The triggers of a shutdown: signals, and the exit of the parent process.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// The parent process, watched if this process must exit with it.
#[derive(Default)]
pub(crate) struct Parent {
    pub(crate) is_watched: bool,
}

impl Parent {
    /// Resolves when standard input closes, which happens when the parent exits.
    pub(crate) async fn wait_for_exit(&self) {
        if !self.is_watched {
            return std::future::pending().await;
        }
        let (sender, receiver) = tokio::sync::oneshot::channel();
        // Use a separate thread: a read of standard input cannot be canceled and must not block the
        // shutdown.
        std::thread::spawn(move || {
            // EOF and errors both mean that the parent is gone.
            drop(io::copy(&mut io::stdin(), &mut io::sink()));
            sender.send(()).unwrap_or_default();
        });
        drop(receiver.await);
    }
}

/// The triggers of a shutdown.
pub(crate) struct ShutdownSignals {
    terminate: Signal,
    interrupt: Signal,
    parent: Parent,
}

impl ShutdownSignals {
    pub(crate) fn register(parent: Parent) -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            parent,
        })
    }

    /// Waits for a trigger and returns its name.
    pub(crate) async fn recv(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            () = self.parent.wait_for_exit() => "end of input",
        }
    }
}
