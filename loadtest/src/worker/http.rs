//! Devices that post their messages over HTTP/1.1 instead of speaking MQTT: one connection each, kept open.

use anyhow::{Result, bail, ensure};
use httparse::{EMPTY_HEADER, Response, Status};

use super::names::DEVICE;

/// Maximum headers in a response.
const HEADERS_MAX: usize = 32;

/// Placeholder for the topic in a shape's path.
const TOPIC: &str = "{topic}";

/// Appends a POST that publishes to a topic, or sends a heartbeat if the path names a device.
pub(super) fn write_post(
    out: &mut Vec<u8>,
    host: &str,
    path: &str,
    topic_or_device: &str,
    payload: &[u8],
) {
    let content_type = if path.contains(TOPIC) {
        "application/octet-stream"
    } else {
        "application/json"
    };
    let path = path
        .replace(TOPIC, topic_or_device)
        .replace(DEVICE, topic_or_device);
    let length = payload.len();
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: {host}\r\nContent-Type: {content_type}\r\nContent-Length: {length}\r\n\r\n"
    );
    out.extend(head.as_bytes());
    out.extend(payload);
}

/// Parses a response and returns its length, or `None` if it is incomplete. A status other than 2xx
/// is an error.
pub(crate) fn read(bytes: &[u8]) -> Result<Option<usize>> {
    let mut headers = [EMPTY_HEADER; HEADERS_MAX];
    let mut response = Response::new(&mut headers);
    let Status::Complete(head_length) = response.parse(bytes)? else {
        return Ok(None);
    };

    let mut body_length = 0;
    for header in &*response.headers {
        let value = std::str::from_utf8(header.value)?;
        if header.name.eq_ignore_ascii_case("content-length") {
            body_length = value.trim().parse()?;
        }
        ensure!(
            !header.name.eq_ignore_ascii_case("transfer-encoding"),
            "an HTTP answer without a length"
        );
    }

    let code = response.code.unwrap_or_default();
    if !(200..300).contains(&code) {
        bail!("HTTP status {code}");
    }
    Ok((bytes.len() >= head_length + body_length).then_some(head_length + body_length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_parsed_completely_and_non_2xx_is_an_error() {
        let response = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}HTTP/1.1";
        assert_eq!(read(response).unwrap(), Some(response.len() - 8));
        assert_eq!(read(&response[..30]).unwrap(), None);
        assert_eq!(read(&response[..response.len() - 9]).unwrap(), None);
        for invalid in [
            "HTTP/1.1 403 No\r\n\r\n",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n",
            "SMTP",
        ] {
            assert!(read(invalid.as_bytes()).is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_message_is_posted_to_its_topic() {
        let mut out = Vec::new();
        write_post(
            &mut out,
            "localhost",
            "/topics/{topic}?qos=1",
            "a/b",
            b"xyz",
        );
        let text = String::from_utf8(out).unwrap();
        assert!(text.starts_with("POST /topics/a/b?qos=1 HTTP/1.1\r\nHost: localhost\r\n"));
        assert!(text.ends_with("Content-Length: 3\r\n\r\nxyz"));

        let mut out = Vec::new();
        write_post(&mut out, "localhost", "/devices/{device}/up", "d-1", b"{}");
        let text = String::from_utf8(out).unwrap();
        assert!(text.starts_with("POST /devices/d-1/up HTTP/1.1\r\n"));
        assert!(text.contains("Content-Type: application/json\r\n"));
    }
}
