//! Generated clients pass their type checkers, lose the answer to a write, and resolve its outcome. `.ci/clients` installs the tools and runs
//! these tests.
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::site::Site;
use crate::support::{test, until};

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
pub fn proxy(gateway: SocketAddr, cut: PathBuf) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    std::thread::spawn(move || {
        for caller in listener.incoming().flatten() {
            let (node, sent) = (TcpStream::connect(gateway).expect("the gateway"), AtomicUsize::new(0));
            let cut = cut.clone();
            std::thread::spawn(move || {
                let count = |length| {
                    sent.fetch_add(length, Ordering::SeqCst);
                    true
                };
                std::thread::scope(|scope| {
                    scope.spawn(|| pipe(&caller, &node, count));
                    pipe(&node, &caller, |_| sent.load(Ordering::SeqCst) < LARGE || !cut.exists());
                });
            });
        }
    });
    address
}

/// Runs `script` in the cluster's folder, after the example schemas are in effect. `$@` are the arguments for `use.*`.
fn resolves_a_lost_write(script: &str) {
    test(async {
        let site = Site::start("");
        let address = proxy(site.gateways[0], site.cluster.home.path("cut"));
        site.sh(&format!(
            r#"isxctl service create class; cp "$REPO"/tests/cluster/http/clients/use.* .; touch cut
               set -- https://{address} c/ca.pem c/admin.pem c/admin.key; {script}
               [ "$(isxctl entity class export | grep -c '"expires"')" = 2 ]"#
        ));
        let web = &site.web;
        until("the profile arrives", async || {
            web.get("/v1/profile/p-1").await.status.is_success()
        })
        .await;
        let profile = web.get("/v1/profile/p-1").await;
        assert_eq!(
            (profile.header("etag"), profile.json()["reach"].as_u64()),
            ("\"1\"", Some(5))
        );
    });
}

#[test]
#[ignore = "clients"]
fn python_resolves_a_lost_write() {
    resolves_a_lost_write(
        r#"isxctl client generate --lang python > isx.py; mypy --strict use.py; python3 use.py "$@""#,
    );
}

#[test]
#[ignore = "clients"]
fn typescript_resolves_a_lost_write() {
    resolves_a_lost_write(
        r#"isxctl client generate --lang typescript > isx.ts
           tsc --strict --skipLibCheck --module node16 --lib es2022 --typeRoots "$NODE_PATH/@types" use.ts
           node use.js "$@""#,
    );
}
