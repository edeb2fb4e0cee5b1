//! A cluster with the example schemas and all kinds of doors, and a shell in which `isxctl` knows it.
use std::io::Write as _;
use std::net::SocketAddr;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use isx::client::context::Contexts;
use serde_json::Value;

use crate::common::{Cluster, PATIENCE};
use crate::web::Web;

pub struct Site {
    pub cluster: Cluster,
    pub gateways: Vec<SocketAddr>,
    /// The operator at the first node.
    pub web: Web,
}

impl Site {
    /// Each node gets a Unix socket `nN.sock`, and `more` at the end of its configuration.
    pub async fn start(more: &str) -> Self {
        let mut cluster = Cluster::prepare();
        let (gateways, dir) = (cluster.open_gateways(), cluster.dir.path().to_owned());
        for n in 1..=3 {
            let config = std::fs::File::options()
                .append(true)
                .open(dir.join(format!("c/n{n}/isxd.toml")));
            writeln!(
                config.expect("a configuration"),
                "plain = \"{}/n{n}.sock\"\n{more}",
                dir.display()
            )
            .expect("written");
            cluster.run(n - 1);
        }
        cluster.client().await;
        let contexts = Contexts {
            current: Some("test".to_owned()),
            contexts: [("test".to_owned(), cluster.context.clone())].into(),
            ..Contexts::default()
        };
        contexts.write(&dir.join("contexts.toml")).expect("written");
        let site = Self {
            web: Web::admin(&cluster, gateways[0]),
            cluster,
            gateways,
        };
        site.sh(r#"isxctl service create advertiser; cd "$REPO/examples/schemas"
                   isxctl schema apply --yes -f advertiser.toml -f campaign.toml -f profile.toml"#);
        site
    }

    /// Runs a script in the cluster's folder.
    pub fn try_sh(&self, script: &str) -> Output {
        let dir = self.cluster.dir.path();
        Command::new("bash")
            .args(["-ec", &format!(r#"isxctl() {{ "$ISXCTL" "$@"; }}; {script}"#)])
            .env("ISXCTL", env!("CARGO_BIN_EXE_isxctl"))
            .env("REPO", env!("CARGO_MANIFEST_DIR"))
            .env("ISX_CONFIG", dir.join("contexts.toml"))
            .env("HOME", dir)
            .current_dir(dir)
            .output()
            .expect("bash runs")
    }

    /// The output of a script that must succeed.
    pub fn sh(&self, script: &str) -> String {
        let output = self.try_sh(script);
        let [out, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        assert!(output.status.success(), "{script}\n{out}\n{errors}");
        out.trim().to_owned()
    }

    /// A new token's id, and the value for `Authorization`.
    pub fn token(&self, role: &str, ttl: &str) -> (String, String) {
        let told: Value = self
            .sh(&format!("isxctl token create --http --role {role} --ttl {ttl} -o json"))
            .parse()
            .expect("JSON");
        let [id, secret] = ["token", "line"].map(|name| told[name].as_str().expect("a text"));
        (id.to_owned(), format!("Bearer {secret}"))
    }

    /// A caller without a certificate.
    pub fn stranger(&self, node: usize) -> Web {
        Web::of(&self.cluster.context.ca, self.gateways[node], None)
    }
}

/// Waits until something holds.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !holds().await {
        assert!(began.elapsed() < PATIENCE, "never: {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
