//! Passes the optimisation level on to `build_info`. Cargo tells it only to build scripts.

fn main() {
    let level = std::env::var("OPT_LEVEL").expect("cargo sets OPT_LEVEL");
    println!("cargo::rustc-env=CHRONIK_OPT_LEVEL={level}");
    println!("cargo::rerun-if-changed=build.rs");
}
