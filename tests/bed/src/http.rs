//! The HTTP client of the tests, the chaos campaigns and the load test.

use std::{
    io::{self, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

/// Default response timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// An HTTP response.
#[derive(Debug)]
pub struct HttpResponse {
    pub status: u16,
    /// Header names (lower case) and values.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl HttpResponse {
    /// The first header of that name (lower case).
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.headers.iter();
        let (_, value) = headers.find(|(key, _)| key == name)?;
        Some(value)
    }

    /// Parses the body as JSON. Falls back to a string, so that a failed assertion shows the body.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|_| Value::String(self.text()))
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Parses a complete response. Returns `None` if it is malformed.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let head_end = bytes.windows(4).position(|window| window == b"\r\n\r\n")?;
        let head = std::str::from_utf8(bytes.get(..head_end)?).ok()?;
        let mut lines = head.lines();
        let status = lines.next()?.split(' ').nth(1)?.parse().ok()?;
        let headers = lines
            .filter_map(|line| line.split_once(':'))
            .map(|(name, value)| (name.to_lowercase(), value.trim().to_owned()))
            .collect();
        Some(Self {
            status,
            headers,
            body: bytes.get(head_end + 4..)?.to_vec(),
        })
    }
}

/// Encodes the head of a request whose body has `length` bytes. It uses HTTP/1.0, so the response ends with the connection.
pub fn head(
    host: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    length: usize,
) -> String {
    let fields = header_lines(host, headers, length);
    format!("{method} {path} HTTP/1.0\r\n{fields}")
}

fn header_lines(host: &str, headers: &[(&str, &str)], length: usize) -> String {
    let length = length.to_string();
    let required = [("Host", host), ("Content-Length", length.as_str())];
    let all = required.iter().chain(headers);
    let lines = all.flat_map(|&(name, value)| [name, ": ", value, "\r\n"]);
    lines.chain(["\r\n"]).collect()
}

fn encode(
    server: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Vec<u8> {
    let head = head(&server.to_string(), method, path, headers, body.len());
    [head.as_bytes(), body].concat()
}

fn no_answer() -> io::Error {
    io::Error::other("no HTTP answer")
}

/// Sends a request and blocks for the response.
pub fn request(
    server: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> io::Result<HttpResponse> {
    let mut stream = TcpStream::connect(server)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.write_all(&encode(server, method, path, headers, body))?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    HttpResponse::parse(&response).ok_or_else(no_answer)
}

/// Sends a request asynchronously. The caller must apply a timeout.
pub async fn request_async(
    server: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> io::Result<HttpResponse> {
    let mut stream = tokio::net::TcpStream::connect(server).await?;
    let request = encode(server, method, path, headers, body);
    stream.write_all(&request).await?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await?;
    HttpResponse::parse(&response).ok_or_else(no_answer)
}

/// Sends a GET asynchronously. Any status other than 200 is an error.
pub async fn get(server: SocketAddr, path: &str) -> Result<HttpResponse> {
    let response = timeout(
        RESPONSE_TIMEOUT,
        request_async(server, "GET", path, &[], b""),
    )
    .await;
    let response = response.with_context(|| format!("{path}: no HTTP answer"))??;
    ensure!(response.status == 200, "{path}: {}", response.status);
    Ok(response)
}

/// Sends a GET request and returns the unread response, including its head. For event streams.
pub fn stream(
    server: SocketAddr,
    path: &str,
    headers: &[(&str, &str)],
) -> io::Result<BufReader<TcpStream>> {
    let mut stream = TcpStream::connect(server)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.write_all(&encode(server, "GET", path, headers, b""))?;
    Ok(BufReader::new(stream))
}

/// A client that reuses its connection, so that many requests do not exhaust the local ports.
pub struct KeepAlive {
    server: SocketAddr,
    idle: Option<tokio::net::TcpStream>,
}

impl KeepAlive {
    pub const fn new(server: SocketAddr) -> Self {
        Self { server, idle: None }
    }

    /// Sends a request. After an error or a cancellation, the next request reconnects. A chunked response is an error.
    pub async fn request(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Result<HttpResponse> {
        let mut stream = match self.idle.take() {
            Some(stream) => stream,
            None => tokio::net::TcpStream::connect(self.server).await?,
        };
        let fields = header_lines("localhost", headers, body.len());
        let request = format!("{method} {path} HTTP/1.1\r\n{fields}{body}");
        stream.write_all(request.as_bytes()).await?;
        let mut read_more = async |buffer: &mut Vec<u8>| {
            ensure!(
                stream.read_buf(buffer).await? > 0,
                "the server closed the connection"
            );
            Ok(())
        };
        let mut received = Vec::with_capacity(4 << 10);
        let mut response = loop {
            read_more(&mut received).await?;
            if let Some(response) = HttpResponse::parse(&received) {
                break response;
            }
        };
        ensure!(
            response.header("transfer-encoding").is_none(),
            "the response is chunked"
        );
        let length: usize = response.header("content-length").unwrap_or("0").parse()?;
        while response.body.len() < length {
            read_more(&mut response.body).await?;
        }
        self.idle = Some(stream);
        Ok(response)
    }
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
    fn a_response_parses_with_headers_and_a_partial_one_does_not() {
        let response =
            HttpResponse::parse(b"HTTP/1.0 503 Busy\r\nRetry-After: 2\r\n\r\n{\"a\":1}").unwrap();
        assert_eq!(response.status, 503);
        assert_eq!(response.header("retry-after"), Some("2"));
        assert_eq!(response.json()["a"], 1);
        assert!(HttpResponse::parse(b"HTTP/1.0 200 OK\r\nhalf a head").is_none());
        assert!(HttpResponse::parse(b"").is_none());
    }
}
