//! A loopback TCP proxy that simulates outages between a site and the cloud.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex, MutexGuard},
    thread,
};

/// A proxy that balances connections across its targets. Dropping it closes all connections.
pub struct TcpProxy {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

struct State {
    targets: Vec<SocketAddr>,
    connections: Vec<TcpStream>,
    bytes: u64,
    /// The byte count at which the proxy cuts all connections.
    cut_at: u64,
    is_dropped: bool,
}

impl State {
    const fn is_cut(&self) -> bool {
        self.bytes >= self.cut_at
    }

    fn cut(&mut self) {
        self.cut_at = 0;
        for stream in self.connections.drain(..) {
            // The connection may be closed already.
            drop(stream.shutdown(Shutdown::Both));
        }
    }
}

impl TcpProxy {
    /// Starts a proxy that forwards to `targets`.
    pub fn start(targets: &[SocketAddr]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let state = Arc::new(Mutex::new(State {
            targets: targets.to_vec(),
            connections: Vec::new(),
            bytes: 0,
            cut_at: u64::MAX,
            is_dropped: false,
        }));

        let address = listener.local_addr().unwrap();
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            let clients = listener.incoming().flatten();
            for client in clients.take_while(|_| !shared.lock().unwrap().is_dropped) {
                connect(&shared, client);
            }
        });
        Self { address, state }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// The URL that a site connects to.
    pub fn url(&self) -> String {
        format!("https://localhost:{}", self.address.port())
    }

    /// Replaces the targets, because a restarted node has new ports.
    pub fn set_targets(&self, targets: &[SocketAddr]) {
        self.state().targets = targets.to_vec();
    }

    /// Closes all connections and rejects new ones.
    pub fn cut(&self) {
        self.state().cut();
    }

    /// Resumes forwarding.
    pub fn restore(&self) {
        self.restore_for(u64::MAX);
    }

    /// Resumes forwarding for `bytes` more bytes.
    pub fn restore_for(&self, bytes: u64) {
        let mut state = self.state();
        state.cut_at = state.bytes.saturating_add(bytes);
    }

    pub fn is_cut(&self) -> bool {
        self.state().is_cut()
    }

    /// Total bytes forwarded in both directions.
    pub fn bytes(&self) -> u64 {
        self.state().bytes
    }
}

impl Drop for TcpProxy {
    fn drop(&mut self) {
        self.cut();
        self.state().is_dropped = true;
        // Wakes the accept loop.
        drop(TcpStream::connect(self.address));
    }
}

fn connect(shared: &Arc<Mutex<State>>, client: TcpStream) {
    let mut state = shared.lock().unwrap();
    if state.is_cut() {
        return;
    }

    state.targets.rotate_left(1);
    let Some(server) = state
        .targets
        .iter()
        .find_map(|target| TcpStream::connect(target).ok())
    else {
        return;
    };

    for (from, to) in [(&client, &server), (&server, &client)] {
        let from = from.try_clone().unwrap();
        let to = to.try_clone().unwrap();
        let shared = Arc::clone(shared);
        drop(to.set_nodelay(true));
        thread::spawn(move || forward_bytes(&shared, from, to));
    }
    state.connections.extend([client, server]);
}

fn forward_bytes(shared: &Mutex<State>, mut from: TcpStream, mut to: TcpStream) {
    let mut buffer = [0; 4096];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        if to.write_all(&buffer[..count]).is_err() {
            break;
        }
        let mut state = shared.lock().unwrap();
        state.bytes += count as u64;
        if state.is_cut() {
            state.cut();
        }
    }
    drop(to.shutdown(Shutdown::Both));
}
