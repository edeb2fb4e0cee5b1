//! A cluster with the example schemas and all kinds of doors, and a shell in which `isxctl` knows it.
use std::net::SocketAddr;

use serde_json::Value;

use super::web::Web;
use crate::support::Cluster;

pub struct Site {
    pub cluster: Cluster,
    pub gateways: Vec<SocketAddr>,
    /// The operator at the first node.
    pub web: Web,
}

impl Site {
    /// Each node gets a Unix socket `nN.sock`, and `more` at the end of its configuration.
    pub fn start(more: &str) -> Self {
        let mut cluster = Cluster::prepare();
        let (gateways, dir) = (cluster.open_gateways(), cluster.home.root().to_owned());
        for n in 1..=3 {
            cluster.home.configure(
                &format!("c/n{n}"),
                &format!("plain = \"{}/n{n}.sock\"\n{more}", dir.display()),
            );
        }
        cluster.serve();
        let site = Self {
            web: Web::admin(&cluster, gateways[0]),
            cluster,
            gateways,
        };
        site.sh(
            r#"isxctl service create advertiser --timeout 60s; cd "$REPO/examples/schemas"
                   isxctl schema apply --yes --timeout 60s -f advertiser.toml -f campaign.toml -f profile.toml"#,
        );
        site
    }

    /// The output of a script that must succeed.
    pub fn sh(&self, script: &str) -> String {
        self.cluster.home.sh(script).trim().to_owned()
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
