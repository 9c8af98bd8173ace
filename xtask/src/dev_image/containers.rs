//! A small container engine: an image's root under runc, a bridge between the containers, and published ports.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_rig::process::{Output, Run, Running, until};
use chronik_rig::proxy::Proxy;
use chronik_rig::system::{on_path, standard_path};
use serde_json::{Value, json};
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(60);
/// The most containers that run at the same time.
const PLACES: usize = 4;

/// This process, with the image and the network.
pub struct Host {
    work: PathBuf,
    root: PathBuf,
    /// The image's user, environment and command.
    config: Value,
}

/// What `docker run` would be told.
pub struct Options {
    pub environment: BTreeMap<String, String>,
    /// `None` for the image's.
    pub command: Option<Vec<String>>,
    /// Texts by their paths, which have no leading slash.
    pub files: BTreeMap<String, String>,
    pub volumes: Vec<String>,
    /// Each is a port of the host, and the container's port that it leads to.
    pub ports: Vec<(u16, u16)>,
}

/// Dropping it kills and removes it.
pub struct Container {
    id: String,
    pub process: Running,
    pub started: Instant,
    pub root: PathBuf,
    _ports: Vec<Proxy>,
    _bundle: TempDir,
}

/// Runs a script, which gets the arguments as `$1` and so on.
fn sh(script: &str, arguments: &[&Path]) -> Result<Output> {
    let path = format!("{}:/usr/sbin:/sbin", standard_path());
    Run::new("sh").args(["-ec", script, "sh"]).args(arguments).env("PATH", &path).output()
}

fn runc() -> Run {
    Run::new(on_path("runc").unwrap_or_else(|| "runc".into())).limit(LIMIT)
}

fn address(place: usize) -> String {
    format!("10.91.0.{}", place + 2)
}

fn write_for_all(file: &Path, text: &str) -> Result<()> {
    fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))?;
    Ok(fs::set_permissions(file, Permissions::from_mode(0o755))?)
}

impl Host {
    /// Unpacks the image beside its file, and makes the network. Must be called in namespaces of its own.
    pub fn set_up(image: &Path) -> Result<Host> {
        let work = image.parent().context("the image is in no directory")?;
        let root = work.join("root");
        sh(r#"tar -xmf "$1" -C "$2""#, &[image, work])?;
        let read = |file: &Path| -> Result<Value> { Ok(serde_json::from_slice(&fs::read(file)?)?) };
        let manifest = read(&work.join("manifest.json"))?;
        let blob =
            |name: &Value| name.as_str().map(|name| work.join(name)).context("the manifest is incomplete");
        let (config, layer) = (blob(&manifest[0]["Config"])?, blob(&manifest[0]["Layers"][0])?);
        sh(r#"mkdir -m 755 "$2"; tar -xpmf "$1" -C "$2""#, &[&layer, &root])?;

        // ip and runc keep their state in /run.
        let bridge = "mount -t tmpfs tmpfs /run; ip link set lo up
            ip link add name containers type bridge; ip addr add 10.91.0.1/24 dev containers; ip link set containers up";
        sh(bridge, &[])?;
        for place in 0..PLACES {
            let (name, ip) = (format!("c{place}"), address(place));
            let wire = format!(
                "ip netns add {name}; ip link add {name} type veth peer name eth0 netns {name}
                ip link set {name} master containers up; ip -n {name} link set lo up
                ip -n {name} addr add {ip}/24 dev eth0; ip -n {name} link set eth0 up"
            );
            sh(&wire, &[])?;
        }
        Ok(Host { work: work.to_owned(), root, config: read(&config)?["config"].clone() })
    }

    /// Starts the container `names[place]`. It can reach the others by their names.
    pub fn start(&self, names: &[&str], place: usize, options: &Options) -> Result<Container> {
        ensure!(names.len() <= PLACES, "there is room for only {PLACES} containers");
        let bundle = tempfile::Builder::new().prefix("chronik-").tempdir_in(&self.work)?;
        let root = bundle.path().join("root");
        // Containers change only files in /etc, so they can share all others.
        sh(r#"cp -al "$1" "$2"; rm -r "$2/etc"; cp -a "$1/etc" "$2""#, &[&self.root, &root])?;
        let mut hosts = vec!["127.0.0.1 localhost\n".to_owned()];
        hosts.extend(names.iter().enumerate().map(|(place, name)| format!("{} {name}\n", address(place))));
        write_for_all(&root.join("etc/hosts"), &hosts.concat())?;
        for (path, text) in &options.files {
            write_for_all(&root.join(path), text)?;
        }
        let specification = self.specification(names[place], place, options)?;
        fs::write(bundle.path().join("config.json"), specification.to_string())?;
        let ports = options
            .ports
            .iter()
            .map(|(outer, inner)| publish(*outer, &format!("{}:{inner}", address(place))));
        let ports = ports.collect::<Result<Vec<Proxy>>>()?;

        // It also names the cgroups, which other runs can see.
        let id = bundle.path().file_name().unwrap_or_default().to_string_lossy().into_owned();
        let started = Instant::now();
        let process = runc().args(["run", id.as_str()]).dir(bundle.path()).start()?;
        Ok(Container { id, process, started, root, _ports: ports, _bundle: bundle })
    }

    /// The container's configuration for runc.
    fn specification(&self, name: &str, place: usize, options: &Options) -> Result<Value> {
        let user = self.config["User"].as_str().and_then(|user| user.split_once(':'));
        let (uid, gid) = user.context("the image has no user")?;
        let (uid, gid): (u32, u32) = (uid.parse()?, gid.parse()?);
        let mut environment: Vec<String> = serde_json::from_value(self.config["Env"].clone())?;
        environment.extend(options.environment.iter().map(|(name, value)| format!("{name}={value}")));
        let command =
            options.command.as_ref().map_or_else(|| self.config["Cmd"].clone(), |command| json!(command));
        let mut mounts = vec![
            json!({ "destination": "/proc", "type": "proc", "source": "proc" }),
            json!({ "destination": "/dev", "type": "tmpfs", "source": "tmpfs" }),
        ];
        // A new volume begins with what the image has there.
        mounts.extend(options.volumes.iter().map(|path| {
            json!({ "destination": path, "type": "bind", "source": format!("root{path}"), "options": ["bind"] })
        }));
        let mut namespaces = Vec::from(["pid", "mount", "uts", "ipc"].map(|kind| json!({ "type": kind })));
        namespaces.push(json!({ "type": "network", "path": format!("/run/netns/c{place}") }));
        Ok(json!({
            "ociVersion": "1.0.2",
            "hostname": name,
            "root": { "path": "root" },
            "mounts": mounts,
            "process": {
                "user": { "uid": uid, "gid": gid },
                "args": command,
                "cwd": self.config["WorkingDir"],
                "env": environment,
            },
            "linux": { "namespaces": namespaces },
        }))
    }

    /// A client on the host, for the broker behind a published port.
    pub fn client(&self, port: u16, properties: Option<PathBuf>) -> Client {
        Client { program: self.root.join("usr/bin/chronik"), port, properties }
    }
}

fn publish(port: u16, server: &str) -> Result<Proxy> {
    let mut listener = None;
    // The proxy of an earlier container takes a moment to close.
    until("the port is free", LIMIT, || {
        listener = TcpListener::bind(("127.0.0.1", port)).ok();
        Ok(listener.is_some())
    })?;
    Ok(Proxy::start(listener.context("the port is taken")?, server, Duration::ZERO)?)
}

impl Container {
    /// Like `docker exec`.
    pub fn exec(&self, command: &[&str]) -> Run {
        runc().args(["exec", self.id.as_str()]).args(command)
    }

    /// Repeats a command until it succeeds.
    pub fn wait_until(&mut self, command: &[&str]) -> Result<()> {
        until(&command.join(" "), LIMIT, || {
            self.process.check_alive()?;
            Ok(self.exec(command).may_fail().output()?.success)
        })
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = runc().args(["delete", "--force", self.id.as_str()]).output();
    }
}

/// The tools of `chronik`.
pub struct Client {
    program: PathBuf,
    port: u16,
    properties: Option<PathBuf>,
}

impl Client {
    /// Runs a command, with one line as its input.
    pub fn run(&self, command: &[&str]) -> Result<Output> {
        let bootstrap = format!("--bootstrap=127.0.0.1:{}", self.port);
        let properties = self.properties.iter().map(|file| format!("--command-config={}", file.display()));
        let shell = Run::new("sh").args(["-c", r#"echo hello | "$0" "$@""#]).args([&self.program]);
        shell.args(command).args([bootstrap]).args(properties).output()
    }

    /// Writes a record and reads it back. Prints how long after `started` it was acknowledged.
    pub fn check(&self, title: &str, topic: &str, started: Instant) -> Result<()> {
        self.run(&["produce", "--topic", topic])?;
        println!("{:>5.2} s  {title}", started.elapsed().as_secs_f64());
        let read = self.run(&["consume", "--topic", topic])?.text();
        ensure!(read == "hello\n", "read {read:?} from {topic}");
        Ok(())
    }
}
