//! Short runs of each `umbel-loadtest` command.

mod cameras;
mod compare;
mod enrol;
mod fleet;
mod ingest;
mod million;
mod overload;
mod run;
