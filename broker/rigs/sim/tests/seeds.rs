//! Short runs for `cargo test`. Without optimisation, most seeds take up to a minute, so they are left to the step `sim`.

use std::process::Command;

fn simulate(arguments: &str) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_chronik-sim")).args(arguments.split(' ')).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));
    printed
}

#[test]
fn a_short_seed_passes() {
    let printed = simulate("--from 3 --seeds 1");
    assert!(printed.contains("1 seeds, 0 failed"), "{printed}");
}

#[test]
fn an_acknowledgement_before_the_flush_is_caught() {
    let printed = simulate("--planted AckBeforeFlush --aimed");
    assert!(printed.contains("caught after"), "{printed}");
}
