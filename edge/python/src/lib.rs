//! Python binding of `umbel-edge`: the module `umbel_edge._native`. `python/umbel_edge` wraps it, and `_native.pyi` there
//! declares its types.
//!
//! Two rules keep the interpreter safe: no call blocks while it holds the GIL ([`wait`]), and no thread of the crate runs Python
//! code ([`calls`]). JSON is passed as text.
#![expect(
    clippy::needless_pass_by_value,
    reason = "PyO3 makes owned values of Python's arguments"
)]

mod calls;
mod client;
mod convert;
mod log;
mod provision;
mod queue;
mod wait;

use std::ffi::OsString;

use pyo3::prelude::*;

#[pymodule(name = "_native")]
fn native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;

    module.add_class::<calls::Call>()?;
    module.add_class::<client::Client>()?;
    module.add_class::<client::Response>()?;
    module.add_class::<log::Log>()?;
    module.add_class::<provision::Door>()?;
    module.add_class::<provision::Secret>()?;
    module.add_class::<queue::Entry>()?;
    module.add_class::<queue::Item>()?;
    module.add_class::<queue::Queue>()?;

    module.add_function(wrap_pyfunction!(client::read_status, module)?)?;
    module.add_function(wrap_pyfunction!(provision::provision, module)?)?;
    module.add_function(wrap_pyfunction!(run_program, module)?)
}

/// Runs the `umbel-edge` program and returns its exit code.
#[pyfunction]
fn run_program(py: Python<'_>, arguments: Vec<OsString>) -> u8 {
    py.detach(|| umbel_edge::cli::run(arguments))
}
