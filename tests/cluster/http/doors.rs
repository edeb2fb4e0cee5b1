//! The same requests by each door and with each role must end the same way, and leave the same entity.
use bytes::Bytes;
use isx::client::context::{Context, Contexts};
use isx::client::{Client, ClientError};
use isx::protocol::activity::Body;
use isx::protocol::id::RequestId;
use isx::protocol::key::Position;
use isx::protocol::message::Role;
use isx::protocol::request::{Change, Condition, ListContent, Request, Write};
use isx::protocol::tentative::Tentative;

use super::site::Site;
use super::web::{Web, with_type};
use super::{PATCH, client_of};
use crate::support::{test, until};

/// One request as HTTP has it (line, body), as the command line has it, and as the protocol has it. `KEY` stands for the key.
type Case = (&'static str, &'static str, &'static str, Request);

#[rustfmt::skip]
fn cases(key: &str) -> Vec<Case> {
    let (service, own) = (|| "profile".to_owned(), || key.to_owned());
    let write = |key, change| Request::write(Write { service: service(), key, id: RequestId::random(), condition: Condition::Always, change }, None);
    let put = |body| ("PUT /v1/profile/KEY", body, "profile put KEY --data BODY", write(own(), Change::Put(Bytes::from(body))));
    let patch = |body| ("PATCH /v1/profile/KEY", body, "profile patch KEY --merge - <<< BODY", write(own(), Change::Patch(Bytes::from(body))));
    let holder = Position::new("campaign", "c-1");
    let send = Change::Send { to: vec![holder.clone()], body: Box::new(Body::Call { action: "pause".into(), params: "{}".into() }) };
    let reserve = Change::Tentative(Tentative::Reserve { holder, resource: "budget".into(), amount: 1, ttl_ms: 600_000 });
    let list = Request::List { from: Position::new("profile", ""), to: Position::end_of("profile"), limit: 9, content: ListContent::Documents };
    vec![
        put(r#"{"reach":1}"#),
        ("DELETE /v1/profile/KEY", "", "profile delete KEY --yes", write(own(), Change::Delete)),
        patch(r#"{"reach":2}"#),
        put(r#"{"reach":3}"#),
        put(r#"{"reach":-1}"#),
        patch(r#"{"age_min":20}"#),
        patch(r#"{"other":1}"#),
        ("POST /v1/profile", "{}", "profile post --data BODY", write(String::new(), Change::Post("{}".into()))),
        ("POST /v1/profile/KEY/messages", r#"{"to":["campaign/c-1"],"action":"pause"}"#,
         "profile send KEY --to campaign/c-1 --action pause", write(own(), send)),
        ("POST /v1/profile/KEY/reservations", r#"{"holder":"campaign/c-1","resource":"budget","amount":1}"#,
         "activity reserve profile/KEY campaign/c-1 --resource budget --amount 1", write(own(), reserve)),
        ("GET /v1/profile/KEY", "", "profile get KEY", Request::Get { service: service(), key: own() }),
        ("GET /v1/nothing/KEY", "", "entity nothing get KEY", Request::Get { service: "nothing".into(), key: own() }),
        ("GET /v1/profile/KEY/history", "", "profile history KEY", Request::History { service: service(), key: own() }),
        ("GET /v1/profile/KEY/reservations", "", "activity operations profile/KEY", Request::Reservations { service: service(), key: own(), numbers: Vec::new() }),
        ("GET /v1/profile", "", "profile list", list),
        ("GET /metrics", "", "metrics", Request::Metrics { protobuf: false }),
    ]
}

enum Door {
    /// With the value for `Authorization`, if there is one.
    Http(Web, Option<String>),
    /// With the name of a context.
    Command(String),
    Quic(Client),
}

impl Door {
    /// All doors for a role, each with the name of its principal.
    async fn all(site: &Site, role: Role) -> [(String, Door); 4] {
        let (word, dir) = (format!("{role:?}").to_lowercase(), site.cluster.home.root());
        let [(quic, _, context), (command, _, other), (http, web, _)] = ["quic", "command", "http"].map(|door| {
            let name = format!("{word}-{door}");
            let [certificate, key] = ["pem", "key"].map(|end| dir.join(format!("c/{name}.{end}")));
            let web = client_of(&site.cluster, &site.web, &name, role);
            (
                name,
                web,
                Context {
                    certificate,
                    key,
                    ..site.cluster.context.clone()
                },
            )
        });
        Contexts::update(&dir.join("contexts.toml"), |all| {
            drop(all.contexts.insert(command.clone(), other))
        })
        .expect("written");
        let (id, token) = site.token(&word, "1h");
        [
            (
                quic,
                Door::Quic(Client::connect(context.into()).await.expect("connected")),
            ),
            (command.clone(), Door::Command(command)),
            (http, Door::Http(web, None)),
            (id, Door::Http(site.stranger(2), Some(token))),
        ]
    }

    /// `ok`, or the error's code.
    async fn ask(&self, site: &Site, key: &str, (line, body, command, request): Case) -> String {
        let error = match self {
            Door::Http(web, token) => {
                let kind = if line.starts_with("PATCH") {
                    PATCH
                } else {
                    "application/json"
                };
                let token = token.as_deref().map(|token| ("authorization", token));
                let answer = web
                    .ask(&line.replace("KEY", key), &with_type(kind, token.as_slice()), body)
                    .await;
                (!answer.status.is_success()).then(|| answer.json().to_string())
            }
            Door::Command(context) => {
                let command = command.replace("KEY", key).replace("BODY", &format!("'{body}'"));
                let output = site
                    .cluster
                    .home
                    .run(&format!("isxctl {command} --context {context} -o json 2>&1"));
                (output.code != 0).then_some(output.out)
            }
            Door::Quic(client) => client.request(request).await.err().map(|error| match error {
                ClientError::Refused(error) => error.code.to_string(),
                other => other.to_string(),
            }),
        };
        error.map_or("ok".to_owned(), |text| {
            text.find("ISX-").map_or(&*text, |at| &text[at..at + 8]).to_owned()
        })
    }
}

#[test]
#[ignore = "slow"]
fn all_doors_have_the_same_rules() {
    test(async {
        let site = Site::start("");
        site.sh(r#"isxctl campaign put c-1 --data '{"name":"spring","budget":99}'"#);
        for (role, refusal) in [
            (Role::Admin, "ISX-1203"),
            (Role::Writer, "ISX-1203"),
            (Role::Viewer, "ISX-1401"),
        ] {
            let mut first = None;
            for (number, (name, door)) in Door::all(&site, role).await.into_iter().enumerate() {
                let (key, mut ends) = (format!("p-{number}"), Vec::new());
                for case in cases(&key) {
                    ends.push(door.ask(&site, &key, case).await);
                }
                assert_eq!(ends[2], refusal, "{name}");
                ends.push(site.web.get(&format!("/v1/profile/{key}")).await.json().to_string());
                assert_eq!(*first.get_or_insert_with(|| ends.clone()), ends, "{name}");
                if role == Role::Viewer {
                    let is_audited = async || {
                        site.sh("isxctl audit -o jsonl")
                            .lines()
                            .any(|line| line.contains(&name) && line.contains("ISX-1401"))
                    };
                    until("the audit trail has its refusal", is_audited).await;
                }
            }
        }
    });
}
