//! Scopes and revocation at the gateway and over QUIC.
use std::collections::BTreeSet;

use http_body_util::BodyExt as _;
use serde_json::json;

use super::site::Site;
use super::web::{Web, ask_on, begin_on};
use crate::support::{PATIENCE, test};

const SECRET: &str = "confidential";

/// What a route touches, besides the entity or prefix in its address.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Needs {
    Key,
    WholeService,
    Cluster,
}

/// The routes of `profile` from the API description, and those that it cannot describe. `KEY` stands for the target.
async fn routes(site: &Site) -> Vec<(String, String, Needs)> {
    let (described, mut routes) = (site.web.get("/openapi.json").await.json(), Vec::new());
    for (path, item) in described["paths"]
        .as_object()
        .unwrap()
        .iter()
        .filter(|(path, _)| path.starts_with("/v1/profile"))
    {
        let segment = |segment| match segment {
            "{key}" => "KEY",
            _ if str::starts_with(segment, '{') => "1",
            _ => segment,
        };
        let path = Vec::from_iter(path.split('/').map(segment)).join("/");
        for method in ["get", "put", "patch", "post", "delete"]
            .into_iter()
            .filter(|method| !item[*method].is_null())
        {
            let body = match (method, path.rsplit('/').next().unwrap()) {
                ("get" | "delete", _) => "",
                (_, "messages") => r#"{"to":["profile/KEY0"],"action":"merge","data":{}}"#,
                (_, "reservations") => r#"{"holder":"profile/KEY0","resource":"reach","amount":1,"ttlSeconds":60}"#,
                (_, "confirm" | "cancel") => r#"{"holder":"profile/KEY0"}"#,
                (_, "commit") => r#"{"patch":{},"return":true}"#,
                _ => "{}",
            };
            // Cancelling and erasing have no dry run, and change nothing here because the call and the history do not exist.
            let dry_run = if method == "get" || path.contains("/calls/") || path.ends_with("/history") {
                ""
            } else {
                "?dryRun=true"
            };
            let needs = if path.contains("KEY") {
                Needs::Key
            } else {
                Needs::WholeService
            };
            routes.push((
                format!("{} {}{dry_run}", method.to_uppercase(), path.replace("/at/1", "/at/1s")),
                body.to_owned(),
                needs,
            ));
        }
    }
    assert!(routes.len() >= 15, "{routes:?}");
    let more = [
        ("GET /v1/profile/KEY/ledger", "", Needs::Key),
        ("GET /v1/profile?prefix=KEY", "", Needs::Key),
        ("WATCH /v1/profile?prefix=KEY", "", Needs::Key),
        ("POST /v1/_get", r#"{"keys":["profile/KEY"]}"#, Needs::Key),
        (
            "POST /v1/_batch",
            r#"{"items":[{"entity":"profile/KEY","commit":{"patch":{}}}]}"#,
            Needs::Key,
        ),
        ("WATCH /v1/profile", "", Needs::WholeService),
        ("GET /v1/profile?where=region%3Dconfidential", "", Needs::WholeService),
        ("GET /metrics", "", Needs::Cluster),
        ("GET /console/overview", "", Needs::Cluster),
    ];
    routes.extend(more.map(|(line, body, needs)| (line.to_owned(), body.to_owned(), needs)));
    routes
}

/// Creates a user with a certificate, a context and a token. Returns the value of `Authorization`.
pub(super) fn create_user(site: &Site, name: &str, flags: &str) -> String {
    let endpoints = site.cluster.context.endpoints.join(" --endpoint ");
    let token = site.sh(&format!(
        "{{ isxctl user create {name} {flags} --timeout 60s; isxctl cert issue {name} --out {name} --timeout 60s
        ISX_CONFIG={name}.toml isxctl context add own --endpoint {endpoints} --ca {name}/ca.pem --certificate {name}/{name}.pem --key {name}/{name}.key
        }} > /dev/null; isxctl token create --http --user {name} --timeout 60s"
    ));
    format!("Bearer {token}")
}

fn with_certificate(site: &Site, name: &str, node: usize) -> Web {
    let [certificate, key] = ["pem", "key"].map(|ending| site.cluster.home.path(format!("{name}/{name}.{ending}")));
    Web::of(
        &site.cluster.context.ca,
        site.gateways[node],
        Some((&certificate, &key)),
    )
}

#[test]
#[ignore = "slow"]
fn every_route_checks_a_viewers_role_and_a_writers_scope() {
    check_routes([("viewer", ""), ("writer", "profile/eu-")]);
}

mod sweep {
    #[test]
    #[ignore = "sweep"]
    fn no_route_is_wrongly_allowed_or_refused() {
        let users = ["viewer", "writer"]
            .into_iter()
            .flat_map(|role| ["", "profile", "profile/eu-", "campaign"].map(|scope| (role, scope)));
        super::check_routes(users.chain([("admin", "")]));
    }
}

/// Calls every route as a user of each role and scope.
fn check_routes(users: impl IntoIterator<Item = (&'static str, &'static str)>) {
    test(async {
        let site = Site::start("");
        site.sh(&format!(
            r#"for key in eu-1 us-1; do isxctl profile put $key --data '{{"region":"{SECRET}"}}'; done"#
        ));
        let (routes, mut wrong, mut count) = (routes(&site).await, BTreeSet::new(), 0);
        for (number, (role, scope)) in users.into_iter().enumerate() {
            let name = format!("user{number}");
            let token = create_user(
                &site,
                &name,
                format!("--role {role} --scope {scope}").trim_end_matches("--scope "),
            );
            // At most one of the two nodes leads a shard, so the other forwards.
            for (web, token) in [
                (with_certificate(&site, &name, number % 3), None),
                (site.stranger((number + 1) % 3), Some(&token)),
            ] {
                for ((route, body, needs), key) in routes.iter().flat_map(|route| [(route, "eu-1"), (route, "us-1")]) {
                    let is_watch = route.starts_with("WATCH");
                    let line = route.replace("KEY", key).replace("WATCH", "GET");
                    let is_inside = match scope {
                        "" => true,
                        "profile" => *needs != Needs::Cluster,
                        _ => *needs == Needs::Key && format!("profile/{key}").starts_with(scope),
                    };
                    let is_allowed =
                        is_inside && (role != "viewer" || line.starts_with("GET") || line.ends_with("_get"));
                    let is_erasure = line.starts_with("DELETE") && line.ends_with("/history");
                    let is_allowed = is_allowed && (role == "admin" || !is_erasure);
                    let mut headers = vec![if is_watch {
                        ("accept", "text/event-stream")
                    } else {
                        ("content-type", "application/json")
                    }];
                    headers.extend(token.map(|token| ("authorization", token.as_str())));
                    let response = begin_on(&mut web.open().await, &line, &headers, body.replace("KEY", key))
                        .await
                        .unwrap();
                    let status = response.status().as_u16();
                    let text = if is_watch {
                        String::new()
                    } else {
                        String::from_utf8_lossy(&response.collect().await.unwrap().to_bytes()).into()
                    };
                    // A batch has a status for each item.
                    let is_refused = status == 403 || text.contains(r#""status":403"#);
                    if is_refused == is_allowed
                        || status == 401
                        || status >= 500
                        || (is_refused && text.contains(SECRET))
                    {
                        wrong.insert(format!("{role} of `{scope}`: {line}: {status} {text:.200}"));
                    }
                    count += 1;
                }
            }
        }
        println!("{count} requests");
        assert!(wrong.is_empty(), "{}", Vec::from_iter(wrong).join("\n"));
    });
}

#[test]
fn a_scoped_user_works_and_sees_no_other_service() {
    test(async {
        let site = Site::start("");
        site.sh(&format!(
            "isxctl service create {SECRET} --timeout 60s; isxctl profile put us-1 --data '{{}}'"
        ));
        create_user(&site, "shop", "--role writer --scope profile/eu- --scope campaign");
        site.sh(r#"export ISX_CONFIG=shop.toml
            isxctl campaign put c-1 --data '{"name":"a","channel":"tv","profiles":[{"key":"eu-1"}]}' --wait children --timeout 60s
            says eu-1 isxctl profile list --prefix eu-
            isxctl profile get eu-1; isxctl profile history eu-1; isxctl campaign export; isxctl cert renew
            await 'isxctl campaign list --where channel=tv | grep c-1'
            for line in 'profile get us-1' 'profile list' 'profile export' 'profile watch --all' 'user list' audit events status \
                'campaign send c-1 --to profile/us-1 --action pause'; do
                fails 6 'is limited to' isxctl $line
            done"#);
        for path in ["/openapi.json", "/v1/_cluster"] {
            let answer = with_certificate(&site, "shop", 0).get(path).await.json().to_string();
            assert!(
                answer.contains("campaign") && !answer.contains(SECRET),
                "{path}: {answer:.500}"
            );
        }
    });
}

/// Each command returns once all nodes have its change, so nothing here waits for a refusal.
#[test]
#[ignore = "slow"]
fn access_ends_on_open_connections_and_logins() {
    test(async {
        let site = Site::start("");
        site.web.send("PUT /v1/profile/p-1", &[], json!({})).await;
        for (name, role, command, keeps_token) in [
            ("ada", "admin", "user remove ada --confirm ada", false),
            ("bob", "admin", "cert revoke bob/bob.pem --yes", true),
            ("eve", "writer", "user set eve --scope campaign", false),
        ] {
            let token = create_user(&site, name, &format!("--role {role}"));
            let isxctl = format!("ISX_CONFIG={name}.toml isxctl");
            let link = site.sh(&format!("{isxctl} console"));
            let (console, path) = (0..3)
                .find_map(|node| {
                    Some((
                        site.stranger(node),
                        link.strip_prefix(&format!("https://{}", site.gateways[node]))?,
                    ))
                })
                .unwrap();
            let login = console.get(path).await;
            let cookie = [("cookie", login.header("set-cookie").split(';').next().unwrap())];
            assert_eq!(console.ask("GET /console/overview", &cookie, "").await.status, 200);
            let mut open = Vec::new();
            for web in (0..3).map(|node| with_certificate(&site, name, node)) {
                let (mut idle, mut watching) = (web.open().await, web.open().await);
                assert_eq!(ask_on(&mut idle, "GET /v1/profile/p-1", &[], "").await.status, 200);
                let stream = begin_on(&mut watching, "GET /v1/profile", &[("accept", "text/event-stream")], "")
                    .await
                    .unwrap();
                assert_eq!(stream.status(), 200);
                open.push((web, idle, watching, stream));
            }
            site.sh(&format!(
                "({isxctl} profile watch --all || echo $? > {name}.exit) > {name}.seen 2> {name}.error &
                await 'isxctl profile put p-1 --data {{}}; grep p-1 {name}.seen'"
            ));

            let began = std::time::Instant::now();
            site.sh(&format!("isxctl {command}"));
            for (web, mut idle, _watching, stream) in open {
                if let Ok(response) = begin_on(&mut idle, "GET /v1/profile/p-1", &[], "").await {
                    assert!(
                        [401, 403].contains(&response.status().as_u16()),
                        "{command}: {response:?}"
                    );
                }
                assert!(
                    [401, 403].contains(&web.get("/v1/profile/p-1").await.status.as_u16()),
                    "{command}"
                );
                assert!(
                    tokio::time::timeout(PATIENCE, stream.collect()).await.is_ok(),
                    "{command}"
                );
            }
            assert!(
                [401, 403].contains(&console.ask("GET /console/overview", &cookie, "").await.status.as_u16()),
                "{command}"
            );
            assert_eq!(
                site.sh(&format!("await 'test -s {name}.exit'; cat {name}.exit")),
                "6",
                "{command}"
            );
            println!("{command}: all connections ended after {:?}", began.elapsed());
            let with_token = console
                .ask("GET /v1/profile/p-1", &[("authorization", &token)], "")
                .await;
            assert_eq!(with_token.status == 200, keeps_token, "{command}");
            site.sh(&format!("fails 6 {name} env {isxctl} user create heir --role admin"));
        }
        site.sh("ISX_CONFIG=bob.toml fails 6 revoked isxctl cert renew");
    });
}
