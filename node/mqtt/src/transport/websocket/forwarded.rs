//! The client address from a reverse proxy: `X-Forwarded-For`, or `Forwarded` (RFC 7239).

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use tokio_tungstenite::tungstenite::http::{HeaderMap, header::FORWARDED};

const X_FORWARDED_FOR: &str = "x-forwarded-for";

/// Returns the last address in the header, which the nearest proxy appended. Returns the
/// unspecified address if the proxy hides it, and `None` without a header. Use only behind a
/// trusted proxy.
pub(super) fn client(headers: &HeaderMap) -> Option<IpAddr> {
    let last_header = |name| headers.get_all(name).iter().next_back();
    let value = last_header(X_FORWARDED_FOR).or_else(|| last_header(FORWARDED.as_str()))?;
    let hop = value.to_str().unwrap_or_default().rsplit(',').next();
    let hop = hop.unwrap_or_default().trim();

    let pairs = hop.split(';').map(str::trim);
    let for_pair = pairs
        .filter_map(|pair| pair.split_once('='))
        .find(|(name, _)| name.eq_ignore_ascii_case("for"));
    let node = for_pair.map_or(hop, |(_, node)| node).trim_matches('"');

    let address = node
        .parse::<SocketAddr>()
        .map(|address| address.ip())
        .or_else(|_| node.trim_matches(['[', ']']).parse());
    Some(
        address.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |address| {
            address.to_canonical()
        }),
    )
}

#[cfg(test)]
mod tests {
    use tokio_tungstenite::tungstenite::http::HeaderValue;

    use super::*;

    #[test]
    fn the_last_forwarded_address_is_used() {
        for (name, value, expected) in [
            ("x-forwarded-for", "203.0.113.5", "203.0.113.5"),
            ("x-forwarded-for", "127.0.0.1, 203.0.113.5", "203.0.113.5"),
            ("x-forwarded-for", "2001:db8::1", "2001:db8::1"),
            ("x-forwarded-for", "203.0.113.5:4711", "203.0.113.5"),
            ("x-forwarded-for", "", "0.0.0.0"),
            (
                "forwarded",
                "for=127.0.0.1, For=\"[2001:db8::1]:80\";proto=http",
                "2001:db8::1",
            ),
            ("forwarded", "proto=https;for=10.0.0.1", "10.0.0.1"),
            ("forwarded", "for=_hidden", "0.0.0.0"),
        ] {
            let mut headers = HeaderMap::new();
            headers.append(name, HeaderValue::from_static("127.0.0.1"));
            headers.append(name, HeaderValue::from_static(value));
            assert_eq!(client(&headers), expected.parse().ok(), "{name}: {value}");
        }
        assert_eq!(client(&HeaderMap::new()), None);
    }
}
