use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use chronik_rig::process::Run;

use super::headline;
use super::markdown::with_notes;
use super::origin::{Checkout, Origin};
use super::pages::{Pages, WRITTEN, fill};
use super::sections::{CPU_SHARE, MANY_CONSUMERS, MANY_PRODUCERS, P99, RATE, Section};
use super::store::{Finished, Store};
use super::table::{Better, Line, Reading, Table};
use crate::pressure::Pressure;

/// A round is its rate and its p99.
const READINGS: [Reading<[f64; 2]>; 2] =
    [(RATE, Better::Higher, |round| Some(round[0])), (P99, Better::Lower, |round| Some(round[1]))];

fn line(server: &str, rounds: &[[f64; 2]], busy: f64) -> Line {
    Line::new(MANY_PRODUCERS, server, &READINGS, rounds).under([Pressure { busy, stolen: 0.02 }])
}

fn table(lines: Vec<Line>) -> Table {
    Table { lines, ..Table::new(&READINGS) }
}

/// Chronik has twice Kafka's rate, and a p99 that is worse within noise.
fn example() -> Table {
    table(vec![
        line("Chronik", &[[2000.0, 3.0], [2100.0, 1.0], [1900.0, 4.0]], 0.6),
        line("Kafka", &[[1000.0, 2.0], [1100.0, 2.5], [900.0, 1.5]], 0.97),
        line("Kafka, flushing", &[[50.0, 20.0]; 3], 0.3),
    ])
}

fn finished() -> Finished {
    Finished { flush_us: 250.0, tables: vec![example()] }
}

fn origin(commit: &str, processor: &str) -> Origin {
    let checkout = Checkout { commit: commit.to_owned(), has_changes: false };
    let mut origin = Origin { checkout, is_built: true, ..Origin::default() };
    origin.machine.cpu = processor.to_owned();
    origin
}

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// A directory with copies of the files from which the pages are made.
fn copy_of_the_manual() -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    for path in WRITTEN {
        let copy = root.path().join(path);
        fs::create_dir_all(copy.parent().unwrap()).unwrap();
        fs::copy(workspace().join(path), copy).unwrap();
    }
    root
}

fn written(root: &Path) -> [String; 4] {
    WRITTEN.map(|path| fs::read_to_string(root.join(path)).unwrap())
}

#[test]
fn a_table_has_ratios_marks_and_notes() {
    let expected = "\
| load | server | records/s | p99 ms |
|---|---|---:|---:|
| 128 producers † | Chronik | 2,000 (2.00×) | **3.00 (≈1.50×)** |
|  | Kafka | 1,000 | 2.00 |
|  | Kafka, flushing | 50.0 (0.050×) | 20.0 (10.00×) |

Medians of 3 rounds. Steal time in the worst run: 2%.
";
    assert_eq!(with_notes(&example()), expected);
}

#[test]
fn only_the_saturated_loads_are_marked() {
    let mut table = example();
    for server in ["Chronik", "Kafka"] {
        table.lines.push(Line { load: "one producer".to_owned(), ..line(server, &[[1.0, 1.0]], 0.5) });
    }
    let text = with_notes(&table);
    assert!(text.contains("| 128 producers † |") && text.contains("| one producer |"), "{text}");

    let mut without_loads = example();
    without_loads.lines.iter_mut().for_each(|line| line.load.clear());
    let text = with_notes(&without_loads);
    assert!(text.contains("| Kafka † |") && text.matches('†').count() == 1, "{text}");
}

#[test]
fn a_clear_lead_with_idle_processors_needs_no_note() {
    let text =
        with_notes(&table(vec![line("Chronik", &[[2.0, 1.0]], 0.99), line("Kafka", &[[1.0, 2.0]], 0.8)]));
    assert!(
        text.ends_with("|\n\nOne run, so the noise is unknown. Steal time in the worst run: 2%.\n"),
        "{text}"
    );
}

#[test]
fn a_lower_rate_is_a_lead_of_kafka_and_one_disturbed_round_of_many_is_not_noise() {
    let mut rounds = vec![[100.0, 1.0]; 6];
    rounds[0] = [500.0, 1.0];
    let table = table(vec![line("Chronik", &rounds, 0.5), line("Kafka", &[[200.0, 0.0]; 6], 0.5)]);

    let rate = table.compare(&table.lines[0], 0).unwrap();
    assert!(rate.is_kafka_ahead && !rate.is_noise && rate.ratio == 0.5, "{rate:?}");
    assert_eq!(table.compare(&table.lines[0], 1), None, "there is no ratio to 0");
}

#[test]
fn a_block_is_replaced_and_the_prose_stays() {
    let page = "before\n<!-- figures: a -->\nold\n<!-- end -->\nbetween\n<!-- figures: b -->\n<!-- end -->\n";
    let filled = fill(page, "a", "new\n").unwrap();
    assert_eq!(filled, page.replace("old\n", "\nnew\n\n"));
    assert_eq!(fill(&filled, "a", "new\n").unwrap(), filled);

    assert!(fill(page, "c", "").is_err());
    assert!(fill(&page.repeat(2), "a", "").is_err());
    assert!(fill(&page.replacen("<!-- end -->", "", 1), "a", "").is_err());
}

#[test]
fn both_pages_name_the_commit_and_the_processor() {
    let sections = BTreeMap::from([(Section::OneBroker, finished())]);
    let texts = Pages::of_manual(&workspace()).unwrap().render(&origin("abc123", "Z80"), &sections).unwrap();

    for text in [&texts.readme, &texts.benchmarks] {
        assert!(text.contains("`abc123`") && text.contains("Z80"), "{text}");
    }
    let row = "| 128 producers of small records † | records/s | 2,000 | 1,000 | 2.0× better | 3.00 / 2.00 |";
    assert!(texts.readme.contains(row), "{}", texts.readme);
    assert_eq!(texts.benchmarks.matches("Not measured.").count(), Section::all().len() - 1);
}

#[test]
fn a_verdict_says_who_is_ahead_whether_more_or_less_is_better() {
    let verdict = |section: Section, load: &str, reading: Reading<f64>, [chronik, kafka]: [&[f64]; 2]| {
        let lines = vec![
            Line::new(load, "Chronik", &[reading], chronik),
            Line::new(load, "Kafka", &[reading], kafka),
        ];
        let finished = Finished { flush_us: 1.0, tables: vec![Table { lines, ..Table::new(&[reading]) }] };
        headline::all(&BTreeMap::from([(section, finished)]))[0].verdict()
    };
    let of_rate =
        |rounds| verdict(Section::OneBroker, MANY_PRODUCERS, (RATE, Better::Higher, |it| Some(*it)), rounds);
    let of_cpu = |rounds| {
        verdict(Section::FastDisk, MANY_CONSUMERS, (CPU_SHARE, Better::Lower, |it| Some(*it)), rounds)
    };

    assert_eq!([of_rate([&[30.0], &[10.0]]), of_rate([&[10.0], &[25.0]])], ["3.0× better", "2.5× worse"]);
    assert_eq!([of_cpu([&[10.0], &[30.0]]), of_cpu([&[25.0], &[10.0]])], ["3.0× better", "2.5× worse"]);
    assert_eq!(of_rate([&[9.0, 20.0], &[10.0, 11.0]]), "within noise");
}

#[test]
fn a_run_is_continued_only_with_the_same_origin() {
    let home = tempfile::tempdir().unwrap();
    let open = |origin: Origin| Store::open(home.path(), origin).unwrap();
    let first = open(origin("abc", "Z80"));
    first.save(Section::OneBroker, finished()).unwrap();
    assert_eq!(open(origin("abc", "Z80")).finished().unwrap().len(), 1);

    let quick = Origin { is_quick: true, ..origin("abc", "Z80") };
    let rebuilt = Origin { program_checksum: 1, ..origin("abc", "Z80") };
    for other in [origin("def", "Z80"), origin("abc", "6502"), quick, rebuilt] {
        let other = open(other);
        assert!(other.finished().unwrap().is_empty());

        fs::copy(first.file(Section::OneBroker), other.file(Section::OneBroker)).unwrap();
        assert!(other.finished().unwrap_err().to_string().contains("another commit"));
    }
}

#[test]
fn the_manual_is_written_only_with_all_sections_and_never_by_a_trial() {
    let root = copy_of_the_manual();
    let (root, output) = (root.path(), tempfile::tempdir().unwrap());
    let before = written(root);
    let store = Store::open(&root.join("results"), origin("abc123", "Z80")).unwrap();
    fs::write(store.plot(), "abc123").unwrap();

    for &section in Section::all() {
        Pages::of_manual(root).unwrap().write(&store).unwrap();
        assert_eq!(written(root), before);
        store.save(section, finished()).unwrap();
    }

    assert!(Pages::of_trial(root, root).is_err());
    Pages::of_trial(root, output.path()).unwrap().write(&store).unwrap();
    assert_eq!(written(root), before);

    Pages::of_manual(root).unwrap().write(&store).unwrap();
    let [pages_and_plot @ .., bars] = written(root);
    assert!(pages_and_plot.iter().all(|text| text.contains("abc123")) && bars.contains("2.0× better"));
    assert_eq!(written(root), written(output.path()));
}

#[test]
fn only_the_written_pages_may_differ_from_the_commit() {
    let root = copy_of_the_manual();
    let root = root.path();
    let author = ["-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"];
    for command in ["init", "add .", "commit --message=first"] {
        Run::new("git").dir(root).args(author).args(command.split(' ')).output().unwrap();
    }

    fs::write(root.join("README.md"), "changed").unwrap();
    assert!(!Checkout::of(root, &WRITTEN).unwrap().has_changes);
    fs::write(root.join("new.rs"), "").unwrap();
    assert!(Checkout::of(root, &WRITTEN).unwrap().has_changes);
}
