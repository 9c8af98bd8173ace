//! A private Docker engine with the image. It needs no registry, and must be started in namespaces of its own.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use chronik_rig::process::{Run, Running, until};
use chronik_rig::system::{Program, standard_path};

pub const PROGRAMS: [Program; 3] =
    [("dockerd", "docker.io"), ("docker", "docker.io"), ("iptables", "iptables")];
pub const IMAGE: &str = "localhost/chronik-dev:dev";
const SOCKET: &str = "unix:///run/docker.sock";
const LIMIT: Duration = Duration::from_secs(120);

pub struct Docker {
    work: PathBuf,
    engine: Running,
}

/// Dropping it kills and removes it.
pub struct Container<'a> {
    docker: &'a Docker,
    id: String,
}

impl Docker {
    /// Starts the engine, with its data beside the image's file, and loads the image.
    pub fn start(image: &Path) -> Result<Docker> {
        let work = image.parent().context("the image is in no directory")?;
        let path = format!("{}:/usr/sbin:/sbin", standard_path());
        // A /run of its own hides the machine's Docker and containerd.
        Run::new("sh")
            .args(["-ec", "mount -t tmpfs tmpfs /run; ip link set lo up"])
            .env("PATH", &path)
            .output()?;

        std::fs::write(work.join("daemon.json"), "{}")?;
        let engine = Run::new("dockerd")
            .args(["--host", SOCKET, "--config-file", "daemon.json", "--data-root"])
            .args([work.join("docker")])
            // Names that no container has are refused at once.
            .args(["--dns", "127.0.0.1"])
            .env("PATH", &path)
            .dir(work);
        let mut docker = Docker { work: work.to_owned(), engine: engine.start()? };

        until("Docker responds", LIMIT, || {
            docker.engine.check_alive()?;
            Ok(docker.command(["version"]).may_fail().output()?.success)
        })?;
        docker.command(["load", "--input"]).args([image]).output()?;
        Ok(docker)
    }

    /// Directs a program to this engine, whatever the user's own Docker is set to.
    pub fn client(&self, program: Run) -> Run {
        let config = self.work.join("config");
        program
            .env("DOCKER_HOST", SOCKET)
            .env("DOCKER_CONTEXT", "")
            .env("DOCKER_CONFIG", &config.to_string_lossy())
            .limit(LIMIT)
    }

    pub fn command<'a>(&self, arguments: impl IntoIterator<Item = &'a str>) -> Run {
        self.client(Run::new("docker")).args(arguments)
    }

    /// Like `docker create`, with these options and this command.
    pub fn create(&self, options: &[String], command: &[&str]) -> Result<Container<'_>> {
        let id = self.command(["create"]).args(options).args([IMAGE]).args(command).output()?.last_line();
        Ok(Container { docker: self, id })
    }
}

impl Container<'_> {
    pub fn copy_in(&self, file: &Path, path: &str) -> Result<()> {
        self.docker.command(["cp"]).args([file]).args([format!("{}:/{path}", self.id)]).output()?;
        Ok(())
    }

    /// The process has the container's output and exit status, and passes signals on.
    pub fn start(&self) -> Result<Running> {
        self.docker.command(["start", "--attach", &self.id]).start()
    }

    pub fn exec(&self, script: &str) -> Run {
        self.docker.command(["exec", &self.id, "sh", "-c", script])
    }
}

impl Drop for Container<'_> {
    fn drop(&mut self) {
        // If this fails, the container ends with the namespaces.
        let _ = self.docker.command(["rm", "--force", "--volumes", &self.id]).output();
    }
}
