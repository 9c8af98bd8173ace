//! What the image `dev` has beside the broker. `images/dev` defines it, also for the Containerfile.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use chronik_rig::system::standard_command;
use chronik_rig::workspace::succeed;
use serde_json::{Value, json};

use super::rootfs::RootFs;

const PROGRAMS: &str = include_str!("../../../images/dev/programs");

/// As in Kafka's images, a container's command replaces all of this one.
pub fn config() -> Value {
    json!({
        "User": "1000:1000",
        "Env": ["PATH=/usr/bin"],
        "WorkingDir": "/home/appuser",
        "ExposedPorts": { "9092/tcp": {} },
        "Cmd": ["/etc/confluent/docker/run"],
    })
}

/// Adds the shell, its tools and the scripts, and returns the programs of this machine among them. `scratch` must stay until the
/// layer is written.
pub fn add(rootfs: &mut RootFs, scratch: &Path) -> Result<Vec<PathBuf>> {
    let mut programs = Vec::new();
    for name in PROGRAMS.lines() {
        let program =
            ["/usr/bin", "/bin"].iter().find_map(|dir| Path::new(dir).join(name).canonicalize().ok());
        let program = program.with_context(|| format!("this machine has no /usr/bin/{name}; install it"))?;
        rootfs.add_program(name, &program)?;
        programs.push(program);
    }
    let tree = scratch.join("tree");
    std::fs::create_dir(&tree)?;
    let script = crate::root()?.join("images/dev/install.sh");
    succeed(standard_command("sh").arg(script).arg(&tree))?;
    rootfs.add_tree(&tree, Path::new(""))?;
    Ok(programs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_containerfile_has_the_same_configuration() {
        let file = include_str!("../../../images/dev/Containerfile");
        let config = config();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        for line in [
            format!("USER {}", text(&config["User"])),
            format!("ENV {}", text(&config["Env"][0])),
            format!("WORKDIR {}", text(&config["WorkingDir"])),
            format!("CMD {}", config["Cmd"]),
        ] {
            assert!(file.lines().any(|found| found == line), "{line}");
        }
    }
}
