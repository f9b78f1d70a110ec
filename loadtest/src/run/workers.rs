//! Starts the worker processes, sends them commands and reads their samples.

use std::{env, process::Stdio};

use anyhow::{Context as _, Result, ensure};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, ChildStdin, ChildStdout, Command},
    sync::mpsc,
    task::JoinSet,
};

use crate::{
    assignment::{Assignment, WorkerCommand},
    measure::Sample,
};

/// Capacity of the sample channel.
const SAMPLES_MAX: usize = 1024;

/// The worker processes of a run. They end when this is dropped.
pub(super) struct Workers {
    /// Kept because dropping one ends its process.
    _processes: Vec<Child>,
    inputs: Vec<ChildStdin>,
    samples: mpsc::Receiver<(usize, Sample)>,
    readers: JoinSet<Result<()>>,
}

impl Workers {
    /// Starts the workers and sends each its assignment.
    pub(super) async fn start(mut assignment: Assignment) -> Result<Self> {
        let program = env::current_exe().context("this program's own file")?;
        let (sender, samples) = mpsc::channel(SAMPLES_MAX);
        let mut processes = Vec::new();
        let mut inputs = Vec::new();
        let mut readers = JoinSet::new();

        for worker in 0..assignment.workers {
            let mut process = Command::new(&program)
                .arg("worker")
                // Every lost connection creates an error, and thousands of backtraces would
                // saturate the CPU.
                .env("RUST_LIB_BACKTRACE", "0")
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                // Ctrl-C is for this program, which asks the workers for their last figures.
                .process_group(0)
                .kill_on_drop(true)
                .spawn()
                .context("worker process")?;
            let mut input = process.stdin.take().context("input of a worker")?;
            let output = process.stdout.take().context("output of a worker")?;

            assignment.worker = worker;
            send_line(&mut input, &assignment).await?;
            let index = worker as usize;
            readers.spawn(read_samples(index, output, sender.clone()));
            processes.push(process);
            inputs.push(input);
        }

        Ok(Self {
            _processes: processes,
            inputs,
            samples,
            readers,
        })
    }

    /// Sends a command to all workers.
    pub(super) async fn broadcast(&mut self, command: WorkerCommand) -> Result<()> {
        for input in &mut self.inputs {
            send_line(input, &command).await?;
        }
        Ok(())
    }

    /// Returns the next sample with its worker index, or `None` once all workers have exited.
    pub(super) async fn next(&mut self) -> Result<Option<(usize, Sample)>> {
        let sample = self.samples.recv().await;
        if sample.is_none() {
            while let Some(result) = self.readers.join_next().await {
                result??;
            }
        }
        Ok(sample)
    }
}

async fn send_line(input: &mut ChildStdin, message: &impl serde::Serialize) -> Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    input.write_all(&line).await.context("a worker has ended")
}

async fn read_samples(
    worker: usize,
    output: ChildStdout,
    samples: mpsc::Sender<(usize, Sample)>,
) -> Result<()> {
    let mut lines = BufReader::new(output).lines();
    let mut has_ended = false;
    while let Some(line) = lines.next_line().await? {
        let sample: Sample = serde_json::from_str(&line)?;
        has_ended = sample.is_last;
        if samples.send((worker, sample)).await.is_err() {
            return Ok(());
        }
    }

    ensure!(has_ended, "worker {worker} died; its figures are missing");
    Ok(())
}
