//! Callers without a certificate: bearer tokens and logins.
use http_body_util::BodyExt;

use super::site::Site;
use super::web::{ask_on, begin_on, with_type};
use super::{assert_problem, metrics};
use crate::support::{PATIENCE, test, until};

const AUTHORIZATION: &str = "authorization";
const PUT: &str = "PUT /v1/profile/p-1";

#[test]
fn each_request_has_the_rights_of_its_own_token() {
    test(async {
        let site = Site::start("");
        let [(id, writer), (_, viewer)] = ["writer", "viewer"].map(|role| site.token(role, "1h"));
        let line = site.sh("isxctl token create");
        let join = format!("Bearer {}", &line[line.rfind("isx1.").expect("a secret")..][..37]);
        // One connection, as a proxy has it.
        let mut sender = site.stranger(1).open().await;
        for (token, status) in [
            (Some(&writer), 201),
            (None, 401),
            (Some(&viewer), 403),
            (Some(&join), 401),
            (Some(&writer), 200),
        ] {
            let headers = token.map(|token| (AUTHORIZATION, token.as_str()));
            let answer = ask_on(
                &mut sender,
                PUT,
                &with_type("application/json", headers.as_slice()),
                "{}",
            )
            .await;
            assert_eq!(answer.status, status, "{answer:?}");
            assert!(answer.header("isx-request-id").starts_with("r-"));
        }
        assert_eq!(
            site.web
                .put("/v1/profile/p-1", &[(AUTHORIZATION, &viewer)], "{}")
                .await
                .status,
            403,
            "the token counts, not the certificate"
        );
        let curl =
            "curl -s --noproxy '*' -o /dev/null -w '%{http_code}' --unix-socket n3.sock http://isx/v1/profile/p-1";
        assert_eq!(
            site.sh(&format!("{curl}; {curl} -H 'authorization: {viewer}'")),
            "401200"
        );

        let headers = [(AUTHORIZATION, &*writer), ("accept", "text/event-stream")];
        let stream = begin_on(&mut sender, "GET /v1/profile", &headers, "")
            .await
            .expect("an answer");
        assert_eq!(stream.status(), 200);
        site.sh(&format!("isxctl token list | grep {id}; isxctl token revoke {id}"));
        for node in 0..3 {
            let repeat = [(AUTHORIZATION, &*writer), ("idempotency-key", "sent before")];
            assert_problem(
                &site.stranger(node).put("/v1/profile/p-1", &repeat, "{}").await,
                401,
                "ISX-1401",
                "unknown",
            );
        }
        assert!(
            tokio::time::timeout(PATIENCE, stream.collect()).await.is_ok(),
            "the stream outlives its token"
        );
        assert!(
            !site
                .sh("cat c/n?/log; isxctl audit")
                .contains(&writer["Bearer ".len()..])
        );
    });
}

#[test]
fn every_address_but_the_probes_needs_a_proof() {
    test(async {
        let site = Site::start("");
        let described = site.web.get("/openapi.json").await.json();
        let paths = described["paths"]
            .as_object()
            .expect("paths")
            .keys()
            .map(String::as_str);
        for path in paths.chain([
            "/metrics",
            "/openapi.json",
            "/console",
            "/console/overview",
            "/console?login=",
            "/",
        ]) {
            let answer = site.stranger(0).get(&path.replace(['{', '}'], "")).await;
            assert_problem(&answer, 401, "ISX-1401", "not-applied");
        }
    });
}

#[test]
#[ignore = "slow"]
fn the_last_node_serves_tokens_logins_and_metrics() {
    test(async {
        let mut site = Site::start("");
        site.web.put("/v1/campaign/c-1", &[], r#"{"name":"a"}"#).await;
        let [(_, lasting), (_, short)] = ["1h", "3s"].map(|ttl| site.token("viewer", ttl));
        (1..3).for_each(|node| site.cluster.kill(node));
        let web = site.stranger(0);
        let status = async |token: &str| web.ask("GET /metrics", &[(AUTHORIZATION, token)], "").await.status;
        until("the token ends", async || status(&short).await == 401).await;
        assert_eq!(status(&lasting).await, 200);
        metrics::check(&site.web).await;

        let link = site.sh("isxctl console");
        let login = web
            .get(
                link.strip_prefix(&format!("https://{}", web.address))
                    .expect("the survivor"),
            )
            .await;
        let cookie = [("cookie", login.header("set-cookie").split(';').next().expect("a value"))];
        let overview = web.ask("GET /console/overview", &cookie, "").await.json();
        assert_eq!(
            [0, 1, 2].map(|node| overview["nodes"][node]["answers"] == true),
            [true, false, false],
            "{overview}"
        );
        assert_eq!(
            web.put("/v1/profile/p-1", &cookie, "{}").await.status,
            403,
            "an admin's login only reads"
        );
    });
}

#[test]
fn tokens_of_one_user_share_idempotency_keys() {
    test(async {
        let site = Site::start("");
        site.sh("isxctl user create shop --role writer; isxctl user create other --role writer");
        let command = |flags: &str| format!("isxctl token create --http --user {flags}");
        let [first, second, other, viewer] =
            ["shop", "shop", "other", "shop --role viewer"].map(|flags| format!("Bearer {}", site.sh(&command(flags))));
        let post = async |token: &str| {
            let headers = with_type(
                "application/json",
                &[(AUTHORIZATION, token), ("idempotency-key", "order 1")],
            );
            site.stranger(1).ask("POST /v1/profile", &headers, "{}").await
        };
        let (created, retried) = (post(&first).await.json(), post(&second).await.json());
        assert_eq!((&retried["key"], &retried["repeated"]), (&created["key"], &true.into()));
        assert_eq!(post(&other).await.json()["repeated"], false);
        assert_eq!(post(&viewer).await.status, 403);

        site.sh("isxctl user remove shop --confirm shop");
        until("the user's token is revoked", async || {
            post(&second).await.status == 401
        })
        .await;
        assert_eq!(post(&other).await.json()["repeated"], true);
        for (flags, reason) in [
            ("shop", "was removed"),
            ("nobody", "does not exist"),
            ("other --role admin", "cannot exceed"),
        ] {
            let (exit, text) = site.cluster.home.run(&command(flags)).merged();
            assert!(exit != 0 && text.contains(reason), "{text}");
        }
    });
}
