//! A few seeds for `cargo test`. `cargo xtask test sim` and `cargo xtask seeds` run many, with an optimised program.

use std::process::Command;

fn simulate(arguments: &str) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_chronik-sim")).args(arguments.split(' ')).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));
    printed
}

#[test]
fn a_few_seeds_pass() {
    let printed = simulate("--from 1 --seeds 3");
    assert!(printed.contains("3 seeds, 0 failed"), "{printed}");
}

#[test]
fn an_acknowledgement_before_the_flush_is_caught() {
    let printed = simulate("--planted AckBeforeFlush --aimed");
    assert!(printed.contains("caught after"), "{printed}");
}
