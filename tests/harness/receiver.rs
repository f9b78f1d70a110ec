//! An HTTP server on loopback that remembers what it is sent, and answers as the test says.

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

/// A request that came.
#[derive(Clone, Debug)]
pub struct Received {
    /// Its path.
    pub path: String,
    /// Its headers, by their names in lower case.
    pub headers: BTreeMap<String, String>,
    /// Its body.
    pub body: String,
    /// When.
    pub at: Instant,
}

impl Received {
    /// The body as JSON.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }
}

/// Status and body for a path and the number of requests to it before; without them the request hangs.
pub type Reply = fn(&str, usize) -> Option<(u16, &'static str)>;

/// The server. It lives as long as the process of its test.
pub struct Receiver {
    at: SocketAddr,
    received: Arc<Mutex<Vec<Received>>>,
}

impl Receiver {
    /// Listens on a port of the system's choice.
    pub fn start(reply: Reply) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (at, received) = (listener.local_addr().unwrap(), Arc::default());
        let all = Arc::clone(&received);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let all = Arc::clone(&all);
                thread::spawn(move || serve(&stream, &all, reply));
            }
        });
        Self { at, received }
    }

    /// The address of a path.
    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.at)
    }

    /// What has come to paths that begin so.
    pub fn received(&self, path: &str) -> Vec<Received> {
        let all = self.received.lock().unwrap();
        all.iter()
            .filter(|one| one.path.starts_with(path))
            .cloned()
            .collect()
    }

    /// The same, once it is at least so many.
    pub fn wait_for(&self, path: &str, count: usize) -> Vec<Received> {
        eventually(format_args!("{count} requests to {path}"), || {
            Some(self.received(path)).filter(|came| came.len() >= count)
        })
    }
}

fn serve(mut stream: &TcpStream, all: &Mutex<Vec<Received>>, reply: Reply) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let head = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<_> = head.take_while(|line| !line.is_empty()).collect();
    let Some(path) = head.first().and_then(|line| line.split(' ').nth(1)) else {
        return Ok(());
    };
    let headers = head.iter().filter_map(|line| line.split_once(": "));
    let headers = headers.map(|(name, value)| (name.to_lowercase(), value.to_owned()));
    let headers: BTreeMap<_, _> = headers.collect();
    let mut body = vec![0; headers["content-length"].parse().unwrap()];
    reader.read_exact(&mut body)?;
    let before = {
        let mut all = all.lock().unwrap();
        all.push(Received {
            path: path.to_owned(),
            headers,
            body: String::from_utf8(body).unwrap(),
            at: Instant::now(),
        });
        all.iter().filter(|one| one.path == path).count() - 1
    };
    let Some((status, body)) = reply(path, before) else {
        return io::copy(&mut reader, &mut io::sink()).map(drop);
    };
    let length = body.len();
    write!(
        stream,
        "HTTP/1.1 {status} X\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
    )
}
