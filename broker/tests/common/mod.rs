//! Starts the real binary in a directory of its own.

pub mod cluster;

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

pub const TIMEOUT: Duration = Duration::from_secs(60);
/// If there is such a file at the start, the broker's clock is wrong by the milliseconds in it, at any moment.
pub const CLOCK: &str = "clock";

/// A broker and its ports.
pub struct Broker {
    pub child: Child,
    pub kafka: u16,
    pub admin: u16,
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A free port below 32768: the kernel might give a higher one to a client (32,768 to 60,999) before the broker takes
/// it. Each test program starts its search at another port.
fn free_port() -> Result<u16> {
    free_ports(&[0])
}

/// A port that is free together with those that are this much higher, in ascending order. No other test gets one between.
pub fn free_ports(above: &[u16]) -> Result<u16> {
    const PORTS: std::ops::Range<u32> = 16_384..32_000;
    static TAKEN: AtomicU32 = AtomicU32::new(0);
    let count = above.last().map_or(1, |last| u32::from(*last) + 1);
    for _ in PORTS {
        let next =
            std::process::id().wrapping_mul(61).wrapping_add(TAKEN.fetch_add(count, Ordering::Relaxed));
        let port = u16::try_from(PORTS.start + next % (PORTS.end - PORTS.start))?;
        if above.iter().all(|above| TcpListener::bind(("127.0.0.1", port + above)).is_ok()) {
            return Ok(port);
        }
    }
    bail!("no port is free")
}

/// Starts a broker with its data in `dir` and with more lines of YAML. As in a container, it has no environment but
/// its own variables, and can write only to its data directory. With an `ssl.*` key, its listener uses TLS,
/// and with a `sasl.*` key, SASL.
pub fn start(dir: &Path, more: &str) -> Result<Broker> {
    start_program(Path::new(env!("CARGO_BIN_EXE_chronik")), dir, more)
}

/// The same with another version of the program.
pub fn start_program(program: &Path, dir: &Path, more: &str) -> Result<Broker> {
    start_at(Command::new(program), dir, (free_port()?, free_port()?), more)
}

/// Starts a broker again that had these ports for Kafka clients and the admin server.
pub fn start_again(dir: &Path, ports: (u16, u16), more: &str) -> Result<Broker> {
    start_at(Command::new(env!("CARGO_BIN_EXE_chronik")), dir, ports, more)
}

/// Starts a broker with a soft and a hard limit of open files.
pub fn start_limited(dir: &Path, soft: u32, hard: u32, more: &str) -> Result<Broker> {
    let (mut shell, script) =
        (Command::new("/bin/sh"), format!(r#"ulimit -Sn {soft} && ulimit -Hn {hard} && exec "$0" "$@""#));
    shell.args(["-c", &script, env!("CARGO_BIN_EXE_chronik")]);
    start_at(shell, dir, (free_port()?, free_port()?), more)
}

fn start_at(mut program: Command, dir: &Path, (kafka, admin): (u16, u16), more: &str) -> Result<Broker> {
    let config = dir.join("broker.yaml");
    let reserve =
        if more.contains("chronik.disk.reserve.bytes") { "" } else { "chronik.disk.reserve.bytes: 0\n" };
    let sasl = if more.contains("\nsasl.") { "SASL_" } else { "" };
    let protocol = if more.contains("\nssl.") { "SSL" } else { "PLAINTEXT" };
    let text = format!(
        "listeners: INTERNAL://127.0.0.1:{kafka}\n\
         listener.security.protocol.map: INTERNAL:{sasl}{protocol}\n\
         chronik.admin.listen: 127.0.0.1:{admin}\n\
         chronik.data.dir: {data}\n\
         chronik.wal.file.bytes: 16777216\n\
         chronik.wal.flush.mode: fdatasync\n\
         chronik.wal.in.flight: 1\n\
         {reserve}{more}\n",
        data = dir.join("data").display(),
    );
    std::fs::write(&config, text)?;
    let id = Some(("CHRONIK_BROKER_ID", "3")).filter(|_| !more.contains("broker.id"));
    let clock = Some(dir.join(CLOCK)).filter(|clock| clock.exists());
    let child = program
        .args(["broker", "--config"])
        .arg(&config)
        .env_clear()
        .envs(id)
        .envs(clock.map(|clock| ("CHRONIK_TEST_CLOCK", clock)))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    Ok(Broker { child, kafka, admin })
}

pub fn get(port: u16, path: &str) -> std::io::Result<String> {
    http(port, &format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n"))
}

/// Sends a request, and returns the whole response.
pub fn http(port: u16, request: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

impl Broker {
    /// Waits until an admin endpoint's response contains `words`.
    pub fn wait_for(&mut self, path: &str, words: &str) -> Result<String> {
        let started = Instant::now();
        let mut last = String::new();
        while started.elapsed() < TIMEOUT {
            match get(self.admin, path) {
                Ok(answer) if answer.contains(words) => return Ok(answer),
                Ok(answer) => last = answer,
                Err(e) => last = e.to_string(),
            }
            if let Some(status) = self.child.try_wait()? {
                let mut log = String::new();
                self.child.stderr.take().context("stderr")?.read_to_string(&mut log)?;
                bail!("the broker exited with {status}:\n{log}");
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        bail!("{path} never responded with {words:?}, but with {last}")
    }

    /// Stops the broker with SIGTERM.
    pub fn stop(mut self) -> Result<Output> {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM)?;
        self.wait_exit()
    }

    /// Waits until the broker exits.
    pub fn wait_exit(&mut self) -> Result<Output> {
        let mut stderr = Vec::new();
        self.child.stderr.take().context("stderr")?.read_to_end(&mut stderr)?;
        Ok(Output { status: self.child.wait()?, stdout: Vec::new(), stderr })
    }
}
