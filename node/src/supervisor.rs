//! The reaction of a node to a panic in a long-lived task.

use std::{env, process};

use umbel_core::supervision::Supervisor;

pub(crate) fn install() {
    let supervisor = Supervisor {
        stop_node: |task| {
            tracing::error!(
                task,
                "fatal error: the node exits because a critical task panicked"
            );
            // A graceful shutdown could wait for the dead task forever.
            process::exit(1);
        },
        report_restart: |task| tracing::error!(task, "a task panicked; restarting it"),
        failing_task: env::var_os("UMBEL_PANIC_IN").and_then(|name| name.into_string().ok()),
    };
    supervisor.install();
}
