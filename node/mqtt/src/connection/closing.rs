//! Closes a connection: notifies the session immediately, sends DISCONNECT if possible, and closes
//! the socket last.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncWriteExt, ReadBuf};

use super::{Connection, Stream};
use crate::{
    close::{Close, CloseCause},
    driver::{Admission, SessionDriver},
    edge::ServerContext,
    packet::{Disconnect, Packet, PacketKind},
    reason::ReasonCode,
};

/// Maximum number of bytes to discard while lingering.
const LINGER_BYTES: usize = 256 * 1024;

/// The closes that a network outage causes for a whole fleet at once. Unlike a [`Close`], it fits
/// into the padding of a connection.
#[derive(Clone, Copy)]
pub(super) enum Loss {
    Broken,
    Silent,
}

impl Loss {
    pub(super) fn close(self) -> Close {
        match self {
            Self::Broken => Close::silent(CloseCause::ConnectionLost),
            Self::Silent => {
                Close::with_reason(ReasonCode::KeepAliveTimeout, CloseCause::KeepAliveTimeout)
            },
        }
    }
}

impl<S: Stream, G: Admission> Connection<S, G> {
    /// Like [`Self::poll`], but waits for its turn in a mass disconnect. Any wake-up ends that wait,
    /// so it delays no takeover, message or shutdown.
    pub(super) fn poll_with_deferred_close(&mut self, cx: &mut Context<'_>) -> Poll<Close> {
        if let Some(loss) = self.registration.as_ref().and_then(|entry| entry.loss) {
            return Poll::Ready(loss.close());
        }

        let close = ready!(self.poll(cx));
        let loss = [Loss::Broken, Loss::Silent]
            .into_iter()
            .find(|loss| loss.close() == close);
        if loss.is_some()
            && let Some(entry) = &mut self.registration
            && self.context.registry.close_pacer.defer(entry.slot)
        {
            entry.loss = loss;
            return Poll::Pending;
        }
        Poll::Ready(close)
    }

    /// Closes the connection. Buffered responses are written before the DISCONNECT.
    pub(super) async fn close(mut self, close: Close) {
        // Closing can take seconds, and other connections must not wait for it.
        self.read_handle = None;
        self.context
            .record_close(close, &self.peer, self.session.client());
        let send_disconnect = close.send_disconnect && self.out.version().is_v5();
        if send_disconnect && close.reason.is_allowed_in(PacketKind::Disconnect) {
            let mut disconnect = Disconnect::new(close.reason);
            if close.cause == CloseCause::Moved {
                disconnect.server_reference = self.session.server_reference();
            }
            // Fails only if the client's maximum packet size is too small for it.
            let _is_pushed = self.out.push(&Packet::Disconnect(Box::new(disconnect)));
        }

        let is_socket_dead = matches!(
            close.cause,
            CloseCause::ConnectionLost | CloseCause::WriteStalled
        );
        let Self {
            mut stream,
            session,
            registration,
            context,
            out,
            written_bytes,
            ..
        } = self;

        // Start closing the session before sending DISCONNECT. The client may reconnect elsewhere
        // immediately, and must not appear to be still connected here.
        let mut session_close = session.close(close);
        let is_session_closed =
            poll_fn(|cx| Poll::Ready(session_close.as_mut().poll(cx).is_ready())).await;

        let mut unwritten = out.bytes().get(written_bytes..).unwrap_or_default();
        if !is_socket_dead {
            // Do not block: a client that does not read must not delay the recording of its
            // disconnect.
            let sent_bytes = write_nonblocking(&mut stream, unwritten).await;
            context.counters.bytes_out.increment(sent_bytes as u64);
            unwritten = unwritten.get(sent_bytes..).unwrap_or_default();
        }

        if !is_session_closed {
            session_close.await;
        }
        drop(registration);
        if !is_socket_dead {
            shut_down_gracefully(stream, unwritten, send_disconnect, &context).await;
        }
    }
}

/// Writes as much as possible without blocking and returns the byte count. Errors are left to
/// [`shut_down_gracefully`].
async fn write_nonblocking<S: Stream>(stream: &mut S, bytes: &[u8]) -> usize {
    poll_fn(|cx| {
        let mut written = 0;
        while let Some(rest @ [_, ..]) = bytes.get(written..) {
            match Pin::new(&mut *stream).poll_write(cx, rest) {
                Poll::Ready(Ok(count)) if count > 0 => written += count,
                Poll::Ready(_) | Poll::Pending => break,
            }
        }
        let _is_flushed = Pin::new(&mut *stream).poll_flush(cx);
        Poll::Ready(written)
    })
    .await
}

/// Writes the remaining bytes, shuts down the write side and lingers. Closing a socket with unread
/// input resets the connection, which would discard the last packet.
pub(super) async fn shut_down_gracefully<S: Stream, G>(
    mut stream: S,
    unwritten: &[u8],
    should_drain: bool,
    context: &Arc<ServerContext<G>>,
) {
    let shutdown = async {
        stream.write_all(unwritten).await?;
        stream.flush().await?;
        stream.shutdown().await?;
        if should_drain {
            discard_input(&mut stream).await?;
        }
        std::io::Result::Ok(())
    };

    // Errors do not matter, because the session is already closed.
    drop(tokio::time::timeout(context.limits.linger_timeout, shutdown).await);
}

/// Discards input until EOF or `LINGER_BYTES`.
async fn discard_input<S: Stream>(stream: &mut S) -> std::io::Result<()> {
    let mut remaining_bytes = LINGER_BYTES;
    while remaining_bytes > 0 {
        let bytes_read = poll_fn(|cx| {
            super::scratch::with_read_buffer(|bytes| {
                let mut buffer = ReadBuf::new(bytes);
                Pin::new(&mut *stream)
                    .poll_read(cx, &mut buffer)
                    .map_ok(|()| buffer.filled().len())
            })
        })
        .await?;
        if bytes_read == 0 {
            break;
        }
        remaining_bytes = remaining_bytes.saturating_sub(bytes_read);
    }
    Ok(())
}
