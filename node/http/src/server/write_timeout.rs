//! A write timeout for connections.
//!
//! hyper limits how slowly a request may arrive, but not how slowly a response may leave. Without
//! this, a client that stops reading would hold its connection slot forever.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Sleep, sleep},
};
use tokio_rustls::server::TlsStream;

use super::read_allowance::ReadAllowance;

/// Linux doubles this value. It would otherwise grow the buffer to megabytes, and wake the writer only after a third has
/// drained.
const DOWNLOAD_SEND_BUFFER_BYTES: usize = 128 << 10;

pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin {
    fn limit_send_buffer(&self);
}

impl Socket for TcpStream {
    fn limit_send_buffer(&self) {
        if let Err(error) =
            rustix::net::sockopt::set_socket_send_buffer_size(self, DOWNLOAD_SEND_BUFFER_BYTES)
        {
            tracing::debug!(%error, "cannot limit the send buffer of a download");
        }
    }
}

impl Socket for Box<TlsStream<TcpStream>> {
    fn limit_send_buffer(&self) {
        self.get_ref().0.limit_send_buffer();
    }
}

/// A stream wrapper whose timer runs only while a write is blocked.
pub(super) struct WriteTimeout<S> {
    stream: S,
    timeout: Duration,
    allowance: ReadAllowance,
    is_buffer_limited: bool,
    stall_timer: Option<Pin<Box<Sleep>>>,
}

impl<S: Socket> WriteTimeout<S> {
    pub(super) const fn new(stream: S, timeout: Duration, allowance: ReadAllowance) -> Self {
        Self {
            stream,
            timeout,
            allowance,
            is_buffer_limited: false,
            stall_timer: None,
        }
    }

    fn poll_timeout<T>(
        &mut self,
        cx: &mut Context<'_>,
        progress: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let allowance = self.allowance.remaining();
        if !self.is_buffer_limited && !allowance.is_zero() {
            self.stream.limit_send_buffer();
            self.is_buffer_limited = true;
        }

        if progress.is_ready() {
            self.stall_timer = None;
            return progress;
        }

        let timeout = self.timeout + allowance;
        let stall_timer = self
            .stall_timer
            .get_or_insert_with(|| Box::pin(sleep(timeout)));
        match stall_timer.as_mut().poll(cx) {
            Poll::Ready(()) => Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: Socket> AsyncWrite for WriteTimeout<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let progress = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.poll_timeout(cx, progress)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let progress = Pin::new(&mut self.stream).poll_flush(cx);
        self.poll_timeout(cx, progress)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let progress = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.poll_timeout(cx, progress)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let progress = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.poll_timeout(cx, progress)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex},
        time::Instant,
    };

    use super::*;

    impl Socket for DuplexStream {
        /// The buffer has a fixed size.
        fn limit_send_buffer(&self) {}
    }

    #[tokio::test(start_paused = true)]
    async fn a_download_at_one_kilobyte_a_second_is_cut_only_after_the_client_stops() {
        let (server, mut client) = duplex(200_000);
        let allowance = ReadAllowance::default();
        let mut server = WriteTimeout::new(server, Duration::from_secs(30), allowance.clone());
        let write = async {
            let chunk = vec![0; 50_000];
            while server.write_all(&chunk).await.is_ok() {
                allowance.add(50_000);
            }
            let failed_at = Instant::now();
            server.shutdown().await.unwrap();
            failed_at
        };
        // As with TCP, the writer sees progress only in large steps.
        let read = async {
            let mut buffer = vec![0; 200_000];
            for _ in 0..10 {
                sleep(Duration::from_secs(200)).await;
                client.read_exact(&mut buffer).await.unwrap();
            }
            Instant::now()
        };

        let (failed_at, stopped_at) = tokio::join!(write, read);
        assert_eq!((failed_at - stopped_at).as_secs(), 630);
    }
}
