//! The `umbel` program.

use std::{io, process::ExitCode};

use tikv_jemallocator::Jemalloc;

/// glibc's allocator needs a seventh more CPU time per connect, and a third more memory per idle connection.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

fn main() -> io::Result<ExitCode> {
    umbel_node::main()
}
