//! The `umbel` program with two additions for `umbel-loadtest large-node`: one listener also accepts
//! in-memory streams, and a probe measures the pauses of the runtime. It is not shipped.

mod acceptor;
mod pauses;
mod stream;
mod tunnel;

use std::{io, process::ExitCode, thread};

use tikv_jemallocator::Jemalloc;
use umbel_node::{compose::Node, config::Config};
use umbel_testbed::tunnel::{LISTENER, THREAD_NAME};

use self::acceptor::MemoryAcceptor;

#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

fn main() -> io::Result<ExitCode> {
    umbel_node::main_with(|config, node| exit_on_error(attach(config, node)))
}

fn attach(config: &Config, node: &mut Node) -> io::Result<()> {
    let acceptor = MemoryAcceptor::new();
    let address = node
        .mqtt_listeners()
        .attach(LISTENER, acceptor.clone(), config.mqtt.max_connections)
        .ok_or_else(|| io::Error::other(format!("there is no TCP or TLS listener `{LISTENER}`")))?;
    tunnel::listen(address, acceptor)?;
    pauses::start()
}

/// Starts a thread whose CPU time does not count as the node's.
fn start_thread(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    let builder = thread::Builder::new().name(THREAD_NAME.to_owned());
    builder.spawn(|| exit_on_error(work())).map(drop)
}

#[expect(clippy::print_stderr, reason = "standard error is the node's log")]
fn exit_on_error(result: io::Result<()>) {
    if let Err(error) = result {
        eprintln!("cannot serve in-memory streams: {error}");
        std::process::exit(1);
    }
}
