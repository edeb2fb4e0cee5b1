//! HTTP, Rust and isxctl read the same aggregates, pools, children and outcomes.
use std::time::Duration;

use isx::protocol::request::{Change, Write};
use serde_json::{Value, json};

use super::assert_problem;
use super::site::Site;
use crate::support::{test, until};

#[test]
fn computed_state_is_readable_through_every_door() {
    test(async {
        let site = Site::start("");
        let (web, client) = (&site.web, site.cluster.client().await);
        let read = async |rest: &str| web.get(&format!("/v1/campaign/c/{rest}")).await;
        let profiles = json!([{"key": "p", "reach": 5}, {"key": "q", "reach": 2}]);
        let campaign = json!({"name": "c", "status": "active", "budget": 100, "profiles": profiles, "note": {"a": {}}});
        web.send("PUT /v1/campaign/c", &[("idempotency-key", "first put")], campaign)
            .await;
        until("the sum", async || {
            read("details").await.json()["aggregates"]["reach"] == 7
        })
        .await;
        let reserve = json!({"holder": "campaign/c", "resource": "budget", "amount": 30});
        web.send("POST /v1/profile/p/reservations", &[("prefer", "wait=60")], reserve)
            .await;

        let pool = json!({"total": 100, "reserved": 30, "confirmed": 0, "available": 70, "open": 1});
        assert_eq!(read("details").await.json()["pools"]["budget"], pool);
        assert_eq!(client.pools("campaign", "c").await.expect("read")[0].reserved, 30);
        assert_eq!(read("ledger").await.json()["items"][0]["requester"], "profile/p");
        assert_eq!(client.ledger("campaign", "c").await.expect("read")[0].amount, 30);
        assert_eq!(
            read("children/profiles").await.json()["items"][1],
            json!({"key": "q", "attached": true})
        );
        assert_eq!(
            read("children/profiles?continue=p").await.json()["items"][0]["key"],
            "q"
        );
        assert_eq!(read("children/profile").await.status, 404);
        assert_eq!(
            client.children("campaign", "c", "profiles").await.expect("read").len(),
            2
        );
        let combined: Value = site
            .sh("isxctl campaign get c --with children -o plain")
            .parse()
            .expect("JSON");
        assert_eq!(combined["profiles"][1]["reach"], 2);

        assert_eq!(read("requests/first%20put").await.json()["version"], 1);
        assert_problem(&read("requests/unsent").await, 404, "ISX-1203", "unknown");
        web.ask("DELETE /v1/campaign/c?ifVersion=99", &[("idempotency-key", "late")], "")
            .await;
        assert_problem(&read("requests/late").await, 412, "ISX-1201", "not-applied");

        client
            .put_for("profile", "t", "{}", Duration::from_secs(600))
            .await
            .expect("written");
        client
            .try_write(Write::new("profile", "t", Change::Delete))
            .await
            .expect("possible");
        assert!(web.get("/v1/profile/t/details").await.json()["expires"].is_string());
    });
}
