//! A WebSocket as a stream of bytes.

use std::{
    io,
    os::fd::BorrowedFd,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::frames::{self, FrameDecoder, WebSocketEnd};
use crate::connection::Stream;

/// Maximum size of an outgoing message. One poll rarely writes more.
const MESSAGE_BYTES: usize = 64 * 1024;

/// Hides message boundaries, which have no meaning for MQTT (MQTT-6.0.0-2).
pub(crate) struct WebSocketBytes<S> {
    stream: S,
    decoder: FrameDecoder,
    /// Encoded frames that are not written yet.
    out: BytesMut,
    /// The Close frame is queued or sent.
    is_closing: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> WebSocketBytes<S> {
    /// Wraps a stream after its handshake.
    pub(super) fn new(stream: S) -> Self {
        Self {
            stream,
            decoder: FrameDecoder::default(),
            out: BytesMut::new(),
            is_closing: false,
        }
    }

    /// Ready when the socket has taken every frame.
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.out.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.out))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.out.advance(written);
        }
        self.out = BytesMut::new(); // an idle connection keeps no buffer
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for WebSocketBytes<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            // Flush control responses. The rest is written on the next poll.
            let _is_drained = this.poll_drain(cx)?;
            if let Some(reason) = this.decoder.ended() {
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, reason)));
            }

            let mut raw = ReadBuf::new(buffer.initialize_unfilled());
            ready!(Pin::new(&mut this.stream).poll_read(cx, &mut raw))?;
            let received = raw.filled_mut();
            if received.is_empty() {
                return Poll::Ready(Ok(()));
            }

            let payload_len = this.decoder.decode(received, &mut this.out);
            if payload_len > 0 {
                buffer.advance(payload_len);
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for WebSocketBytes<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.is_closing || this.decoder.ended().is_some() {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }

        ready!(this.poll_drain(cx))?;
        let bytes = bytes.get(..MESSAGE_BYTES).unwrap_or(bytes);
        frames::put_message(&mut this.out, bytes);
        // The rest goes with the next write or flush.
        let _is_drained = this.poll_drain(cx)?;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_drain(cx))?;
        Pin::new(&mut this.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.is_closing {
            this.is_closing = true;
            // If the client sent a Close frame, it has already been answered.
            if this.decoder.ended().is_none() {
                frames::put_close(&mut this.out);
            }
        }
        ready!(this.poll_drain(cx))?;
        Pin::new(&mut this.stream).poll_shutdown(cx)
    }
}

impl<S: Stream> Stream for WebSocketBytes<S> {
    fn socket(&self) -> Option<BorrowedFd<'_>> {
        self.stream.socket()
    }
}

/// Extracts the WebSocket-level cause from a read error.
pub(crate) fn ended(error: &io::Error) -> Option<WebSocketEnd> {
    error.get_ref()?.downcast_ref::<WebSocketEnd>().copied()
}
