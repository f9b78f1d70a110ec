//! TCP connections that race the addresses of a host (RFC 8305).
//!
//! hyper's connector divides its timeout among the addresses, so it never reaches a distant host that has many.

use std::{
    io,
    net::SocketAddr,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use hyper::Uri;
use hyper_util::rt::TokioIo;
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};

/// For the name lookup and all attempts together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The head start of an attempt before the next address is tried.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Connector;

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connect = async move {
            let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
            let default_port = if uri.scheme_str() == Some("https") {
                443
            } else {
                80
            };
            let addresses = lookup_host((host, uri.port_u16().unwrap_or(default_port))).await?;
            let stream = connect_to_any(addresses.collect()).await?;
            stream.set_nodelay(true)?;
            Ok(TokioIo::new(stream))
        };
        Box::pin(async { timeout(CONNECT_TIMEOUT, connect).await? })
    }
}

async fn connect_to_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut addresses = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut failure = io::Error::other("the host has no address");
    loop {
        attempts.extend(addresses.next().map(TcpStream::connect));
        match timeout(ATTEMPT_DELAY, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) => return Err(failure),
            Err(_still_connecting) => {},
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn an_address_that_never_answers_does_not_delay_the_next_for_long() {
        let listen = |backlog| {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            socket.listen(backlog).unwrap()
        };
        let (full, open) = (listen(0), listen(8));
        let addresses = [&full, &open].map(|listener| listener.local_addr().unwrap());
        let _filler = TcpStream::connect(addresses[0]).await.unwrap();
        let stream = connect_to_any(addresses.to_vec()).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), addresses[1]);
    }
}
