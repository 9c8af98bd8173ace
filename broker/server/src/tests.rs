//! Checks the order of the modules in `lib.rs`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use regex::Regex;

fn sources(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let not_tests =
        entries.filter(|path| !path.file_stem().is_some_and(|it| it == "tests" || it == "testing"));
    not_tests.flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] }).collect()
}

/// The top-level modules that a source text uses, outside comments and tests.
fn used_by(text: &str) -> Vec<String> {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let code = Regex::new("//.*").unwrap().replace_all(code, "");
    let (path, first) =
        (Regex::new(r"crate::(\w+|\{[^;]*\})").unwrap(), Regex::new(r"(?:^|[{,]\s*)(\w+)").unwrap());
    let paths = path.captures_iter(&code).map(|it| it[1].to_string());
    paths
        .flat_map(|path| first.captures_iter(&path).map(|it| it[1].to_string()).collect::<Vec<_>>())
        .collect()
}

#[test]
fn a_module_uses_only_those_of_earlier_layers() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut layers = BTreeMap::new();
    for (layer, lines) in include_str!("lib.rs").split("\n\n").enumerate() {
        let modules = lines.lines().filter_map(|line| line.strip_prefix("pub mod ")?.strip_suffix(';'));
        layers.extend(modules.map(|module| (module, layer)));
    }
    let (mut uses, mut wrong) = (0, Vec::new());
    for file in sources(&root).iter().filter(|file| file.extension().is_some_and(|it| it == "rs")) {
        let path = file.strip_prefix(&root).unwrap().to_str().unwrap();
        let module = path.split(['/', '.']).next().unwrap();
        for used in used_by(&fs::read_to_string(file).unwrap()).iter().filter(|used| *used != module) {
            uses += 1;
            if layers.get(used.as_str()).is_some_and(|layer| *layer >= layers[module]) {
                wrong.push(format!("{path} uses {used}"));
            }
        }
    }
    assert!(uses > 100 && wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn uses_are_found_in_paths_and_lists() {
    let text = "use crate::{a, b::C};\n// crate::no\nlet x = crate::d::e();\n#[cfg(test)]\nmod tests { use crate::no; }";
    assert_eq!(used_by(text), ["a", "b", "d"]);
}
