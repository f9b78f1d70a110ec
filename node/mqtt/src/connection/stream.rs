//! The byte stream of a connection, and the socket below it.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::server::TlsStream;

/// A bidirectional byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    /// Asks the kernel whether the socket is ready, because tokio may not know it yet. A stream in
    /// memory has no such delay, and returns `false`.
    fn is_socket_ready(&self, _interest: PollFlags) -> bool {
        false
    }
}

impl Stream for TcpStream {
    fn is_socket_ready(&self, interest: PollFlags) -> bool {
        let mut sockets = [PollFd::new(self, interest)];
        poll(&mut sockets, Some(&Timespec::default())).is_ok()
            && sockets[0].revents().contains(interest)
    }
}

impl<S: Stream> Stream for TlsStream<S> {
    fn is_socket_ready(&self, interest: PollFlags) -> bool {
        self.get_ref().0.is_socket_ready(interest)
    }
}
