//! Fuzzes the decoder of WebSocket frames. The first byte is the size of each read.
#![no_main]

mod seeding;

// The decoder is private to its crate, and depends on nothing there.
#[expect(dead_code, reason = "the encoder is not fuzzed")]
#[path = "../../../node/mqtt/src/transport/websocket/frames.rs"]
mod frames;

use bytes::BytesMut;
use frames::{FrameDecoder, WebSocketEnd};

fn decode(stream: &[u8], read_bytes: usize) -> (Vec<u8>, BytesMut, Option<WebSocketEnd>) {
    let mut decoder = FrameDecoder::default();
    let mut payload = Vec::new();
    let mut responses = BytesMut::new();
    for read in stream.chunks(read_bytes) {
        let mut buffer = read.to_vec();
        let length = decoder.decode(&mut buffer, &mut responses);
        payload.extend_from_slice(&buffer[..length]);
    }
    (payload, responses, decoder.ended())
}

// Invariant: the result does not depend on how the network splits the stream.
libfuzzer_sys::fuzz_target!(init: seeding::init(), |data: &[u8]| {
    if let Some((size, stream)) = data.split_first() {
        let read_bytes = usize::from(*size) + 1;
        assert_eq!(decode(stream, read_bytes), decode(stream, usize::MAX));
    }
});
