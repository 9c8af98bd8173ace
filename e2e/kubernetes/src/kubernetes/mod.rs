//! A real Kubernetes on one machine: its control plane in one network namespace, each node in another, with a
//! containerd, kubelet and kube-proxy of its own.
//!
//! | namespace | address | what |
//! |---|---|---|
//! | `kc` | 10.89.0.1 | etcd, the control plane, CoreDNS, and the test programs |
//! | `kn1`, `kn2`, … | 10.89.0.11, .12, … | node `n1`, `n2`, …; its pods are 10.88.N.0/24 |
//!
//! Nothing touches the machine's own network. Names and addresses are fixed, so there is one Kubernetes cluster on a machine at a time;
//! a lock sees to that. State lies in a tmpfs (`run`): no flush of etcd or containerd waits for a disk. Volumes of the
//! brokers lie on the disk beside it.

pub mod audit;
pub mod clean;
mod control;
mod net;
mod node;
pub mod programs;
pub mod requirements;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use chronik_failover::process::{self, ip, output};
use serde::{Deserialize, Serialize};

/// Where the control plane and the test programs are.
pub const CONTROL_ADDRESS: &str = "10.89.0.1";
/// The network is made for this many nodes. Idle ones cost processor time, so they start when they are needed.
const NODES_MAX: u32 = 7;
/// Held by whoever has a Kubernetes cluster up.
const LOCK: &str = "/run/chronik-e2e.lock";
/// Names the directory of the Kubernetes cluster that is up, or was when its program was killed.
const POINTER: &str = "/run/chronik-e2e.bed";
/// In the Kubernetes cluster's directory: what it is made of.
const STATE: &str = "bed.json";
/// In the Kubernetes cluster's directory: the image of the pause program.
const PAUSE: &str = "pause.tar";
/// What the kubelet sets for the whole machine; set back at the end.
const SYSCTLS: [&str; 3] = ["vm/overcommit_memory", "kernel/panic", "kernel/panic_on_oops"];

/// A Kubernetes cluster that is up, or is being set up.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Kubernetes {
    /// The tmpfs.
    run: PathBuf,
    /// On the disk.
    volumes: PathBuf,
    /// What each node loads at its first start.
    images: Vec<PathBuf>,
    /// The machine's own values of [`SYSCTLS`].
    sysctls: Vec<String>,
}

/// Keeps others from setting up a Kubernetes cluster of theirs, as long as it lives.
#[derive(Debug)]
pub struct Lock {
    _file: File,
}

impl Lock {
    /// Waits for nobody: two beds cannot be up.
    ///
    /// # Errors
    /// If another program holds it.
    pub fn take() -> Result<Lock> {
        let file = File::create(LOCK).with_context(|| format!("cannot write {LOCK}"))?;
        rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive)
            .context("another run of the end-to-end tests has its Kubernetes up on this machine")?;
        Ok(Lock { _file: file })
    }
}

impl Kubernetes {
    /// Sets up a Kubernetes below `dir` with `nodes` nodes that have `images` (OCI archives). What an earlier,
    /// interrupted run has left is removed first. `pause` is the source of the pause program.
    pub fn up(
        dir: &Path,
        programs: &[PathBuf],
        nodes: u32,
        images: &[PathBuf],
        pause: &Path,
    ) -> Result<Kubernetes> {
        clean::down()?;
        let dir = std::path::absolute(dir)?;
        let begun = Instant::now();
        let step = |what: &str| println!("  {what} after {:.1} s", begun.elapsed().as_secs_f64());
        let kubernetes = Kubernetes::prepare(&dir, programs, images)?;
        programs::pause_image(pause, &kubernetes.run.join(PAUSE))?;
        kubernetes.certificates().context("making the certificates")?;
        kubernetes.network().context("making the network")?;
        kubernetes.control_plane().context("starting the control plane")?;
        step("control plane");
        kubernetes.start_nodes(&Vec::from_iter(1..=nodes))?;
        step("containers and kubelets");
        kubernetes.wait_for_nodes()?;
        step("nodes ready");
        Ok(kubernetes)
    }

    /// Directories, the tmpfs, and the pointer by which `down` finds it all.
    fn prepare(dir: &Path, programs: &[PathBuf], images: &[PathBuf]) -> Result<Kubernetes> {
        let (run_dir, volumes) = (dir.join("run"), dir.join("volumes"));
        std::fs::create_dir_all(&run_dir).with_context(|| run_dir.display().to_string())?;
        std::fs::create_dir_all(&volumes).with_context(|| volumes.display().to_string())?;
        std::fs::write(POINTER, run_dir.as_os_str().as_encoded_bytes())?;
        let tmpfs = ["-t", "tmpfs", "-o", "size=8g,mode=755", "tmpfs"];
        output(Command::new("mount").args(tmpfs).arg(&run_dir))?;
        for name in ["log", "pid", "bin"] {
            std::fs::create_dir(run_dir.join(name))?;
        }
        for program in programs {
            let name = program.file_name().context("a program without a name")?;
            std::os::unix::fs::symlink(program, run_dir.join("bin").join(name))?;
        }
        let read = |name: &&str| std::fs::read_to_string(Path::new("/proc/sys").join(name));
        let sysctls = SYSCTLS.iter().map(read).collect::<Result<_, _>>()?;
        let images = [&[run_dir.join(PAUSE)], images].concat();
        let kubernetes = Kubernetes { run: run_dir, volumes, images, sysctls };
        std::fs::write(kubernetes.run.join(STATE), serde_json::to_string(&kubernetes)?)?;
        Ok(kubernetes)
    }

    /// The Kubernetes cluster that is up.
    ///
    /// # Errors
    /// If there is none.
    pub fn open() -> Result<Kubernetes> {
        let run = std::fs::read_to_string(POINTER).context("no Kubernetes of the end-to-end tests is up")?;
        let state = Path::new(&run).join(STATE);
        let text = std::fs::read(&state).with_context(|| state.display().to_string())?;
        Ok(serde_json::from_slice(&text)?)
    }

    /// The numbers of the nodes that run.
    pub fn nodes(&self) -> Vec<u32> {
        (1..=NODES_MAX).filter(|node| self.pid(&format!("containerd-{node}")).is_some()).collect()
    }

    /// A node's address.
    pub fn address(&self, node: u32) -> String {
        format!("10.89.0.1{node}")
    }

    /// The directory of its programs, among them `kubectl` and `helm`.
    pub fn bin(&self) -> PathBuf {
        self.run.join("bin")
    }

    /// For `KUBECONFIG`: everything is allowed.
    pub fn kubeconfig(&self) -> PathBuf {
        self.run.join("admin.conf")
    }

    /// What the Kubernetes cluster's programs print.
    pub fn logs(&self) -> PathBuf {
        self.run.join("log")
    }

    /// Makes an empty directory on the disk for a local volume. Every node sees it at its path.
    pub fn volume(&self, name: &str) -> Result<PathBuf> {
        let path = self.volumes.join(name);
        std::fs::create_dir_all(&path).with_context(|| path.display().to_string())?;
        Ok(path)
    }

    /// Writes a seccomp profile where the kubelet of each node looks for it.
    pub fn seccomp_profile(&self, name: &str, profile: &str) -> Result<()> {
        for node in self.nodes() {
            let path = self.node_dir(node).join("kubelet/seccomp").join(name);
            if let Some(dir) = path.parent() {
                std::fs::create_dir_all(dir)?;
            }
            std::fs::write(&path, profile).with_context(|| path.display().to_string())?;
        }
        Ok(())
    }

    /// Gives an image another name, on every node.
    pub fn tag_image(&self, from: &str, to: &str) -> Result<()> {
        for node in self.nodes() {
            let args = ["-n", "k8s.io", "images", "tag", "--force", from, to];
            output(self.in_node(node)?.arg("ctr").args(args))?;
        }
        Ok(())
    }

    /// Loads another version of the image `name` into every node, and calls it `other`. `name` keeps its meaning.
    pub fn load_version(&self, archive: &Path, name: &str, other: &str) -> Result<()> {
        let current = format!("{name}-current");
        self.tag_image(name, &current)?;
        let tagged = self.load_everywhere(archive).and_then(|()| self.tag_image(name, other));
        self.tag_image(&current, name).and(tagged)
    }

    /// Imports an archive into every node.
    pub fn load_everywhere(&self, archive: &Path) -> Result<()> {
        self.nodes().into_iter().try_for_each(|node| self.load_image(node, archive))
    }

    /// A shell command that does the same with the archive that `argument` names.
    pub fn load_script(&self, argument: &str) -> String {
        let containerds = self.nodes().into_iter().filter_map(|node| self.pid(&format!("containerd-{node}")));
        let imports =
            containerds.map(|pid| format!("nsenter -t {pid} -m -n ctr -n k8s.io images import {argument}"));
        imports.collect::<Vec<_>>().join(" && ")
    }

    /// Mounts a directory as the disk at `path` of one node.
    pub fn mount(&self, node: u32, disk: &Path, path: &Path) -> Result<()> {
        output(self.in_node(node)?.args(["mount", "--bind"]).args([disk, path])).map(drop)
    }

    pub fn unmount(&self, node: u32, path: &Path) -> Result<()> {
        output(self.in_node(node)?.args(["umount", "--lazy"]).arg(path)).map(drop)
    }

    /// Whether every node has an image.
    pub fn has_image(&self, name: &str) -> Result<bool> {
        for node in self.nodes() {
            let list = output(self.in_node(node)?.args(["ctr", "-n", "k8s.io", "images", "list", "-q"]))?;
            if !list.lines().any(|line| line == name) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The processes of a pod's containers, without the one that holds its namespaces.
    pub fn processes_of_pod(&self, uid: &str) -> Vec<u32> {
        let of_pod = |pid: &u32| {
            let cgroup = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
            let program = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            cgroup.contains(uid) && !program.is_empty() && !program.starts_with(b"/pause")
        };
        process::all().into_iter().filter(of_pod).collect()
    }

    /// A command that runs in the control plane's namespace, with kubectl, helm and the configuration for both.
    pub fn command(&self, program: &str) -> Command {
        let mut path = self.bin().into_os_string();
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_default());
        let mut command = Command::new("nsenter");
        command
            .arg("--net=/run/netns/kc")
            .arg(program)
            .env("KUBECONFIG", self.kubeconfig())
            .env("PATH", path);
        command
    }

    fn kubectl(&self, args: &[&str]) -> Result<String> {
        output(self.command("kubectl").args(args))
    }

    fn node_dir(&self, node: u32) -> PathBuf {
        self.run.join(format!("n{node}"))
    }

    fn pid_file(&self, name: &str) -> PathBuf {
        self.run.join("pid").join(name)
    }

    /// The process id of a program in the background.
    fn pid(&self, name: &str) -> Option<u32> {
        std::fs::read_to_string(self.pid_file(name)).ok()?.trim().parse().ok()
    }

    /// Starts a program in the background, and remembers its process id under `name`.
    fn background(&self, name: &str, program: &str, args: Vec<String>) -> Result<u32> {
        let pid = process::background(&self.logs().join(format!("{name}.log")), program, &args)?;
        std::fs::write(self.pid_file(name), pid.to_string())?;
        Ok(pid)
    }

    /// Starts one of Kubernetes' programs in a network namespace.
    fn start(&self, namespace: &str, name: &str, args: &[&str]) -> Result<u32> {
        self.start_in(&[&format!("--net=/run/netns/{namespace}")], name, args)
    }

    /// The same in the namespaces that these options of `nsenter` select. `args` begin with the program.
    fn start_in(&self, namespaces: &[&str], name: &str, args: &[&str]) -> Result<u32> {
        let (program, args) = args.split_first().context("no program to start")?;
        let program = self.bin().join(program).display().to_string();
        let all = [namespaces, &[&program], args].concat();
        self.background(name, "nsenter", all.into_iter().map(str::to_owned).collect())
    }

    fn wait_for_nodes(&self) -> Result<()> {
        let template = r#"jsonpath={range .items[*]}{.status.conditions[?(@.type=="Ready")].status} {end}"#;
        process::wait("nodes ready", Duration::from_secs(180), Duration::from_millis(500), || {
            let Ok(ready) = self.kubectl(&["get", "nodes", "-o", template]) else { return false };
            ready.split_whitespace().filter(|status| *status == "True").count() == self.nodes().len()
        })
    }
}
