//! AWS jobs and commands, with their executions.

pub(super) mod command_executions;
mod command_parameters;
mod command_template;
pub(super) mod commands;
mod executions;
mod job_config;
pub(super) mod job_executions;
mod job_schedule;
pub(super) mod jobs;
pub(super) mod jobs_data;
