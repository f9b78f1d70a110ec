//! Reads a client's TLS record size limit from its `ClientHello`.
//!
//! Small devices have receive buffers of a few KiB and announce this in an extension. rustls
//! neither reads nor acknowledges the two extensions, but a server may always send smaller records.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum number of `ClientHello` bytes to inspect. With a session ticket and a post-quantum key
/// it has about 2 KiB.
const SEEN_BYTES_MAX: usize = 8 * 1024;

/// `max_fragment_length` (RFC 6066, 4).
const MAX_FRAGMENT_LENGTH: u16 = 1;
/// `record_size_limit` (RFC 8449, 4).
const RECORD_SIZE_LIMIT: u16 = 28;
/// Smallest limit of RFC 8449.
const LIMIT_MIN: u16 = 64;

/// A stream that remembers the start of what was read from it.
pub(super) struct RecordingStream<'a, S> {
    stream: &'a mut S,
    pub(super) recorded: Vec<u8>,
}

impl<'a, S> RecordingStream<'a, S> {
    pub(super) const fn new(stream: &'a mut S) -> Self {
        Self {
            stream,
            recorded: Vec::new(),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RecordingStream<'_, S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let filled_before = buffer.filled().len();
        let result = Pin::new(&mut *this.stream).poll_read(cx, buffer);
        let received = buffer.filled().get(filled_before..).unwrap_or_default();
        let remaining_bytes = SEEN_BYTES_MAX.saturating_sub(this.recorded.len());
        this.recorded
            .extend_from_slice(received.get(..remaining_bytes).unwrap_or(received));
        result
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RecordingStream<'_, S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.get_mut().stream).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.get_mut().stream).poll_shutdown(cx)
    }
}

/// Returns the maximum record payload that the `ClientHello` requests, if any.
pub(super) fn parse_record_limit(records: &[u8]) -> Option<usize> {
    let hello = handshake(records);
    let mut rest = hello.as_slice();

    // type and length, version and random
    take(&mut rest, 4 + 2 + 32)?;
    let session_id_len = usize::from(*take(&mut rest, 1)?.first()?);
    take(&mut rest, session_id_len)?;
    let cipher_suites_len = take_u16(&mut rest)?;
    take(&mut rest, usize::from(cipher_suites_len))?;
    let compressions_len = usize::from(*take(&mut rest, 1)?.first()?);
    take(&mut rest, compressions_len)?;
    take_u16(&mut rest)?;

    let mut min_limit = None;
    while let Some(extension_type) = take_u16(&mut rest) {
        let Some(value) = take_u16(&mut rest).and_then(|len| take(&mut rest, usize::from(len)))
        else {
            break;
        };
        let payload_limit = match (extension_type, value) {
            (MAX_FRAGMENT_LENGTH, [code @ 1..=4]) => Some(256 << code),
            // In TLS 1.3 the limit counts one byte behind the payload.
            (RECORD_SIZE_LIMIT, &[high, low]) => Some(u16::from_be_bytes([high, low]))
                .filter(|limit| *limit >= LIMIT_MIN)
                .map(|limit| usize::from(limit) - 1),
            _ => None,
        };
        min_limit = payload_limit.into_iter().chain(min_limit).min();
    }
    min_limit
}

/// Concatenates the payloads of the handshake records.
fn handshake(mut records: &[u8]) -> Vec<u8> {
    let mut message = Vec::new();
    // type and version, then the length
    while take(&mut records, 3).is_some_and(|head| head.first() == Some(&22)) {
        let Some(len) = take_u16(&mut records) else {
            break;
        };
        let len = usize::from(len).min(records.len());
        message.extend_from_slice(take(&mut records, len).unwrap_or_default());
    }
    message
}

fn take<'a>(bytes: &mut &'a [u8], count: usize) -> Option<&'a [u8]> {
    let (head, rest) = bytes.split_at_checked(count)?;
    *bytes = rest;
    Some(head)
}

fn take_u16(bytes: &mut &[u8]) -> Option<u16> {
    let (head, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u16::from_be_bytes(*head))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn hello(extensions: &[u8], record: usize) -> Vec<u8> {
        let len = u16::try_from(extensions.len())
            .expect("short")
            .to_be_bytes();
        let body = [
            &[3, 3][..],
            &[7; 32],
            &[2, 9, 9],
            &[0, 4, 0x13, 1, 0x13, 2],
            &[1, 0],
            &len,
            extensions,
        ]
        .concat();
        let len = u8::try_from(body.len()).expect("short");
        let message = [&[1, 0, 0, len][..], &body].concat();
        let records = message.chunks(record).map(|part| {
            let len = u8::try_from(part.len()).expect("short");
            [&[22, 3, 1, 0, len][..], part].concat()
        });
        records.collect::<Vec<_>>().concat()
    }

    #[test]
    fn both_extensions_are_read_wherever_the_message_is_cut() {
        let name = [0, 0, 0, 3, b'a', b'b', b'c'];
        for record_size in [3, 20, 200] {
            let limit = |extensions: &[u8]| parse_record_limit(&hello(extensions, record_size));
            assert_eq!(limit(&name), None);
            assert_eq!(limit(&[&name[..], &[0, 1, 0, 1, 1]].concat()), Some(512));
            assert_eq!(limit(&[0, 1, 0, 1, 4]), Some(4_096));
            assert_eq!(limit(&[0, 1, 0, 1, 5]), None);
            assert_eq!(limit(&[0, 28, 0, 2, 4, 1]), Some(1_024));
            assert_eq!(limit(&[0, 28, 0, 2, 0, 9]), None);
            assert_eq!(limit(&[0, 28, 0, 2, 8, 0, 0, 1, 0, 1, 2]), Some(1_024));
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in vec(any::<u8>(), 0..200)) {
            parse_record_limit(&bytes);
            parse_record_limit(&[&[22, 3, 1, 0, 200][..], &bytes].concat());
        }
    }
}
