//! The manual agrees with the program, its links and paths lead somewhere, and its tables are whole.

use std::path::{Path, PathBuf};

use chronik_broker::config::{KEYS, find};
use regex::Regex;

const LINK: &str = r"\[([^\]]*)\]\(([^)\s]+)\)";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(page: &Path) -> String {
    std::fs::read_to_string(page).unwrap()
}

/// All Markdown files below a directory.
fn pages(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in dir.read_dir().unwrap().map(|entry| entry.unwrap().path()) {
        let name = path.file_name().unwrap().to_string_lossy();
        if name.ends_with(".md") {
            found.push(path);
        } else if path.is_dir() && !name.starts_with('.') && !["target", "node_modules"].contains(&&*name) {
            found.extend(pages(&path));
        }
    }
    found
}

/// The lines outside of code blocks.
fn prose(page: &Path) -> String {
    read(page).split("```").step_by(2).collect()
}

/// Whether a page has a heading with this anchor, as GitHub derives it.
fn has_anchor(page: &Path, anchor: &str) -> bool {
    let is_kept = |c: &char| c.is_alphanumeric() || " -_".contains(*c);
    prose(page).lines().filter(|line| line.starts_with('#')).any(|heading| {
        let words: String = heading.to_lowercase().chars().filter(is_kept).collect();
        words.trim().replace(' ', "-") == anchor
    })
}

#[test]
fn links_lead_to_files_and_headings() {
    let (link, mut broken, mut count) = (Regex::new(LINK).unwrap(), Vec::new(), 0);
    for page in pages(&root()) {
        for found in link.captures_iter(&prose(&page)).filter(|found| !found[2].contains("://")) {
            let (path, anchor) = found[2].split_once('#').unwrap_or((&found[2], ""));
            let target = if path.is_empty() { page.clone() } else { page.parent().unwrap().join(path) };
            if !target.exists() || !anchor.is_empty() && !has_anchor(&target, anchor) {
                broken.push(format!("{}: {}", page.display(), &found[2]));
            }
            count += 1;
        }
    }
    assert!(count > 100 && broken.is_empty(), "of {count} links, these are broken: {broken:#?}");
}

/// Whether a path in the repository exists. `logic-data/log` stands for the module `log` of that crate, and `operator/cluster` likewise.
fn is_in_repository(path: &str) -> bool {
    let (first, rest) = path.split_once('/').unwrap_or((path, ""));
    let places = [
        path.to_owned(),
        format!("broker/{path}"),
        format!("broker/{first}/src/{rest}"),
        format!("{first}/src/{rest}"),
    ];
    places.iter().any(|place| root().join(place).exists() || root().join(format!("{place}.rs")).exists())
}

#[test]
fn paths_in_the_text_exist() {
    let top = "broker|operator|e2e|xtask|charts|crds|images|examples|docs";
    let crates = "(?:base|logic|store|cluster|node|task|server)-[a-z]+";
    let path = Regex::new(&format!(r"`((?:{top}|{crates})/[\w./-]+)`")).unwrap();

    let (mut missing, mut count) = (Vec::new(), 0);
    for page in pages(&root()) {
        for found in path.captures_iter(&prose(&page)) {
            if !is_in_repository(&found[1]) {
                missing.push(format!("{}: {}", page.display(), &found[1]));
            }
            count += 1;
        }
    }
    assert!(count > 100 && missing.is_empty(), "of {count} paths, these do not exist: {missing:#?}");
}

/// A row that is wrapped, or has a bare `|` in a cell, is shown without the rest of its text.
#[test]
fn each_row_of_a_table_has_the_cells_of_its_header() {
    let separators = |row: &str| row.replace(r"\|", "").matches('|').count();

    let mut broken = Vec::new();
    for page in pages(&root()) {
        let text = prose(&page);
        let mut header = None;
        for line in text.lines().map(str::trim) {
            if line.is_empty() || line.starts_with("<!--") {
                header = None;
            } else if header.is_none() && line.starts_with('|') {
                header = Some(line);
            } else if header.is_some_and(|header| separators(header) != separators(line)) {
                broken.push(format!("{}: {line}", page.display()));
            }
        }
    }
    assert_eq!(broken, [""; 0]);
}

#[test]
fn every_setting_is_documented() {
    let manual: String = pages(&root().join("docs")).iter().map(|page| read(page)).collect();
    let missing = KEYS.iter().map(|key| key.name).filter(|name| !manual.contains(&format!("`{name}`")));
    assert_eq!(missing.collect::<Vec<_>>(), [""; 0]);
}

/// The page says once where a range without an upper limit ends.
fn without_largest_integer(values: &str) -> String {
    let [of_32_bits, of_64_bits] = [i64::from(i32::MAX), i64::MAX].map(|largest| format!(" to {largest}"));
    values.replace(&of_32_bits, "").replace(&of_64_bits, "")
}

/// The row of a table of settings, from the code. A cell stays if it only adds links and code marks, or is a link.
fn generated_row(row: &str, link: &Regex) -> Option<String> {
    let ["", names, meaning, values, default, live, ""] = row.split('|').collect::<Vec<_>>()[..] else {
        return None;
    };
    let key = find(names.split('`').nth(1)?)?;
    let plain = |text: &str| link.replace_all(text.trim(), "$1").replace('`', "");
    let cell = |old: &str, new: &str| {
        let is_link = link.find(old).is_some_and(|found| found.as_str() == old.trim());
        if is_link || plain(old) == plain(new) { old.to_owned() } else { format!(" {new} ") }
    };
    let cells = [
        cell(meaning, key.doc),
        cell(values, &without_largest_integer(&key.allowed())),
        cell(default, &format!("`{}`", key.default).replace("``", "")),
        cell(live, if key.is_live() { "yes" } else { "" }),
    ];
    Some(format!("|{names}|{}|", cells.join("|")))
}

#[test]
fn the_tables_of_settings_are_those_of_the_code() {
    let (page, link) = (root().join("docs/reference/settings.md"), Regex::new(LINK).unwrap());
    let old = read(&page);
    let new: Vec<String> =
        old.lines().map(|row| generated_row(row, &link).unwrap_or(row.to_owned())).collect();
    if std::env::var("CHRONIK_GOLDEN").is_ok_and(|mode| mode == "write") {
        return std::fs::write(page, new.join("\n") + "\n").unwrap();
    }
    for (old, new) in old.lines().zip(new) {
        assert_eq!(old, new, "CHRONIK_GOLDEN=write updates the page");
    }
}
