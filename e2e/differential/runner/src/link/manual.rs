//! The commands of `moving.md`, from a Kafka with TLS, SCRAM and ACLs.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use chronik_rig::manual::Commands;
use chronik_rig::process::{Run, until};

use super::POLL;
use chronik_rig::credentials::{Authority, Identity, Mechanism};
use chronik_rig::secured::Secured;

const LIMIT: Duration = Duration::from_secs(90);

pub fn run(root: &Path, program: &Path, jars: &Path, dir: &Path) -> Result<()> {
    fs::create_dir_all(dir)?;
    let (authority, token) = (Authority::new(dir, "ca")?, dir.join("token").display().to_string());
    fs::write(dir.join("keystore"), authority.issue("broker", 1)?)?;
    fs::write(&token, "of-the-administrator")?;
    let user = |name: &str| Identity::new(dir, name, Mechanism::Scram512, name, &authority.certificate);
    let (link, app) = (user("link")?, user("app")?);
    // The administrator uses the plain listeners.
    let settings = [
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:ANONYMOUS",
        "offsets.topic.num.partitions=1",
        &format!("chronik.admin.token.file={token}"),
    ]
    .map(str::to_owned);
    let (kafka, chronik) =
        (Secured::kafka(jars, dir, &settings)?, Secured::chronik(program, dir, &settings)?);
    let tool = |of: &Secured| {
        Run::new(program)
            .env("CHRONIK_BOOTSTRAP", &of.server.bootstrap)
            .env("CHRONIK_ADMIN_TOKEN_FILE", &token)
    };
    let expect = |of: &Secured, line: &str, words: &str| {
        eventually(|| tool(of).args(line.split(' ')), words).with_context(|| line.to_owned())
    };
    let produce = |to: &Secured, value: &str| {
        let script = r#"echo "$1" | "$0" produce --topic orders --bootstrap "$2""#;
        app.apply(Run::new("sh").args(["-c", script]).args([program]).args([value, &to.scram]))
    };
    let page = |name: &str| fs::read_to_string(root.join("docs/operate").join(name));
    let source = format!("{} --source-config {}", kafka.scram, link.properties().display());
    let (mut manual, mut of_links) = (
        Commands::of(&page("moving.md")?.replace("kafka-1:9092", &source)),
        Commands::of(&page("links.md")?),
    );

    expect(&kafka, "topics create orders --partitions 1", "")?;
    [&link, &app].iter().try_for_each(|user| user.register(tool(&kafka)))?;
    while let Ok(line) = of_links.next("acls add") {
        expect(&kafka, &line, "")?;
    }
    expect(&kafka, "acls add --user app --producer --topic orders", "")?;
    expect(&kafka, "quotas set --user app producer_byte_rate=10MiB", "")?;
    eventually(|| produce(&kafka, "a"), "")?;
    expect(&kafka, "groups reset-offsets readers --topic orders --to-offset 1", "")?;

    expect(&chronik, &manual.next("link create")?, "Run `chronik users set` for app, link")?;
    expect(&chronik, &manual.next("link create")?, "1 topic mirroring")?;
    expect(&chronik, &manual.next("link status")?, "orders")?;
    app.register(tool(&chronik))?;
    expect(&kafka, &manual.next("acls add")?, "")?;
    expect(&chronik, &manual.next("link promote")?, "That rule was removed here")?;
    ensure!(produce(&kafka, "late").output().is_err(), "Kafka still takes records");
    produce(&chronik, "b").output()?;
    expect(&chronik, &manual.next("link delete")?, "")?;
    expect(&chronik, "consume --topic orders --format value", "a\nb\n")?;
    expect(&chronik, "groups describe readers --json", "\"lag\": 1")?;
    expect(&chronik, "quotas list", "app")?;
    println!("the manual's commands move a topic from a secured Kafka");
    Ok(())
}

/// Repeats a command until it succeeds and prints these words.
fn eventually(command: impl Fn() -> Run, words: &str) -> Result<()> {
    let mut last = String::new();
    let waited = until(&format!("it prints {words:?}"), LIMIT, || {
        let output = command().limit(LIMIT).output().map(|it| it.text());
        let is_done = output.as_ref().is_ok_and(|text| text.contains(words));
        last = output.unwrap_or_else(|e| format!("{e:#}"));
        std::thread::sleep(if is_done { Duration::ZERO } else { POLL });
        Ok(is_done)
    });
    waited.context(last)
}
