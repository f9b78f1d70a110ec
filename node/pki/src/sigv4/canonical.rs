//! The canonical form of a request, which client and server derive identically.

use std::fmt::Write as _;

use http::{HeaderValue, header, request::Parts};

/// The canonical request; `body_hash` is that of the body.
pub(super) fn request(request: &Parts, signed_headers: &[&str], body_hash: &str) -> String {
    let path = path(request.uri.path());
    let query = query(request.uri.query().unwrap_or_default());
    let mut text = format!("{}\n{path}\n{query}\n", request.method);
    for name in signed_headers {
        text.push_str(name);
        text.push(':');
        text.push_str(&values(request, name));
        text.push('\n');
    }

    text.push('\n');
    text.push_str(&signed_headers.join(";"));
    text.push('\n');
    text.push_str(body_hash);
    text
}

/// Normalizes empty and dot segments, and percent-encodes the path a second time.
fn path(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {},
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }

    let trailing_slash = if path.ends_with('/') && !parts.is_empty() {
        "/"
    } else {
        ""
    };
    percent_encode_bytes(
        format!("/{}{trailing_slash}", parts.join("/")).as_bytes(),
        b"/",
    )
}

/// The parameters in the order of their encoded names and values.
fn query(query: &str) -> String {
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    let pairs = pairs.map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        (
            percent_encode_bytes(&percent_decode_bytes(name), b""),
            percent_encode_bytes(&percent_decode_bytes(value), b""),
        )
    });
    let mut pairs: Vec<_> = pairs.collect();
    pairs.sort_unstable();
    let pairs = pairs.iter().map(|(name, value)| format!("{name}={value}"));
    pairs.collect::<Vec<_>>().join("&")
}

/// Joins all values of a header, with whitespace collapsed.
fn values(request: &Parts, name: &str) -> String {
    let headers = request.headers.get_all(name).into_iter();
    let normalize = |value: &HeaderValue| {
        let text = String::from_utf8_lossy(value.as_bytes());
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    let values: Vec<_> = headers.map(normalize).collect();

    if values.is_empty() && name == header::HOST.as_str() {
        return request
            .uri
            .authority()
            .map_or("", |name| name.as_str())
            .to_owned();
    }
    values.join(",")
}

/// Encodes all but the unreserved characters of RFC 3986.
pub fn percent_encode(text: &str) -> String {
    percent_encode_bytes(text.as_bytes(), b"")
}

/// Decodes `%XX`, and leaves `+` as it is.
pub fn percent_decode(text: &str) -> String {
    String::from_utf8_lossy(&percent_decode_bytes(text)).into_owned()
}

fn percent_encode_bytes(bytes: &[u8], unescaped: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for byte in bytes {
        if byte.is_ascii_alphanumeric() || b"-_.~".contains(byte) || unescaped.contains(byte) {
            text.push(char::from(*byte));
        } else {
            write!(text, "%{byte:02X}").expect("writing to a String cannot fail");
        }
    }
    text
}

fn percent_decode_bytes(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, tail)) = rest.split_first() {
        let escaped = tail.split_first_chunk().filter(|_| *first == b'%');
        let escaped = escaped.and_then(|(digits, tail)| Some((parse_hex_byte(*digits)?, tail)));
        let (next, remaining) = escaped.unwrap_or((*first, tail));
        bytes.push(next);
        rest = remaining;
    }
    bytes
}

fn parse_hex_byte(digits: [u8; 2]) -> Option<u8> {
    let digits = std::str::from_utf8(&digits).ok()?;
    u8::from_str_radix(digits, 16).ok()
}
