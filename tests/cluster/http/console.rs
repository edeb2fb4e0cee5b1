//! The console's findings, its lists of messages, and who may act on them. `outside/console.py` tests the page.
use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::access::create_user;
use super::handlers::{create_service, deposit, finish, pull};
use super::site::Site;
use super::web::{Answer, Web};
use crate::support::{test, until};

const PAUSE: &str = r#"isxctl campaign patch c-1 --set status=paused --wait children --timeout 60s"#;

async fn rows(web: &Web, headers: &[(&str, &str)], list: &str) -> Vec<Value> {
    let (mut rows, mut next) = (Vec::new(), String::new());
    loop {
        let answer = web.ask(&format!("GET /console/{list}{next}"), headers, "").await;
        assert_eq!(answer.status, 200, "{answer:?}");
        let page = answer.json();
        rows.extend(page["items"].as_array().unwrap().iter().cloned());
        match page["continue"].as_str() {
            Some(token) => next = format!("&continue={token}"),
            None => return rows,
        }
    }
}

fn verbs(row: &Value) -> String {
    let actions = row["actions"].as_array().unwrap().iter();
    Vec::from_iter(actions.map(|action| action["verb"].as_str().unwrap())).join(" ")
}

async fn act(web: &Web, headers: &[(&str, &str)], action: &Value) -> Answer {
    web.send("POST /console/act", headers, action.clone()).await
}

async fn fail_next(web: &Web) {
    finish(web, &pull(web, "account.fragile").await, json!({"error": "boom"})).await;
}

/// Parks a call and a message in inboxes, and a refused message at `campaign/c-1`.
async fn park(site: &Site) {
    create_service(site);
    site.sh("isxctl entity account call a fragile --no-wait");
    fail_next(&site.web).await;
    site.sh(&format!(
        r#"isxctl campaign put c-1 --data '{{"name":"a","profiles":[{{"key":"p-1","locked":true}}]}}' --wait children --timeout 60s
        isxctl campaign send c-1 --to account/b --action fragile; {PAUSE} || true
        await 'isxctl activity list --parked | grep p-1'"#
    ));
    fail_next(&site.web).await;
}

/// Waits until both report the same verdict and findings, with this one among them.
async fn agrees(site: &Site, verdict: &str, code: &str, severity: &str) {
    let pairs = |findings: &Value| {
        let all = findings.as_array().into_iter().flatten();
        BTreeSet::from_iter(all.map(|one| (one["code"].to_string(), one["severity"].to_string())))
    };
    until(&format!("{verdict} with {code}"), async || {
        let health: Value = site.sh("isxctl health -o json").parse().unwrap();
        let mut expected = pairs(&health["items"]);
        expected.retain(|(code, _)| !code.contains("SETTINGS_DIFFER"));
        let shown = site.web.get("/console/overview").await.json()["health"].take();
        health["health"] == verdict
            && shown["verdict"] == verdict
            && pairs(&shown["findings"]) == expected
            && expected.contains(&(json!(code).to_string(), json!(severity).to_string()))
    })
    .await;
}

#[test]
fn the_overview_agrees_with_health() {
    test(async {
        let mut site = Site::start("");
        create_service(&site);
        site.sh("isxctl entity account call a fragile --no-wait");
        fail_next(&site.web).await;
        agrees(&site, "WARN", "HANDLER_PARKED", "WARN").await;
        site.sh("isxctl health --mute HANDLER_PARKED --for 1h");
        agrees(&site, "OK", "HANDLER_PARKED", "NOTE").await;
        site.sh("isxctl rule set wide --service account --zones 5 --even-if-unmet --yes");
        agrees(&site, "WARN", "RULE_UNMET", "WARN").await;
        (1..3).for_each(|node| site.cluster.kill(node));
        agrees(&site, "CRITICAL", "SHARD_NO_QUORUM", "CRITICAL").await;
    });
}

#[test]
fn actions_are_offered_to_exactly_those_who_may() {
    test(async {
        let site = Site::start("");
        park(&site).await;
        let lists = ["inboxes/account?key=a", "inboxes/account?key=b", "senders/campaign?"];
        let mut all = Vec::new();
        for list in lists {
            all.push(rows(&site.web, &[], list).await.remove(0));
        }
        assert_eq!(
            Vec::from_iter(all.iter().map(verbs)),
            ["retry cancel", "retry skip", "resend drop"]
        );
        all[2]["actions"][1]["because"] = "obsolete".into();

        let link = site.sh("isxctl console n1");
        let stranger = site.stranger(0);
        let login = stranger.get(&link[link.find("/console").unwrap()..]).await;
        let cookie = login.header("set-cookie").split(';').next().unwrap();
        let writer = create_user(&site, "writer", "--role writer");
        let scoped = create_user(&site, "scoped", "--role writer --scope account --scope campaign");
        for (header, expected) in [
            (("cookie", cookie), ["", "", ""]),
            (("authorization", &writer), ["retry cancel", "retry", "resend"]),
            (("authorization", &scoped), ["retry cancel", "retry", ""]),
        ] {
            for ((list, full), expected) in lists.iter().zip(&all).zip(expected) {
                let Some(row) = rows(&stranger, &[header], list).await.into_iter().next() else {
                    assert!(
                        header.1 == scoped && list.starts_with("senders"),
                        "only the receiver of that message is outside the scope"
                    );
                    continue;
                };
                assert_eq!(verbs(&row), expected, "{list}");
                assert_eq!(row["restricted"], expected != verbs(full));
                for action in full["actions"].as_array().unwrap() {
                    if !expected.contains(action["verb"].as_str().unwrap()) {
                        assert_eq!(act(&stranger, &[header], action).await.status, 403, "{action}");
                    }
                }
            }
        }
        for list in [
            "inboxes/profile?state=parked",
            "inboxes/profile?key=p-1",
            "senders/profile",
            "senders/profile?key=p-1",
        ] {
            let line = format!("GET /console/{list}");
            assert_eq!(
                stranger.ask(&line, &[("authorization", &scoped)], "").await.status,
                403,
                "{list}"
            );
        }

        // A page of another site can send these types with the browser's certificate, and needs a preflight for JSON.
        let skip = &all[1]["actions"][1];
        for kind in ["text/plain", "application/x-www-form-urlencoded", "multipart/form-data"] {
            let answer = site
                .web
                .ask("POST /console/act", &[("content-type", kind)], skip.to_string())
                .await;
            assert_eq!(answer.status, 415);
        }
        assert_eq!(site.web.ask("OPTIONS /console/act", &[], "").await.status, 405);
        assert_eq!(site.web.get("/console/act").await.status, 405);

        let as_writer = [("authorization", writer.as_str())];
        let done = json!({"outcome": "done"});
        assert_eq!(act(&stranger, &as_writer, &all[0]["actions"][0]).await.json(), done);
        let task = pull(&site.web, "account.fragile").await;
        finish(&site.web, &task, json!({"reply": {"total": 1}})).await;
        let too_late = act(&stranger, &as_writer, &all[0]["actions"][1]).await;
        assert_eq!(too_late.json(), json!({"outcome": "replied"}));
        assert_eq!(act(&stranger, &as_writer, &all[2]["actions"][0]).await.json(), done);
        let mut drop = Value::Null;
        until("the message is refused again", async || {
            let again = rows(&site.web, &[], lists[2]).await.pop();
            drop = again.map_or(Value::Null, |mut row| row["actions"][1].take());
            !drop.is_null()
        })
        .await;
        assert_eq!(act(&site.web, &[], &drop).await.status, 400, "it has no reason");
        drop["because"] = "obsolete".into();
        for action in [skip, &drop] {
            assert_eq!(act(&site.web, &[], action).await.json(), done);
            assert_eq!(act(&site.web, &[], action).await.status, 404, "{action}");
        }
        for list in ["inboxes/account?state=parked", "senders/campaign?key=c-1"] {
            let left = rows(&site.web, &[], list).await;
            assert!(left.iter().all(|row| row["partner"] == "account/b"), "{left:?}");
        }
    });
}

#[test]
fn lists_are_paged_across_shards_and_tell_states_apart() {
    test(async {
        let site = Site::start("");
        site.sh("isxctl service create account --key-order hashed --presplit 2 --timeout 60s
            printf 'service = \"account\"\nhandler.deposit = { create = true, timeout = \"5m\", backoff = \"1h\", max_backoff = \"1h\" }' > a.toml
            isxctl schema apply --yes -f a.toml --timeout 60s");
        let web = &site.web;
        let entities = async |list: &str| {
            let rows = rows(web, &[], list).await;
            let mut names = Vec::from_iter(rows.iter().map(|row| row["entity"].as_str().unwrap().to_owned()));
            names.sort();
            names
        };
        deposit(web, "failing", &[]).await;
        finish(web, &pull(web, "account.deposit").await, json!({"error": "boom"})).await;
        deposit(web, "running", &[]).await;
        pull(web, "account.deposit").await;
        let keys = Vec::from_iter((10..70).map(|n| format!("account/w{n}")));
        for key in &keys {
            deposit(web, &key["account/".len()..], &[]).await;
            web.put(&format!("/v1/{key}"), &[], "{}").await;
        }
        assert_eq!(entities("inboxes/account?state=failing").await, ["account/failing"]);
        assert_eq!(entities("inboxes/account?state=running").await, ["account/running"]);
        let waiting = [&["account/failing".to_owned()], &keys[..]].concat();
        assert_eq!(entities("inboxes/account?state=waiting").await, waiting);
        assert!(entities("inboxes/account?state=parked").await.is_empty());

        let refused = json!({"to": ["profile/nobody"], "action": "pause", "data": {}});
        for key in &keys {
            web.send(&format!("POST /v1/{key}/messages"), &[], refused.clone())
                .await;
        }
        until("every refusal is parked", async || {
            entities("senders/account?").await == keys
        })
        .await;

        for _ in 0..21 {
            deposit(web, "w10", &[]).await;
            web.send("POST /v1/account/w10/messages", &[], refused.clone()).await;
        }
        for list in ["inboxes/account?key=w10", "senders/account?key=w10"] {
            until("the last row counts the unlisted messages", async || {
                let rows = rows(web, &[], list).await;
                rows.len() == 21 && rows[20]["more"] == 2 && verbs(&rows[20]).is_empty()
            })
            .await;
        }

        let page = web.get("/console/inboxes/account?state=waiting").await.json();
        assert_eq!(page["items"].as_array().unwrap().len(), 25);
        let foreign = format!("senders/campaign?continue={}", page["continue"].as_str().unwrap());
        for list in [
            "inboxes/account",
            "inboxes/account?state=x",
            "senders/account?continue=x",
            "senders/%00",
            &foreign,
        ] {
            assert_eq!(web.get(&format!("/console/{list}")).await.status, 400, "{list}");
        }
    });
}
