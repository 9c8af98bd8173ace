//! Checks the order of the crates, and the features with which commands compile their dependencies.

use std::collections::{BTreeMap, BTreeSet};

use chronik_rig::process::Run;

use crate::test::steps::HARNESS;

/// The families of crates, as in ARCHITECTURE.md. A crate uses only its own family and earlier ones.
const FAMILIES: [&[&str]; 10] = [
    &["base", "workload"],
    &["logic"],
    &["client", "store"],
    &["cluster"],
    &["node"],
    &["task"],
    &["server"],
    &["operator"],
    &["broker"],
    &["sim"],
];
/// The most crates that are compiled one after the other for the program.
const CHAIN_MAX: usize = 11;
/// These do no I/O.
const PURE: [&str; 4] = ["base-protocol", "logic-data", "logic-controller", "logic-coordinators"];
const WITHOUT_TESTS: [&str; 3] = ["chronik-base-clock", "chronik-base-net", "chronik-base-tls"];
/// Members that `cargo test` builds, but that are no part of the product.
const FOR_TESTS: [&str; 2] = ["chronik-deps", "chronik-faultfs"];

/// The lines of `cargo tree`: name, version, and what the arguments ask for.
fn tree(arguments: &str) -> BTreeSet<String> {
    let tree = Run::from(crate::cargo()).dir(&crate::root().unwrap());
    let output =
        tree.args(["tree", "--locked", "--prefix", "none"]).args(arguments.split_whitespace()).output();
    let text = output.unwrap().text();
    text.lines()
        .filter(|line| !line.is_empty())
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect()
}

fn names(arguments: &str) -> BTreeSet<String> {
    tree(arguments).iter().map(|line| line.split(' ').next().unwrap().to_owned()).collect()
}

fn family(package: &str) -> Option<usize> {
    let name = package.strip_prefix("chronik-")?.split('-').next()?;
    FAMILIES.iter().position(|family| family.contains(&name))
}

/// Each crate of the product, with those that it uses.
fn uses() -> BTreeMap<String, BTreeSet<String>> {
    let product = names("--depth 0").into_iter().filter(|name| !FOR_TESTS.contains(&name.as_str()));
    product
        .map(|package| {
            let mut used = names(&format!("--package {package} --edges normal --all-features --depth 1"));
            used.retain(|name| *name != package && name.starts_with("chronik-"));
            (package, used)
        })
        .collect()
}

#[test]
fn a_crate_uses_only_its_family_and_earlier_ones() {
    for (package, all_used) in uses() {
        let own = family(&package).unwrap_or_else(|| panic!("{package} has no family"));
        for used in all_used {
            assert!(family(&used) <= Some(own), "{package} uses {used}");
            let is_for_tests = HARNESS.contains(&used.as_str()) || FOR_TESTS.contains(&used.as_str());
            assert!(!is_for_tests || package == "chronik-sim", "{package} uses {used}");
        }
    }
}

#[test]
fn the_chain_of_crates_is_short() {
    let uses = uses();
    let mut floor = BTreeSet::from(["chronik-broker".to_owned()]);
    for _ in 0..CHAIN_MAX {
        floor = floor.iter().flat_map(|package| uses[package].clone()).collect();
    }
    assert!(floor.is_empty(), "more than {CHAIN_MAX} crates wait for each other, beginning with {floor:?}");
}

#[test]
fn decisions_have_no_runtime_and_no_system_calls() {
    for name in PURE {
        let used = names(&format!("--package chronik-{name} --edges normal --depth 1"));
        for io in ["tokio", "tracing", "rustix", "libc", "getrandom"] {
            assert!(!used.contains(io), "{name} uses {io}");
        }
    }
}

#[test]
fn every_member_is_tested_by_one_step() {
    let others = Vec::from_iter(&names("--workspace --depth 0") - &names("--depth 0"));
    assert_eq!(others, HARNESS);
}

#[test]
fn all_test_commands_use_the_same_features() {
    let with_features = |selection: &str| tree(&format!("{selection} --format {{p}}/{{f}}"));
    let all = with_features("--workspace");
    let members = names("--depth 0").into_iter().filter(|name| !WITHOUT_TESTS.contains(&name.as_str()));
    let commands = members.map(|name| format!("--package {name}"));
    let harness = HARNESS.map(|name| format!("--package {name}")).join(" ");
    for selection in commands.chain([harness, "--edges no-dev".into(), "--workspace --edges no-dev".into()]) {
        let mut different = &with_features(&selection) - &all;
        // A crate's unit tests do not use its library.
        let own = selection.strip_prefix("--package ");
        different.retain(|line| line.split(' ').next() != own);
        assert!(
            different.is_empty(),
            "{selection} lacks features; run `cargo hakari generate`: {different:#?}"
        );
    }
}

/// The features of each package that these arguments select or depend on.
fn features(selection: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut features: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for line in tree(&format!("{selection} --edges normal,no-proc-macro --format {{p}}|{{f}}")) {
        let (package, enabled) = line.split_once('|').unwrap();
        let name = package.split(' ').next().unwrap();
        features.entry(name.to_owned()).or_default().extend(enabled.split_terminator(',').map(str::to_owned));
    }
    features
}

/// A build in the root directory selects all default members, so the broker also gets their features of its dependencies.
/// Before you add one here, make sure that it leaves the broker's behaviour alone, and add it to testing.md.
#[test]
fn a_build_in_the_root_adds_only_harmless_features_to_the_broker() {
    let expected = [
        "chronik-cluster-peer: testing",
        "chronik-cluster-quorum: testing",
        "chronik-server-kafka: testing",
        "chronik-store-disk: testing",
        "either: default",
        "futures: async-await",
        "hashbrown: allocator-api2 default default-hasher equivalent inline-more raw-entry",
        "hyper-rustls: aws-lc-rs log logging",
        "jiff: serde",
        "nix: default feature fs ioctl memoffset mount poll process resource signal socket uio user",
        "regex: default perf perf-backtrack perf-cache perf-dfa perf-inline perf-literal perf-onepass",
        "regex-automata: dfa-onepass hybrid nfa-backtrack perf-inline perf-literal perf-literal-multisubstring perf-literal-substring",
        "regex-syntax: default",
        "rustix: mount",
        "rustls: log logging",
        "tokio: process test-util",
        "tokio-rustls: logging",
        "tokio-util: slab time",
        "tower: buffer filter tokio-util tracing",
        "tower-http: auth base64 default map-response-body mime trace tracing util validate-request",
        "tracing: log",
    ];

    let in_root = features("");
    let mut added = Vec::new();
    for (package, own) in features("--package chronik-broker") {
        let more: Vec<&str> = in_root[&package].difference(&own).map(String::as_str).collect();
        if !more.is_empty() {
            added.push(format!("{package}: {}", more.join(" ")));
        }
    }
    assert_eq!(added, expected);
}
