//! Generated clients pass their type checkers, lose the answer to a write, and resolve its outcome. `.ci/clients` installs the tools and runs
//! these tests.
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use isx::client::context::Contexts;

use crate::common::{Cluster, test};
use crate::web::Web;

/// More than a handshake and some small requests. Unit: bytes.
const LARGE: usize = 20_000;

/// Copies until either side ends or `passes` refuses some bytes, and then closes both.
fn pipe(mut from: &TcpStream, mut to: &TcpStream, passes: impl Fn(usize) -> bool) {
    let mut buffer = [0; 4096];
    while from
        .read(&mut buffer)
        .is_ok_and(|length| length > 0 && passes(length) && to.write_all(&buffer[..length]).is_ok())
    {}
    _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}

/// While the file `cut` exists, a connection breaks when the answer to a large request arrives.
fn proxy(gateway: SocketAddr, cut: PathBuf) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    std::thread::spawn(move || {
        for caller in listener.incoming().flatten() {
            let (node, sent) = (TcpStream::connect(gateway).expect("the gateway"), AtomicUsize::new(0));
            let count = |length| {
                sent.fetch_add(length, Ordering::SeqCst);
                true
            };
            std::thread::scope(|scope| {
                scope.spawn(|| pipe(&caller, &node, count));
                pipe(&node, &caller, |_| sent.load(Ordering::SeqCst) < LARGE || !cut.exists());
            });
        }
    });
    address
}

/// Runs `script` in the cluster's folder, after the example schemas are in effect. `$@` are the arguments for `use.*`.
fn resolves_a_lost_write(script: &str) {
    test(async {
        let mut cluster = Cluster::prepare();
        let gateway = cluster.open_gateways()[0];
        (0..3).for_each(|n| cluster.run(n));
        cluster.client().await;
        let setup = r#"
            isxctl() { "$ISXCTL" "$@"; }
            isxctl service create advertiser
            isxctl service create class
            (cd "$REPO/examples/schemas" && isxctl schema apply --yes -f advertiser.toml -f campaign.toml -f profile.toml)
            cp "$REPO"/tests/http/clients/use.* .
            touch cut
        "#;
        let (dir, context) = (cluster.dir.path(), &cluster.context);
        let contexts = Contexts {
            current: Some("test".to_owned()),
            contexts: [("test".to_owned(), context.clone())].into(),
            ..Contexts::default()
        };
        contexts.write(&dir.join("contexts.toml")).expect("written");
        let address = format!("https://{}", proxy(gateway, dir.join("cut")));
        let status = Command::new("bash")
            .args(["-ec", &[setup, script].concat(), "use", &address])
            .args([&context.ca, &context.certificate, &context.key])
            .envs([
                ("ISXCTL", env!("CARGO_BIN_EXE_isxctl")),
                ("REPO", env!("CARGO_MANIFEST_DIR")),
            ])
            .env("ISX_CONFIG", dir.join("contexts.toml"))
            .env("HOME", dir)
            .current_dir(dir)
            .status();
        assert!(status.expect("bash runs").success());
        let (web, began) = (Web::admin(&cluster, gateway), Instant::now());
        while !web.get("/v1/profile/p-1").await.status.is_success() {
            assert!(began.elapsed() < Duration::from_secs(30), "the profile does not arrive");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let profile = web.get("/v1/profile/p-1").await;
        assert_eq!(
            (profile.header("etag"), profile.json()["reach"].as_u64()),
            ("\"1\"", Some(5))
        );
    });
}

#[test]
#[ignore = "needs Python and mypy: .ci/clients"]
fn python_resolves_a_lost_write() {
    resolves_a_lost_write(
        r#"isxctl client generate --lang python > isx.py; mypy --strict use.py; python3 use.py "$@""#,
    );
}

#[test]
#[ignore = "needs Node.js and tsc: .ci/clients"]
fn typescript_resolves_a_lost_write() {
    resolves_a_lost_write(
        r#"isxctl client generate --lang typescript > isx.ts
           tsc --strict --skipLibCheck --module node16 --lib es2022 --typeRoots "$NODE_PATH/@types" use.ts
           node use.js "$@""#,
    );
}
