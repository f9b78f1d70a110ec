//! As much HTTP as a question to a node needs: one request a connection, from threads and from tasks.

use std::{
    io::{self, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

/// Longest wait for an answer, where the caller names none.
const PATIENCE: Duration = Duration::from_secs(30);

/// An HTTP answer.
#[derive(Debug)]
pub struct Answer {
    /// Status code.
    pub status: u16,
    /// Header names (lower case) and values.
    pub headers: Vec<(String, String)>,
    /// Body.
    pub body: Vec<u8>,
}

impl Answer {
    /// The first header of that name (lower case).
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.headers.iter();
        let (_, value) = headers.find(|(known, _)| known == name)?;
        Some(value)
    }

    /// The body as JSON; as a string where it is something else, so that a failed comparison shows what came.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|_| Value::String(self.text()))
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Reads a whole answer; `None` if it is none.
    pub fn parse(answer: &[u8]) -> Option<Self> {
        let end = answer.windows(4).position(|window| window == b"\r\n\r\n")?;
        let head = std::str::from_utf8(answer.get(..end)?).ok()?;
        let mut lines = head.lines();
        let status = lines.next()?.split(' ').nth(1)?.parse().ok()?;
        let headers = lines
            .filter_map(|line| line.split_once(':'))
            .map(|(name, value)| (name.to_lowercase(), value.trim().to_owned()))
            .collect();
        Some(Self {
            status,
            headers,
            body: answer.get(end + 4..)?.to_vec(),
        })
    }
}

/// HTTP/1.0, so that the answer ends with the connection.
fn written(
    server: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Vec<u8> {
    let mut request = format!("{method} {path} HTTP/1.0\r\nHost: {server}\r\n");
    for (name, value) in headers {
        request = format!("{request}{name}: {value}\r\n");
    }
    let mut request = format!("{request}Content-Length: {}\r\n\r\n", body.len()).into_bytes();
    request.extend(body);
    request
}

fn no_answer() -> io::Error {
    io::Error::other("no HTTP answer")
}

/// Sends a request and waits for the answer.
pub fn request(
    server: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> io::Result<Answer> {
    let mut stream = TcpStream::connect(server)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(&written(server, method, path, headers, body))?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer)?;
    Answer::parse(&answer).ok_or_else(no_answer)
}

/// The same from a task, which sets its own limit of time.
pub async fn ask(
    server: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> io::Result<Answer> {
    let mut stream = tokio::net::TcpStream::connect(server).await?;
    let request = written(server, method, path, headers, body);
    stream.write_all(&request).await?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await?;
    Answer::parse(&answer).ok_or_else(no_answer)
}

/// GET from a task; everything but 200 is an error.
pub async fn get(server: SocketAddr, path: &str) -> Result<Answer> {
    let answer = timeout(PATIENCE, ask(server, "GET", path, &[], b"")).await;
    let answer = answer.with_context(|| format!("{path}: no HTTP answer"))??;
    ensure!(answer.status == 200, "{path}: {}", answer.status);
    Ok(answer)
}

/// The sum of a metric's series on a page of `/metrics` whose text contains `labels`.
pub fn metric(page: &str, name: &str, labels: &str) -> f64 {
    let series = page.lines().filter(|line| {
        let rest = line.strip_prefix(name);
        let is_named = rest.is_some_and(|rest| rest.starts_with([' ', '{']));
        is_named && line.contains(labels)
    });
    series
        .filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_of_one_metric_are_added_and_others_are_not() {
        let page = "# TYPE a counter\na{x=\"1\"} 2\na{x=\"2\"} 3\nab 7\n";
        assert!((metric(page, "a", "") - 5.0).abs() < f64::EPSILON);
        assert!((metric(page, "a", "x=\"2\"") - 3.0).abs() < f64::EPSILON);
        assert!((metric(page, "ab", "") - 7.0).abs() < f64::EPSILON);
    }

    #[test]
    fn an_answer_is_read_with_its_headers_and_only_if_it_is_one() {
        let answer =
            Answer::parse(b"HTTP/1.0 503 Busy\r\nRetry-After: 2\r\n\r\n{\"a\":1}").unwrap();
        assert_eq!(answer.status, 503);
        assert_eq!(answer.header("retry-after"), Some("2"));
        assert_eq!(answer.json()["a"], 1);
        assert!(Answer::parse(b"HTTP/1.0 200 OK\r\nhalf a head").is_none());
        assert!(Answer::parse(b"").is_none());
    }
}
