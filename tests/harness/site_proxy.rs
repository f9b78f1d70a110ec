//! The line between a site and the cloud: a TCP proxy on loopback that can be cut.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex, MutexGuard},
    thread,
};

/// It leads to one of some addresses, like a balancer. Cut when dropped.
pub struct Line {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

struct State {
    targets: Vec<SocketAddr>,
    open: Vec<TcpStream>,
    bytes: u64,
    /// It is cut from so many bytes on.
    cut_at: u64,
    is_dropped: bool,
}

impl State {
    const fn is_cut(&self) -> bool {
        self.bytes >= self.cut_at
    }

    fn cut(&mut self) {
        self.cut_at = 0;
        for stream in self.open.drain(..) {
            // It may have ended by itself.
            drop(stream.shutdown(Shutdown::Both));
        }
    }
}

impl Line {
    /// A line that is whole.
    pub fn to(targets: &[SocketAddr]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let state = Arc::new(Mutex::new(State {
            targets: targets.to_vec(),
            open: Vec::new(),
            bytes: 0,
            cut_at: u64::MAX,
            is_dropped: false,
        }));
        let (address, shared) = (listener.local_addr().unwrap(), Arc::clone(&state));
        thread::spawn(move || {
            let callers = listener.incoming().flatten();
            for caller in callers.take_while(|_| !shared.lock().unwrap().is_dropped) {
                connect(&shared, caller);
            }
        });
        Self { address, state }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Where a site dials.
    pub fn url(&self) -> String {
        format!("https://localhost:{}", self.address.port())
    }

    /// Has it lead elsewhere: a node that was restarted has other ports.
    pub fn lead_to(&self, targets: &[SocketAddr]) {
        self.state().targets = targets.to_vec();
    }

    /// Ends all connections, and takes no new one.
    pub fn cut(&self) {
        self.state().cut();
    }

    /// Makes it whole.
    pub fn mend(&self) {
        self.mend_for(u64::MAX);
    }

    /// Makes it whole until so many more bytes have gone over it.
    pub fn mend_for(&self, bytes: u64) {
        let mut state = self.state();
        state.cut_at = state.bytes.saturating_add(bytes);
    }

    /// Whether it is cut.
    pub fn is_cut(&self) -> bool {
        self.state().is_cut()
    }

    /// All that went over it, both ways.
    pub fn bytes(&self) -> u64 {
        self.state().bytes
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        self.cut();
        self.state().is_dropped = true;
        // Wakes who waits for callers.
        drop(TcpStream::connect(self.address));
    }
}

fn connect(shared: &Arc<Mutex<State>>, caller: TcpStream) {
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
    for (from, to) in [(&caller, &server), (&server, &caller)] {
        let (from, to, shared) = (
            from.try_clone().unwrap(),
            to.try_clone().unwrap(),
            Arc::clone(shared),
        );
        drop(to.set_nodelay(true));
        thread::spawn(move || carry(&shared, from, to));
    }
    state.open.extend([caller, server]);
}

fn carry(shared: &Mutex<State>, mut from: TcpStream, mut to: TcpStream) {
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
