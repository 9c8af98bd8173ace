//! Checks that no two folders of a crate depend on each other, directly or through other modules.
//!
//! Only siblings are compared, and a folder counts with all that is in it. A module may use what its own parents define.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use regex::Regex;

/// The path of a module or an item within its crate.
type Name = Vec<String>;
/// The text of each module.
type Sources = BTreeMap<Name, String>;

static COMMENT: LazyLock<Regex> = LazyLock::new(|| Regex::new("//.*").unwrap());
static TESTS: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"#\[cfg\(test\)\]\n(pub\(crate\) )?mod tests \{").unwrap());
static USE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\buse ([^;]+);").unwrap());
static PATH: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\b(crate|super)(::\w+)+").unwrap());

fn read_sources(path: &Path, module: &[String], sources: &mut Sources) {
    for entry in fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()) {
        let stem = entry.file_stem().unwrap().to_string_lossy().into_owned();
        let child = [module, std::slice::from_ref(&stem)].concat();
        if ["tests", "testing", "main", "bin"].contains(&stem.as_str()) {
            continue;
        } else if entry.is_dir() {
            read_sources(&entry, &child, sources);
        } else if entry.extension().is_some_and(|extension| extension == "rs") {
            let name = if stem == "mod" || stem == "lib" { module.to_vec() } else { child };
            sources.insert(name, fs::read_to_string(entry).unwrap());
        }
    }
}

/// The paths in a `use` declaration, in which rustfmt leaves no nested lists.
fn expand(tree: &str) -> Vec<String> {
    let (prefix, list) = tree.split_once('{').unwrap_or(("", tree));
    let names = list.split([',', '{', '}']).filter_map(|name| name.split_whitespace().next());
    names.map(|name| format!("{prefix}{name}")).collect()
}

/// `None` for a path into another crate.
fn resolve(sources: &Sources, module: &[String], path: &str) -> Option<Name> {
    let mut name = module.to_vec();
    for (index, part) in path.split("::").enumerate() {
        match part {
            "crate" => name.clear(),
            "super" => _ = name.pop(),
            "self" => {}
            _ => name.push(part.to_owned()),
        }
        if index == 0 && name.len() > module.len() && !sources.contains_key(&name) {
            return None;
        }
    }
    Some(name)
}

/// What each module uses outside comments and tests, with re-exports followed to their origins.
fn uses(sources: &Sources) -> Vec<(&Name, Name)> {
    let (mut all, mut origins) = (Vec::new(), BTreeMap::new());
    for (module, text) in sources {
        let code = COMMENT.replace_all(TESTS.split(text).next().unwrap(), "");
        for path in USE.captures_iter(&code).flat_map(|found| expand(&found[1])) {
            let Some(used) = resolve(sources, module, &path) else { continue };
            origins.extend(
                used.last().map(|item| ([&module[..], std::slice::from_ref(item)].concat(), used.clone())),
            );
            all.push((module, used));
        }
        let rest = USE.replace_all(&code, "");
        all.extend(
            PATH.find_iter(&rest).filter_map(|path| Some((module, resolve(sources, module, path.as_str())?))),
        );
    }
    for (_, used) in &mut all {
        while let Some(origin) =
            origins.get(used).filter(|origin| *origin != used && !sources.contains_key(used))
        {
            used.clone_from(origin);
        }
    }
    all
}

/// For each module, the siblings that it uses.
fn sibling_graph(sources: &Sources) -> BTreeMap<Name, BTreeSet<Name>> {
    let mut graph: BTreeMap<Name, BTreeSet<Name>> = BTreeMap::new();
    for (module, used) in uses(sources) {
        let depth = module.iter().zip(&used).take_while(|(one, other)| one == other).count();
        if let (Some(from), Some(to)) = (module.get(..=depth), used.get(..=depth)) {
            graph.entry(from.to_vec()).or_default().insert(to.to_vec());
        }
    }
    graph
}

fn reachable<'a>(graph: &'a BTreeMap<Name, BTreeSet<Name>>, from: &'a Name) -> BTreeSet<&'a Name> {
    let (mut found, mut next) = (BTreeSet::new(), vec![from]);
    while let Some(module) = next.pop() {
        next.extend(graph.get(module).into_iter().flatten().filter(|used| found.insert(*used)));
    }
    found
}

/// The pairs of folders that depend on each other.
fn circles(sources: &Sources) -> Vec<String> {
    let graph = sibling_graph(sources);
    let folders: BTreeSet<Name> =
        sources.keys().filter_map(|name| Some(name.split_last()?.1.to_vec())).collect();
    let pairs =
        folders.iter().flat_map(|one| reachable(&graph, one).into_iter().map(move |other| (one, other)));
    pairs
        .filter(|(one, other)| {
            one < other && folders.contains(*other) && reachable(&graph, other).contains(one)
        })
        .map(|(one, other)| format!("{} and {}", one.join("/"), other.join("/")))
        .collect()
}

fn sources_of(package: &Path) -> Sources {
    let mut sources = Sources::new();
    read_sources(&package.join("src"), &[], &mut sources);
    sources
}

#[test]
fn no_folders_depend_on_each_other() {
    let root = crate::root().unwrap();
    let entries = ["broker", "broker/rigs"].into_iter().flat_map(|dir| fs::read_dir(root.join(dir)).unwrap());
    let in_broker = entries.map(|entry| entry.unwrap().path());
    let packages = in_broker.chain(["broker", "operator", "e2e", "xtask"].map(|name| root.join(name)));
    for package in packages.filter(|package| package.join("Cargo.toml").exists()) {
        assert_eq!(circles(&sources_of(&package)), [""; 0], "in {}", package.display());
    }
}

#[test]
fn an_upward_import_is_found() {
    let storage = sources_of(&crate::root().unwrap().join("broker/store-disk"));
    for import in ["use crate::partition::Partition;", "fn f(_: &super::super::logs::LogManager) {}"] {
        let mut planted = storage.clone();
        planted.get_mut(&["wal", "writer"].map(String::from)[..]).unwrap().insert_str(0, import);
        assert!(circles(&planted).contains(&"partition and wal".to_owned()), "{import}");
    }
}
