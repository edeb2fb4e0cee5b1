//! The programs of each release work against a cluster that was upgraded and finalized.
use std::fs;
use std::net::SocketAddr;

use isx::client::context::Contexts;
use isx::client::{Client, ConnectOptions};
use isx::protocol::id::RequestId;
use isx::protocol::level::NEWEST;
use isx::protocol::operator::Order;
use isx::protocol::request::Request;

use crate::http::clients::proxy;
use crate::support::{Release, Sandbox, repository, test, until};

/// The functions that `programs.sh` uses.
const FUNCTIONS: &str = r#"set -o pipefail
exits() { local code=0; "${@:2}" || code=$?; [ $code = $1 ] || { echo "exit $code, not $1"; return 1; }; }
has() { grep -F "$1" > /dev/null; }
is() { isxctl node list -o plain --columns NODE,MEMBERSHIP | has "$1"$'\t'"$2"; }
# The next command may take its map from any node.
pending() { for at in $(grep -oE '127.0.0.1:[0-9]+' contexts.toml); do ISX_ENDPOINT=$at is $1 pending || return; done; }
join() { isxd join "$(grep -om1 "isx-join:[^'\" ]*" line)" --name $1 --listen $SPARE --dir $1; }
if [ $RELEASE = be0e491 ]; then APPROVE=--approve; confirm() { :; }; else confirm() { echo --confirm $1; }; fi"#;

/// The releases, oldest first.
const RELEASES: [&str; 3] = ["be0e491", "bbddf4b", "6edffc8"];

/// Three nodes that an earlier release founded and that now run this build.
struct Finalized {
    home: Sandbox,
    gateway: SocketAddr,
    preamble: String,
}

impl Finalized {
    fn for_programs_of(name: &str) -> Self {
        let founder = Release::named(if name == "be0e491" { "bbddf4b" } else { name });
        let home = Sandbox::empty();
        let [a, b, c, spare] = [(); 4].map(|()| home.address());
        home.sh(&founder.script(&format!(
            "isxctl cluster init --name dev --nodes n1={a}@a,n2={b}@b,n3={c}@c --out dev"
        )));
        let gateway = home.open_gateway("dev/n1");
        home.sh(&founder.script("isxctl dev up; await serving; isxctl dev down"));
        if name == "be0e491" {
            // That release writes endpoints without node ids.
            home.sh("sed -i 's/n[0-9]@//g' contexts.toml");
        }
        home.sh("isxctl dev up; await serving");
        test(finalize(&home));
        // `isxctl dev` starts the isxd that is in its own folder.
        let old = Release::named(name).path("").display().to_string();
        home.sh(&format!(r#"mkdir bin; cp '{old}'/isxctl bin; ln -s "$(command -v isxd)" bin; cp '{old}'/source/examples/schemas/* ."#));
        let preamble = format!("PATH=~/bin:$PATH OLD='{old}' RELEASE={name} FIRST={a} SPARE={spare}\n{FUNCTIONS}");
        Self {
            home,
            gateway,
            preamble,
        }
    }

    fn sh(&self, script: &str) -> String {
        self.home.sh(&format!("{}\n{script}", self.preamble))
    }
}

async fn finalize(home: &Sandbox) {
    let path = home.path("contexts.toml");
    let (_, context) = Contexts::read(&path)
        .expect("contexts")
        .find(None, &path)
        .expect("a context");
    let client = Client::connect(ConnectOptions::from(context)).await.expect("a client");
    let (order, id) = (Order::Finalize { level: NEWEST }, RequestId::random());
    client
        .request(Request::Order {
            order,
            id,
            dry_run: false,
        })
        .await
        .expect("fencing begins");
    until("every shard has the newest level", async || {
        let mut statuses = client.statuses().await.into_iter();
        statuses.all(|(_, status)| status.is_ok_and(|status| status.levels.shards == NEWEST))
    })
    .await;
}

fn script_lines(release: &str) -> Vec<String> {
    let script = fs::read_to_string(repository("tests/cluster/sweep/upgrade/programs.sh")).expect("the script");
    let age = |name: &str| RELEASES.iter().position(|&known| known == name);
    let lines = script.lines().filter_map(|line| match line.split_once(": ") {
        Some((first, line)) if age(first).is_some() => (age(first) <= age(release)).then_some(line),
        _ => (!line.is_empty() && !line.starts_with('#')).then_some(line),
    });
    lines.map(str::to_owned).collect()
}

fn runs_every_command(release: &str) {
    let lines = script_lines(release);
    // These three nouns have the same verbs.
    let as_entity = |text: String| {
        text.replace("isxctl campaign", "isxctl entity")
            .replace("isxctl profile", "isxctl entity")
    };
    let script = as_entity(lines.join("\n"));
    let tree = fs::read_to_string(repository("tests/compat/releases").join(release).join("commands.txt"));
    for (command, _) in as_entity(tree.expect("a command tree"))
        .lines()
        .filter_map(|line| line.split_once(" requires "))
    {
        assert!(script.contains(command), "programs.sh lacks `{command}`");
    }
    let cluster = Finalized::for_programs_of(release);
    for line in lines {
        cluster.sh(&line);
    }
}

#[test]
#[ignore = "sweep"]
fn every_command_of_be0e491_works() {
    runs_every_command("be0e491");
}

#[test]
#[ignore = "sweep"]
fn every_command_of_bbddf4b_works() {
    runs_every_command("bbddf4b");
}

#[test]
#[ignore = "sweep"]
fn every_command_of_6edffc8_works() {
    runs_every_command("6edffc8");
}

fn runs_the_examples(release: &str) -> Finalized {
    let cluster = Finalized::for_programs_of(release);
    // The quick tests compile a copy of each example against this build. Comments and texts may differ.
    cluster.sh(r#"code() { sed 's|//.*||; s|"[^"]*"||g' "$1" | cksum; }
        for name in $(ls "$OLD"/examples); do
            for copy in "$REPO"/tests/compat/examples/*/$name.rs; do code "$copy"; done | has "$(code "$OLD"/source/examples/$name.rs)"
        done"#);
    cluster.sh(r#""$OLD"/examples/quickstart | has 'campaign/c-1001 is at version 1'"#);
    cluster.sh(
        r#"for service in campaign profile; do "$OLD"/examples/typed schema $service > $service.toml; done
           isxctl schema apply -f campaign.toml -f profile.toml --allow-breaking --yes; "$OLD"/examples/typed"#,
    );
    cluster
}

#[test]
#[ignore = "sweep"]
fn the_compiled_examples_of_the_first_releases_work() {
    for release in ["be0e491", "bbddf4b"] {
        runs_the_examples(release);
    }
}

#[test]
#[ignore = "sweep"]
fn the_compiled_examples_of_6edffc8_work() {
    runs_the_examples("6edffc8").sh(
        r#"isxctl service create account --schema "$OLD"/source/examples/worker.toml
        "$OLD"/examples/worker | has 'ada cannot send 100: insufficient funds'"#,
    );
}

/// Runs bbddf4b's own test of a generated client, which loses the answer to a write and resolves it.
fn generated_client_works(script: &str) {
    let cluster = Finalized::for_programs_of("bbddf4b");
    let address = proxy(cluster.gateway, cluster.home.path("cut"));
    cluster.sh(&format!(
        r#"isxctl service create advertiser; isxctl service create class
           isxctl schema apply --yes -f advertiser.toml -f campaign.toml -f profile.toml
           cp "$OLD"/source/tests/http/clients/use.* .; touch cut
           set -- https://{address} dev/ca.pem dev/admin.pem dev/admin.key; {script}
           await 'isxctl profile get p-1'"#
    ));
}

#[test]
#[ignore = "sweep"]
fn the_generated_python_client_works() {
    generated_client_works(r#"isxctl client generate --lang python > isx.py; python3 use.py "$@""#);
}

#[test]
#[ignore = "sweep"]
fn the_generated_typescript_client_works() {
    assert!(
        repository("target/clients/node_modules").exists(),
        "run .ci/clients to install TypeScript"
    );
    generated_client_works(
        r#"isxctl client generate --lang typescript > isx.ts; tools=$REPO/target/clients/node_modules
           "$tools"/.bin/tsc --strict --skipLibCheck --module node16 --lib es2022 --typeRoots "$tools/@types" use.ts
           node use.js "$@""#,
    );
}

#[test]
#[ignore = "sweep"]
fn every_kind_of_state_survives_an_upgrade() {
    crate::survival::check_upgrade_from(Release::named("6edffc8"));
}
