//! The event stream of the API.

use std::{
    io::{BufRead as _, BufReader},
    net::{SocketAddr, TcpStream},
};

use umbel_testbed::http;

/// An open event stream.
pub struct Events(BufReader<TcpStream>);

impl Events {
    /// Opens the stream with extra headers and waits until it is subscribed, so that no later event
    /// is missed.
    pub fn open(server: SocketAddr, headers: &[(&str, &str)]) -> Self {
        Self::open_path(server, "/api/v1/events", headers)
    }

    /// Opens a stream that replays missed changes from the change log.
    pub fn resumable(server: SocketAddr, headers: &[(&str, &str)]) -> Self {
        Self::open_path(server, "/api/v1/events?resume=true", headers)
    }

    fn open_path(server: SocketAddr, path: &str, headers: &[(&str, &str)]) -> Self {
        let mut events = Self(http::stream(server, path, headers).unwrap());
        let status = events.line();
        assert!(status.contains(" 200 "), "{status}");
        while !events.line().starts_with(": umbel") {}
        events
    }

    fn line(&mut self) -> String {
        let line = self.next_line();
        line.expect("the stream ended")
    }

    fn next_line(&mut self) -> Option<String> {
        let mut line = String::new();
        let count = self.0.read_line(&mut line).unwrap();
        (count > 0).then(|| line.trim_end().to_owned())
    }

    /// Returns the ID and data line of the next event that mentions `device`.
    pub fn next_for_device(&mut self, device: &str) -> (String, String) {
        let mut id = String::new();
        loop {
            let line = self.line();
            if let Some(text) = line.strip_prefix("id: ") {
                text.clone_into(&mut id);
            } else if line.starts_with("data: ") && line.contains(device) {
                return (id, line);
            }
        }
    }

    /// Reads all lines until the server ends the stream.
    pub fn read_remaining(mut self) -> Vec<String> {
        std::iter::from_fn(|| self.next_line()).collect()
    }
}
