//! Two seeds for every test run. `.ci/system` runs more.

use std::process::Command;

fn simulate(arguments: &str) {
    let output = Command::new(env!("CARGO_BIN_EXE_umbel-sim"))
        .args(arguments.split(' '))
        .output()
        .expect("the simulator starts");
    let [out, error] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{error}{out}");
}

#[test]
fn a_seed_passes_and_gives_the_same_trace_twice() {
    simulate("campaign --seeds 2 --replay-every 1 --allow-unreached --allow-unchecked");
}
