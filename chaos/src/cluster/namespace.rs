//! Runs clients in a node's network namespace, where its loopback address is reachable.

use std::{sync::mpsc, thread};

use anyhow::Result;
use tokio::{runtime::Handle, sync::oneshot};
use umbel_testbed::Namespace;

/// A runtime whose sockets are in a namespace; ends when dropped.
pub(super) struct NamespaceRuntime {
    pub(super) runtime: Handle,
    _end: oneshot::Sender<()>,
}

impl NamespaceRuntime {
    /// Starts a thread in that namespace.
    pub(super) fn start(namespace: &Namespace) -> Result<Self> {
        let namespace = namespace.clone();
        let (end, ended) = oneshot::channel();
        let (started, handle) = mpsc::channel();
        thread::spawn(move || {
            let entered = || {
                namespace.enter()?;
                let mut runtime = tokio::runtime::Builder::new_current_thread();
                anyhow::Ok(runtime.enable_all().build()?)
            };
            let runtime = entered();
            let told = runtime.as_ref().map(|runtime| runtime.handle().clone());
            let told = started.send(told.map_err(ToString::to_string));
            if let (Ok(()), Ok(runtime)) = (told, runtime) {
                // Ends when the other side is dropped.
                drop(runtime.block_on(ended));
            }
        });
        let runtime = handle.recv()?.map_err(anyhow::Error::msg)?;
        Ok(Self { runtime, _end: end })
    }
}
