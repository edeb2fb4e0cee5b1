//! Children, messages, reservations and indexes over HTTP.
use serde_json::{Value, json};

use super::assert_problem;
use super::site::Site;
use super::web::{Web, with_type};
use crate::support::{test, until};

/// A write that must succeed, and that waits for its messages.
async fn write(web: &Web, line: &str, body: Value) -> Value {
    let answer = web
        .ask(
            line,
            &with_type("application/json", &[("prefer", "wait=30")]),
            body.to_string(),
        )
        .await;
    assert!(answer.status.is_success(), "{line}: {answer:?}");
    answer.json()
}

fn column(items: &Value, name: &str) -> Vec<Value> {
    items
        .as_array()
        .into_iter()
        .flatten()
        .map(|item| item[name].clone())
        .collect()
}

#[test]
fn entities_work_together() {
    test(async {
        let site = Site::start("");
        let web = &site.web;
        let profile = |n| json!({"key": format!("p-{n:02}"), "region": if n % 5 == 0 { "a b" } else { "a" }, "reach": n, "locked": n > 0});
        let campaign = json!({"name": "spring", "budget": 10, "profiles": (0..21).map(profile).collect::<Value>()});
        let written = write(web, "PUT /v1/campaign/c-1", campaign).await;
        assert_eq!(column(&written["deliveries"], "state"), ["applied"; 21]);
        messages(web).await;
        reservations(web).await;
        commits(web).await;
        index(web).await;
    });
}

async fn messages(web: &Web) {
    let pause = async |numbers: std::ops::Range<u32>| {
        let to: Value = numbers.map(|n| format!("profile/p-{n:02}")).collect();
        let message = json!({"to": to, "action": "pause", "data": {"reason": "rain"}});
        column(
            &write(web, "POST /v1/campaign/c-1/messages", message).await["deliveries"],
            "state",
        )
    };
    assert_eq!(pause(0..2).await, ["applied", "rejected"]);
    assert_eq!(web.get("/v1/profile/p-00").await.json()["paused_because"], "rain");
    let told = web.get("/v1/campaign/c-1/messages").await.json();
    assert_eq!(column(&told["rejections"], "by"), ["profile/p-01"]);
    // More refusals than the list of the latest ones holds.
    assert_eq!(pause(1..21).await, ["rejected"; 20]);
}

async fn commits(web: &Web) {
    let line = "POST /v1/profile/p-00/commit";
    let reserve = json!({"holder": "campaign/c-1", "resource": "budget", "amount": 5});
    let commit = json!({"refund": [{"reservation": 2, "amount": 2}], "reserve": [reserve, reserve], "return": true});
    let done = write(web, line, commit).await;
    assert_eq!(
        column(&done["reservations"], "state"),
        ["tentative", "declined", "confirmed"]
    );
    assert_eq!(column(&done["deliveries"], "state"), ["applied", "applied", "rejected"]);
    assert_eq!([&done["reservation"], &done["document"]["reach"]], [4, 0]);
    let declined = write(web, "POST /v1/profile/p-00/reservations", reserve).await;
    assert_eq!(declined["deliveries"][0]["reason"], "0 of 10 are left");
    for (condition, status) in [("reach > 0", 412), ("reech > 0", 422), ("reach", 400)] {
        let answer = web
            .ask(
                line,
                &with_type("application/json", &[]),
                json!({"if": [condition]}).to_string(),
            )
            .await;
        assert_eq!(answer.status, status, "{answer:?}");
    }
}

async fn reservations(web: &Web) {
    let address = "/v1/profile/p-00/reservations";
    for (amount, verb, end) in [
        (7, Some("cancel"), "cancelled"),
        (7, Some("confirm"), "confirmed"),
        (4, None, "declined"),
    ] {
        let wanted = json!({"holder": "campaign/c-1", "resource": "budget", "amount": amount});
        let number = write(web, &format!("POST {address}"), wanted).await["reservation"].take();
        let is = async |state: &str| {
            let told = web.get(address).await.json();
            told["items"]
                .as_array()
                .expect("a list")
                .iter()
                .any(|item| item["reservation"] == number && item["state"] == state)
        };
        if let Some(verb) = verb {
            until("it is set aside", async || is("tentative").await).await;
            write(
                web,
                &format!("POST {address}/{number}/{verb}"),
                json!({"holder": "campaign/c-1"}),
            )
            .await;
        }
        until(end, async || is(end).await).await;
    }
}

async fn index(web: &Web) {
    let find = async |more: &str| {
        web.get(&format!("/v1/profile?where=region=a+b&fields=reach,other{more}"))
            .await
            .json()
    };
    until("the index has all", async || {
        column(&find("").await["items"], "key").len() == 5
    })
    .await;
    let first = find("&from=p-01&limit=3").await;
    assert_eq!(
        column(&first["items"], "document"),
        [5, 10, 15].map(|reach| json!({"reach": reach}))
    );
    let rest = find(&format!(
        "&from=p-01&continue={}",
        first["continue"].as_str().expect("more")
    ))
    .await;
    assert_eq!(column(&rest["items"], "key"), ["p-20"]);
    assert_eq!(column(&find("&prefix=p-1").await["items"], "key"), ["p-10", "p-15"]);
    let sorted = find("&where=reach%3E=5&where=reach!=15&sort=-reach&limit=2").await;
    assert_eq!(column(&sorted["items"], "key"), ["p-20", "p-10"]);
    assert_eq!(
        column(&find("&sort=-key&limit=2").await["items"], "key"),
        ["p-20", "p-15"]
    );
    assert_problem(
        &web.get("/v1/profile?where=reach=5").await,
        400,
        "ISX-1303",
        "not-applied",
    );
}
