//! Runs clients in a node's network namespace, where its loopback address is reachable.

use std::{sync::mpsc, thread};

use anyhow::Result;
use tokio::{runtime::Handle, sync::oneshot};
use umbel_testbed::Namespace;

/// A runtime whose sockets are in a namespace; ends when dropped.
pub(super) struct NamespaceRuntime {
    pub(super) runtime: Handle,
    _shutdown: oneshot::Sender<()>,
}

impl NamespaceRuntime {
    /// Starts a thread in that namespace.
    pub(super) fn start(namespace: &Namespace) -> Result<Self> {
        let namespace = namespace.clone();
        let (shutdown, on_shutdown) = oneshot::channel();
        let (handle_sender, handle_receiver) = mpsc::channel();

        thread::spawn(move || {
            let build_runtime = || {
                namespace.enter()?;
                let mut runtime = tokio::runtime::Builder::new_current_thread();
                anyhow::Ok(runtime.enable_all().build()?)
            };
            let runtime = build_runtime();
            let result = runtime.as_ref().map(|runtime| runtime.handle().clone());
            let result = handle_sender.send(result.map_err(ToString::to_string));
            if let (Ok(()), Ok(runtime)) = (result, runtime) {
                // Ends when the other side is dropped.
                drop(runtime.block_on(on_shutdown));
            }
        });

        let runtime = handle_receiver.recv()?.map_err(anyhow::Error::msg)?;
        Ok(Self {
            runtime,
            _shutdown: shutdown,
        })
    }
}
