//! A mock HTTP server on loopback that records requests.

use std::{
    collections::BTreeMap,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
    time::Instant,
};

use serde_json::Value;

use crate::eventually;

/// A recorded request.
#[derive(Clone, Debug)]
pub struct Received {
    pub path: String,
    /// Headers by lowercase name.
    pub headers: BTreeMap<String, String>,
    pub body: String,
    /// The arrival time.
    pub at: Instant,
}

impl Received {
    /// The body as JSON.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }
}

/// Maps a path and the number of earlier requests to it to a status and body. `None` makes the
/// request hang.
pub type Reply = fn(&str, usize) -> Option<(u16, &'static str)>;

/// The mock server. It runs until the test process exits.
pub struct Receiver {
    address: SocketAddr,
    received: Arc<Mutex<Vec<Received>>>,
}

impl Receiver {
    /// Listens on an ephemeral port.
    pub fn start(reply: Reply) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let received = Arc::default();
        let requests = Arc::clone(&received);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let requests = Arc::clone(&requests);
                thread::spawn(move || serve(&stream, &requests, reply));
            }
        });
        Self { address, received }
    }

    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    /// Returns the requests whose path starts with `path`.
    pub fn received(&self, path: &str) -> Vec<Received> {
        let requests = self.received.lock().unwrap();
        requests
            .iter()
            .filter(|request| request.path.starts_with(path))
            .cloned()
            .collect()
    }

    /// Like `received`, but waits for at least `count` requests.
    pub fn wait_for(&self, path: &str, count: usize) -> Vec<Received> {
        eventually(format_args!("{count} requests to {path}"), || {
            Some(self.received(path)).filter(|requests| requests.len() >= count)
        })
    }
}

fn serve(mut stream: &TcpStream, requests: &Mutex<Vec<Received>>, reply: Reply) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let head = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<_> = head.take_while(|line| !line.is_empty()).collect();
    let Some(path) = head.first().and_then(|line| line.split(' ').nth(1)) else {
        return Ok(());
    };

    let headers = head.iter().filter_map(|line| line.split_once(": "));
    let headers = headers.map(|(name, value)| (name.to_lowercase(), value.to_owned()));
    let headers: BTreeMap<_, _> = headers.collect();
    let length = headers.get("content-length");
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body)?;

    let earlier_count = {
        let mut requests = requests.lock().unwrap();
        requests.push(Received {
            path: path.to_owned(),
            headers,
            body: String::from_utf8(body).unwrap(),
            at: Instant::now(),
        });
        requests
            .iter()
            .filter(|request| request.path == path)
            .count()
            - 1
    };

    let Some((status, body)) = reply(path, earlier_count) else {
        return io::copy(&mut reader, &mut io::sink()).map(drop);
    };
    let length = body.len();
    write!(
        stream,
        "HTTP/1.1 {status} X\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
    )
}
