//! Starts and restarts a node with the same configuration, data and namespace.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result};

use crate::{Namespace, Outcome, Process, outcome};

/// The configuration of a node with one plain listener, `mqtt`, on any free port.
pub fn single_node_config(data: &Path) -> String {
    format!(
        "[node]\ndata_dir = \"{}\"\n[http]\nbind = \"127.0.0.1:0\"\n\
         [[listener]]\nname = \"mqtt\"\nkind = \"tcp\"\nbind = \"127.0.0.1:0\"\n\
         identity = \"anonymous\"\n",
        data.display()
    )
}

/// Starts one node, any number of times.
#[derive(Clone, Debug)]
pub struct Launcher {
    program: PathBuf,
    folder: PathBuf,
    namespace: Option<Namespace>,
    environment: Vec<(String, String)>,
    files: Option<u64>,
}

impl Launcher {
    /// Writes the configuration into `folder`, where the log will be, too.
    pub fn new(program: &Path, folder: &Path, config: &str) -> Result<Self> {
        let program = fs::canonicalize(program).with_context(|| program.display().to_string())?;
        fs::write(folder.join("umbel.toml"), config)?;
        Ok(Self {
            program,
            folder: folder.to_owned(),
            namespace: None,
            environment: Vec::new(),
            files: None,
        })
    }

    /// Sets the network namespace.
    #[must_use]
    pub fn in_namespace(mut self, namespace: Option<Namespace>) -> Self {
        self.namespace = namespace;
        self
    }

    /// Sets additional environment variables.
    #[must_use]
    pub fn environment(mut self, variables: Vec<(String, String)>) -> Self {
        self.environment = variables;
        self
    }

    /// Sets the binary for subsequent starts.
    pub fn set_program(&mut self, program: &Path) -> Result<()> {
        self.program = fs::canonicalize(program).with_context(|| program.display().to_string())?;
        Ok(())
    }

    /// Sets the open-file limit for subsequent starts.
    pub fn limit_files(&mut self, limit: u64) {
        self.files = Some(limit);
    }

    /// Returns the directory of the configuration and the log.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the path of the configuration file.
    pub fn config(&self) -> PathBuf {
        self.folder.join("umbel.toml")
    }

    pub fn namespace(&self) -> Option<&Namespace> {
        self.namespace.as_ref()
    }

    /// Runs `work` in the node's network namespace.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T> {
        match &self.namespace {
            Some(namespace) => namespace.inside(work),
            None => Ok(work()),
        }
    }

    /// Runs the program to completion in the node's network namespace.
    pub fn run(&self, arguments: &[&str]) -> Result<Outcome> {
        let mut command = Command::new(&self.program);
        self.inside(|| outcome(command.args(arguments), ""))?
    }

    fn command(&self) -> Command {
        let mut command = match self.files {
            // `prlimit` execs the node, so the PID stays the same.
            Some(max_files) => {
                let mut command = Command::new("prlimit");
                let limit = format!("--nofile={max_files}:{max_files}");
                command.arg(limit).arg(&self.program);
                command
            },
            None => Command::new(&self.program),
        };
        command.arg("node").arg("--config").arg(self.config());
        let variables = self.environment.iter().map(|(name, value)| (name, value));
        command.envs(variables);
        command
    }

    /// Starts the node and waits until it reports its ports.
    pub fn start(&self) -> Result<Process> {
        self.inside(|| Process::start(&self.folder, self.command()))?
    }

    /// Starts the node and does not wait for it.
    pub fn spawn(&self) -> Result<Process> {
        self.inside(|| Process::spawn(&self.folder, self.command()))?
    }
}
