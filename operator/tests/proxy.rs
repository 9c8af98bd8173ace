//! The real plugin takes the way to the Kubernetes API that kubectl takes.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use chronik_rig::process::until;

/// The first line that the proxy gets, or `None` if the plugin connects to the server itself. In the arguments, `SERVER` and
/// `PROXY` stand for their addresses.
fn line_at_proxy(cluster: &str, variables: &[(&str, &str)]) -> Option<String> {
    let [server, proxy] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = [&server, &proxy].map(|listener| listener.local_addr().unwrap().to_string());
    let fill = |text: &str| text.replace("SERVER", &addresses[0]).replace("PROXY", &addresses[1]);

    let file = tempfile::NamedTempFile::new().unwrap();
    let kubeconfig = format!(
        "current-context: c\ncontexts: [{{name: c, context: {{cluster: c, user: u}}}}]\nusers: [{{name: u, user: {{}}}}]\n\
         clusters: [{{name: c, cluster: {{insecure-skip-tls-verify: true, {}}}}}]\n",
        fill(cluster)
    );
    std::fs::write(&file, kubeconfig).unwrap();
    let files = format!("/missing:{}", file.path().display());
    let mut plugin = Command::new(env!("CARGO_BIN_EXE_chronik-operator"));
    plugin.arg0("kubectl-chronik").arg("status").env_clear().env("KUBECONFIG", files);
    let mut plugin = plugin
        .envs(variables.iter().map(|(name, value)| (name, fill(value))))
        .stdout(Stdio::null())
        .spawn()
        .unwrap();

    let mut reached = None;
    [&server, &proxy].iter().for_each(|listener| listener.set_nonblocking(true).unwrap());
    let connected = until("a connection", Duration::from_secs(60), || {
        anyhow::ensure!(plugin.try_wait()?.is_none(), "the plugin has ended");
        reached = proxy.accept().ok();
        Ok(reached.is_some() || server.accept().is_ok())
    });
    let line = reached.map(|(stream, _)| BufReader::new(stream).lines().next().unwrap().unwrap());
    plugin.kill().unwrap();
    plugin.wait().unwrap();
    connected.unwrap();
    line
}

#[test]
fn a_remote_server_is_reached_through_the_proxy() {
    let variables = [("HTTPS_PROXY", "PROXY"), ("NO_PROXY", "127.0.0.1,.corp,")];
    for cluster in ["server: 'https://api.invalid:6443'", "server: 'api.invalid:6443'"] {
        assert_eq!(line_at_proxy(cluster, &variables).as_deref(), Some("CONNECT api.invalid:6443 HTTP/1.1"));
    }
}

#[test]
fn a_local_server_is_reached_directly_unless_its_kubeconfig_names_a_proxy() {
    assert_eq!(line_at_proxy("server: 'https://SERVER'", &[("HTTPS_PROXY", "http://PROXY")]), None);
    let line = line_at_proxy("server: 'https://SERVER', proxy-url: 'http://PROXY'", &[("NO_PROXY", "*")]);
    assert!(line.unwrap().starts_with("CONNECT 127.0.0.1:"));
}
