//! PROXY protocol versions 1 and 2 (HAProxy's specification, 2.1 and 2.2), with which a load
//! balancer reports the client's address. nginx sends only version 1.
//!
//! A listener that enables it requires the header on every connection, because any client could
//! forge an optional one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt};

const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";

/// Longest address part taken, extensions included. HAProxy sends a few hundred bytes at most.
const ADDRESS_BYTES_MAX: usize = 1_024;

/// The start of a version 1 header, which is a line of text.
const TEXT_START: &[u8] = b"PROXY ";
/// Maximum length of a version 1 header, including CRLF.
const TEXT_BYTES_MAX: usize = 107;

const FAMILY_IPV4: u8 = 0x1;
const FAMILY_IPV6: u8 = 0x2;
const TRANSPORT_STREAM: u8 = 0x1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Header {
    /// A proxied client connection.
    Proxied {
        /// The client's address.
        source: SocketAddr,
        /// The load balancer address that the client connected to.
        target: SocketAddr,
    },
    /// A proxied connection whose source the load balancer does not know.
    Unknown,
    /// The balancer's own connection, as for a health check.
    Local,
}

#[derive(Debug, Error)]
pub(crate) enum ProxyError {
    #[error("connection ended within the proxy header")]
    Io(#[source] std::io::Error),
    #[error("no proxy protocol header")]
    Signature,
    #[error("proxy protocol version or command is not supported")]
    Command,
    #[error("proxy header is longer than {ADDRESS_BYTES_MAX} bytes")]
    TooLong,
    #[error("proxy header is shorter than its address")]
    TooShort,
    #[error("proxy header holds no stream address")]
    Family,
}

/// Reads a header, and not a byte more.
pub(crate) async fn read_header<S: AsyncRead + Unpin>(
    stream: &mut S,
) -> Result<Header, ProxyError> {
    let mut signature = [0; SIGNATURE.len()];
    stream
        .read_exact(&mut signature)
        .await
        .map_err(ProxyError::Io)?;
    if signature.starts_with(TEXT_START) {
        return read_text(stream, signature.to_vec()).await;
    }
    if signature != SIGNATURE {
        return Err(ProxyError::Signature);
    }

    let mut head = [0; 4];
    stream.read_exact(&mut head).await.map_err(ProxyError::Io)?;
    let (command, len) = parse_head(head)?;

    let mut address_bytes = [0; ADDRESS_BYTES_MAX];
    let address_bytes = address_bytes.get_mut(..len).ok_or(ProxyError::TooLong)?;
    stream
        .read_exact(address_bytes)
        .await
        .map_err(ProxyError::Io)?;
    match command {
        Command::Local => Ok(Header::Local),
        Command::Proxy { family } => parse_address(family, address_bytes),
    }
}

/// Reads the rest of the line byte by byte, so that no later byte is consumed.
async fn read_text<S: AsyncRead + Unpin>(
    stream: &mut S,
    mut line: Vec<u8>,
) -> Result<Header, ProxyError> {
    while !line.ends_with(b"\r\n") {
        if line.len() >= TEXT_BYTES_MAX {
            return Err(ProxyError::TooLong);
        }
        line.push(stream.read_u8().await.map_err(ProxyError::Io)?);
    }
    let text = std::str::from_utf8(&line).map_err(|_not_utf8| ProxyError::Family)?;
    parse_text(text.trim_end()).ok_or(ProxyError::Family)
}

/// `PROXY TCP4 {source} {destination} {source port} {destination port}`, or `PROXY UNKNOWN`.
fn parse_text(line: &str) -> Option<Header> {
    let mut fields = line.split(' ').skip(1);
    let is_v6 = match fields.next()? {
        "UNKNOWN" => return Some(Header::Unknown),
        "TCP4" => false,
        "TCP6" => true,
        _ => return None,
    };

    let source: IpAddr = fields.next()?.parse().ok()?;
    let destination: IpAddr = fields.next()?.parse().ok()?;
    let ports = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);

    let is_at_end = fields.next().is_none();
    let matches_family = source.is_ipv6() == is_v6 && destination.is_ipv6() == is_v6;
    (is_at_end && matches_family).then(|| proxied(source, destination, ports))
}

fn proxied(source: IpAddr, target: IpAddr, (source_port, target_port): (u16, u16)) -> Header {
    Header::Proxied {
        source: SocketAddr::new(source.to_canonical(), source_port),
        target: SocketAddr::new(target.to_canonical(), target_port),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Command {
    Local,
    Proxy { family: u8 },
}

fn parse_head([command, family, high, low]: [u8; 4]) -> Result<(Command, usize), ProxyError> {
    let len = usize::from(u16::from_be_bytes([high, low]));
    if len > ADDRESS_BYTES_MAX {
        return Err(ProxyError::TooLong);
    }
    let command = match command {
        0x20 => Command::Local,
        0x21 => Command::Proxy { family },
        _ => return Err(ProxyError::Command),
    };
    Ok((command, len))
}

fn parse_address(family: u8, bytes: &[u8]) -> Result<Header, ProxyError> {
    if family == 0 {
        return Ok(Header::Unknown); // UNSPEC
    }
    if family & 0x0F != TRANSPORT_STREAM {
        return Err(ProxyError::Family);
    }

    let (source, target, rest): (IpAddr, IpAddr, _) = match family >> 4 {
        FAMILY_IPV4 => {
            let (source, rest) = take::<4>(bytes)?;
            let (target, rest) = take::<4>(rest)?;
            let addresses = [source, target].map(Ipv4Addr::from);
            (addresses[0].into(), addresses[1].into(), rest)
        },
        FAMILY_IPV6 => {
            let (source, rest) = take::<16>(bytes)?;
            let (target, rest) = take::<16>(rest)?;
            let addresses = [source, target].map(Ipv6Addr::from);
            (addresses[0].into(), addresses[1].into(), rest)
        },
        _ => return Err(ProxyError::Family),
    };

    let (source_port, rest) = take::<2>(rest)?;
    let (target_port, _) = take::<2>(rest)?;
    let ports = (
        u16::from_be_bytes(source_port),
        u16::from_be_bytes(target_port),
    );
    Ok(proxied(source, target, ports))
}

fn take<const N: usize>(bytes: &[u8]) -> Result<([u8; N], &[u8]), ProxyError> {
    let (head, rest) = bytes.split_first_chunk::<N>().ok_or(ProxyError::TooShort)?;
    Ok((*head, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(command: u8, family: u8, address: &[u8]) -> Vec<u8> {
        let len = u16::try_from(address.len()).expect("short").to_be_bytes();
        [&SIGNATURE[..], &[command, family], &len, address].concat()
    }

    fn for_client(source: &str, target: &str) -> Header {
        Header::Proxied {
            source: source.parse().expect("an address"),
            target: target.parse().expect("an address"),
        }
    }

    const V4: [u8; 12] = [10, 1, 2, 3, 10, 0, 0, 1, 0x12, 0x34, 0x07, 0x5B];

    async fn read(bytes: &[u8]) -> Result<(Header, Vec<u8>), ProxyError> {
        let mut rest = bytes;
        let header = read_header(&mut rest).await?;
        Ok((header, rest.to_vec()))
    }

    #[tokio::test]
    async fn addresses_of_both_families_are_read_and_nothing_after_them() {
        let with_extension = [&V4[..], &[0x04, 0, 1, 9]].concat();
        let bytes = [header(0x21, 0x11, &with_extension), b"MQTT".to_vec()].concat();
        let (header_read, rest) = read(&bytes).await.expect("valid");
        assert_eq!(header_read, for_client("10.1.2.3:4660", "10.0.0.1:1883"));
        assert_eq!(rest, b"MQTT");

        let mut v6 = [0; 36];
        v6[15] = 1;
        v6[33] = 80;
        let (header_read, _) = read(&header(0x21, 0x21, &v6)).await.expect("valid");
        assert_eq!(header_read, for_client("[::1]:80", "[::]:0"));
    }

    #[tokio::test]
    async fn a_version_1_header_is_parsed() {
        for (line, source, target) in [
            (
                "TCP4 10.1.2.3 10.0.0.1 4660 1883",
                "10.1.2.3:4660",
                "10.0.0.1:1883",
            ),
            (
                "TCP6 2001:db8::1 ::1 80 1883",
                "[2001:db8::1]:80",
                "[::1]:1883",
            ),
        ] {
            let bytes = format!("PROXY {line}\r\nMQTT");
            let (header_read, rest) = read(bytes.as_bytes()).await.expect("valid");
            assert_eq!(header_read, for_client(source, target));
            assert_eq!(rest, b"MQTT");
        }
        let unknown = read(b"PROXY UNKNOWN\r\n").await.expect("valid");
        assert_eq!(unknown.0, Header::Unknown);
    }

    #[tokio::test]
    async fn a_health_check_is_local_and_an_unknown_source_is_not() {
        for (bytes, expected) in [
            (header(0x20, 0x00, &[]), Header::Local),
            (header(0x20, 0x11, &V4), Header::Local),
            (header(0x21, 0x00, &[1]), Header::Unknown),
        ] {
            assert_eq!(read(&bytes).await.expect("valid").0, expected);
        }
    }

    #[tokio::test]
    async fn anything_else_is_refused() {
        let mut forged = header(0x21, 0x11, &V4);
        forged[3] = b'X';
        let too_long = [&SIGNATURE[..], &[0x21, 0x11, 0xFF, 0xFF]].concat();
        let bad = [
            forged,
            b"PROXY TCP4 10.1.2.3 10.0.0.1 1\r\n".to_vec(),
            b"PROXY TCP4 ::1 ::1 1 2\r\n".to_vec(),
            b"PROXY TCP4 10.1.2.3 10.0.0.1 1 70000\r\n".to_vec(),
            b"PROXY UDP4 10.1.2.3 10.0.0.1 1 2\r\n".to_vec(),
            b"PROXY TCP4 10.1.2.3 10.0.0.1 1 2\n".to_vec(),
            [&b"PROXY UNKNOWN "[..], &[b'x'; 200], b"\r\n"].concat(),
            vec![
                0x10, 0x0C, 0, 4, b'M', b'Q', b'T', b'T', 4, 2, 0, 60, 0, 0, 0, 0, 0,
            ],
            header(0x11, 0x11, &V4),
            header(0x22, 0x11, &V4),
            header(0x21, 0x12, &V4),
            header(0x21, 0x31, &[0; 216]),
            header(0x21, 0x11, &V4[..11]),
            header(0x21, 0x21, &V4),
            too_long,
            header(0x21, 0x11, &V4)[..20].to_vec(),
            SIGNATURE.to_vec(),
            Vec::new(),
        ];
        for bytes in bad {
            assert!(read(&bytes).await.is_err(), "{bytes:?}");
        }
    }
}
