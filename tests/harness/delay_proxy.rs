//! A TCP proxy that adds latency without limiting throughput. It needs no privileges.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex, mpsc},
    thread,
    time::{Duration, Instant},
};

/// Forwards to one target. Dropping it stops accepting connections.
pub struct DelayProxy {
    address: SocketAddr,
    /// The one-way delay. `None` after the drop.
    delay: Arc<Mutex<Option<Duration>>>,
}

impl DelayProxy {
    /// Listens on the IP address of `target`, at first without a delay.
    pub fn start(target: SocketAddr) -> Self {
        let listener = TcpListener::bind((target.ip(), 0)).unwrap();
        let delay = Arc::new(Mutex::new(Some(Duration::ZERO)));
        let address = listener.local_addr().unwrap();
        let shared = Arc::clone(&delay);

        thread::spawn(move || {
            let clients = listener.incoming().flatten();
            for client in clients.take_while(|_| shared.lock().unwrap().is_some()) {
                if let Ok(server) = TcpStream::connect(target) {
                    forward(&client, &server, Arc::clone(&shared));
                    forward(&server, &client, Arc::clone(&shared));
                }
            }
        });
        Self { address, delay }
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Also applies to open connections.
    pub fn set_round_trip(&self, round_trip: Duration) {
        *self.delay.lock().unwrap() = Some(round_trip / 2);
    }
}

impl Drop for DelayProxy {
    fn drop(&mut self) {
        *self.delay.lock().unwrap() = None;
        // Wakes the accept loop.
        drop(TcpStream::connect(self.address));
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the sleep is the simulated latency"
)]
fn forward(from: &TcpStream, to: &TcpStream, delay: Arc<Mutex<Option<Duration>>>) {
    let mut from = from.try_clone().unwrap();
    let mut to = to.try_clone().unwrap();
    drop(to.set_nodelay(true));
    let (sender, in_transit) = mpsc::channel();

    thread::spawn(move || {
        let mut buffer = [0; 8192];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            let due = Instant::now() + delay.lock().unwrap().unwrap_or_default();
            if sender.send((due, buffer[..count].to_vec())).is_err() {
                break;
            }
        }
    });

    thread::spawn(move || {
        for (due, bytes) in in_transit {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        drop(to.shutdown(Shutdown::Both));
    });
}
