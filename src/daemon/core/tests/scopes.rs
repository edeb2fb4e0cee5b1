//! The access list: roles by scopes by requests, links between entities, and how the list spreads.
use super::rights::is_forbidden;
use super::*;
use isx_protocol::access_list::{AccessChange, UserScope};
use isx_protocol::calls::Kind;
use isx_protocol::change::{Since, prefix_range};
use isx_protocol::commit::Commit;
use isx_protocol::inbox::{HandlerName, InboxWrite};
use isx_protocol::job::{Item, JobRequest};
use isx_protocol::operator::{Order, Question};
use isx_protocol::sample::Sampler;
use isx_protocol::schema::bundle::NewSchema;
use isx_protocol::trust::TrustStep;
use serde_json::{Value, json};

/// The harness sends its requests under this name.
const USER: &str = "test";

fn scope(grants: &[&str]) -> Option<UserScope> {
    (!grants.is_empty()).then(|| grants.iter().map(|grant| grant.parse().unwrap()).collect())
}

impl Cluster {
    fn as_operator(&mut self, request: Request) -> Response {
        let principal = Principal {
            name: "operator".into(),
            role: Role::Admin,
            from: None,
        };
        let response = self.ask_of(principal, 1, request);
        self.run(40);
        self.answers.clear();
        response
    }

    #[track_caller]
    fn administer(&mut self, order: Order) {
        let response = self.as_operator(Request::Order {
            order,
            id: RequestId(u128::from(self.now.0) << 8),
            dry_run: false,
        });
        assert!(!matches!(response, Response::Error(_)), "{response:?}");
    }

    pub(super) fn limit_user(&mut self, grants: &[&str]) {
        self.administer(Order::CreateUser {
            name: USER.into(),
            role: Role::Writer,
        });
        self.administer(Order::Access(AccessChange::SetScope {
            name: USER.into(),
            scope: scope(grants),
        }));
    }
}

/// What a request touches. This is the test's own model of the rules.
pub(super) enum Needs {
    Nothing,
    /// Any part of the service.
    Service,
    /// The key, or all keys with it as their prefix.
    Key,
    WholeService,
    Cluster,
}

/// Points a sampled request at one key or prefix.
pub(super) fn aim(request: &mut Request, at_service: &str, at_key: &str) -> Needs {
    let (range, entity) = (prefix_range(at_service, at_key), Position::new(at_service, at_key));
    if let Request::ListActivities { after, .. } = request {
        *after = None;
    }
    match request {
        Request::Get { service, key }
        | Request::History { service, key }
        | Request::Retained { service, key, .. }
        | Request::Children { service, key, .. }
        | Request::Activities {
            service,
            key,
            with: None,
            ..
        }
        | Request::ShowRequest { service, key, .. }
        | Request::Reservations { service, key, .. }
        | Request::Inbox { service, key, .. }
        | Request::MessageOutcome { service, key, .. } => {
            (*service, *key) = (at_service.into(), at_key.into());
        }
        Request::ShowPair { service, key, with }
        | Request::Activities {
            service,
            key,
            with: Some(with),
            ..
        } => {
            (*service, *key) = (at_service.into(), at_key.into());
            if with.parts().0 != at_service {
                *with = entity;
            }
        }
        Request::List { from, to, .. }
        | Request::Ledger { from, to, .. }
        | Request::ListInboxes { from, to, .. }
        | Request::ListActivities { from, to, .. } => {
            (*from, *to) = (range.start, range.end);
        }
        Request::SearchHistory(search) => (search.from, search.to) = (range.start, range.end),
        Request::JobScan(scan) => (scan.from, scan.to) = (range.start, range.end),
        Request::JobBatch(batch) => batch.items = vec![Item::new(entity)],
        // The directory compares a job's keys with the scope.
        Request::Job(job) => {
            **job = JobRequest::List;
            return Needs::Nothing;
        }
        Request::Changes { ranges, wait_ms, .. } => (*ranges, *wait_ms) = (vec![Since { range, after: None }], 0),
        Request::Write { write, .. } => {
            (write.service, write.key) = (at_service.into(), at_key.into());
            match &mut write.change {
                Change::Post(_) | Change::Reindex { .. } => return Needs::WholeService,
                Change::Send { to, .. } => *to = vec![entity],
                Change::Activity { with, .. } => *with = entity,
                // The sampled holder is in no service.
                Change::Tentative(_) => return Needs::Cluster,
                Change::Commit(commit) => *commit = Commit::new(),
                Change::Inbox(change) => {
                    if let InboxWrite::Results { results, .. } | InboxWrite::EarlyResults { results, .. } =
                        &mut **change
                    {
                        results.clear();
                        return Needs::WholeService;
                    }
                    if let InboxWrite::Turn(turn) | InboxWrite::ReportingTurn(turn, _) = &mut **change {
                        turn.entries.clear();
                        return Needs::WholeService;
                    }
                }
                _ => {}
            }
        }
        Request::Pull { pull, .. } => {
            pull.handlers = vec![HandlerName::new(at_service, "work")];
            return Needs::WholeService;
        }
        Request::ShowSchemas { service: Some(service) }
        | Request::ShowIndexes { service }
        | Request::SchemaRevision { service, .. } => {
            *service = at_service.into();
            return Needs::Service;
        }
        Request::Map
        | Request::MapFrom { .. }
        | Request::Routes(_)
        | Request::StatusOf(_)
        | Request::ShowSchemas { .. }
        | Request::Gateway
        | Request::HandlerStats(_)
        | Request::Question(Question::Quotas)
        | Request::SignCertificate { user: None, .. }
        | Request::Trust(TrustStep::Show) => return Needs::Nothing,
        _ => return Needs::Cluster,
    }
    Needs::Key
}

fn write(service: &str, key: &str, change: Change) -> Request {
    Request::try_write(Write {
        service: service.into(),
        key: key.into(),
        id: RequestId(1),
        condition: Condition::Always,
        change,
    })
}

/// Every request, change, question and order.
pub(super) fn all_requests() -> Vec<Request> {
    let mut sampler = Sampler::new(0);
    let mut all = Vec::from_iter(
        (0..3)
            .flat_map(|seed| Sampler::new(seed).variants::<Request>())
            .map(|sample| sample.value),
    );
    all.extend(
        sampler
            .variants::<Change>()
            .into_iter()
            .map(|sample| write("", "", sample.value)),
    );
    let writes = sampler.variants::<InboxWrite>().into_iter();
    all.extend(writes.map(|sample| write("", "", sample.value.into())));
    all.extend(
        sampler
            .variants::<Question>()
            .into_iter()
            .map(|sample| Request::Question(sample.value)),
    );
    all.extend(sampler.variants::<Order>().into_iter().map(|sample| Request::Order {
        order: sample.value,
        id: RequestId(1),
        dry_run: false,
    }));
    all
}

#[test]
fn no_request_is_wrongly_allowed_or_refused() {
    let scopes: [&[&str]; 6] = [
        &["campaign"],
        &["campaign/eu-"],
        &["campaign/eu-1", "campaign/us-"],
        &["camp"],
        &["campaigns", "profile"],
        &[],
    ];
    let (mut id, mut counts) = (0, [0, 0]);
    for grants in scopes {
        let mut cluster = Cluster::settled(3);
        cluster.limit_user(grants);
        let prefixes = Vec::from_iter(grants.iter().filter_map(|grant| {
            if *grant == "campaign" {
                Some("")
            } else {
                grant.strip_prefix("campaign/")
            }
        }));
        for role in [Role::Viewer, Role::Writer, Role::Admin] {
            for (mut request, key) in all_requests()
                .into_iter()
                .flat_map(|request| ["eu-", "eu-12", "eu", "eu.", "us-1"].map(|key| (request.clone(), key)))
            {
                let is_inside = match aim(&mut request, "campaign", key) {
                    Needs::Nothing | Needs::Cluster if key != "eu" => continue,
                    Needs::Nothing => true,
                    Needs::Service => !prefixes.is_empty(),
                    Needs::Key => prefixes.iter().any(|prefix| key.starts_with(prefix)),
                    Needs::WholeService => prefixes.contains(&""),
                    Needs::Cluster => false,
                };
                let is_allowed = role >= request.role() && (is_inside || grants.is_empty());
                id += 1;
                let direct = cluster.immediate_answer(2, id, role, request.clone());
                let forwarded =
                    (request.call().kind != Kind::Local).then(|| cluster.handed_on(id, 1, role, request.clone()));
                for answer in [direct].into_iter().chain(forwarded) {
                    assert_eq!(
                        is_forbidden(answer.as_ref()),
                        !is_allowed,
                        "{role:?} of {grants:?}: {request:?}: {answer:?}"
                    );
                    counts[usize::from(is_allowed)] += 1;
                }
            }
        }
    }
    println!("{} refused, {} allowed", counts[0], counts[1]);
    assert!(counts.iter().all(|&count| count > 1_000), "{counts:?}");
}

impl Cluster {
    /// A refusal is immediate. An allowed request does not get to run.
    fn immediate_answer(&mut self, node: u64, tag: u64, role: Role, request: Request) -> Option<Response> {
        let principal = Principal {
            name: USER.into(),
            role,
            from: None,
        };
        let (clock, mut effects) = (self.clock(), Effects::new());
        let (node, rows) = self.nodes.get_mut(&NodeId(node)).unwrap();
        node.step(
            clock,
            Input::Asked {
                session: SessionId(1),
                tag,
                timeout_ms: 1_000,
                principal,
                request,
                bytes: 0,
            },
            rows,
            &mut effects,
        );
        effects.into_iter().find_map(|effect| match effect {
            Effect::Reply {
                tag: answered,
                response,
                ..
            } if answered == tag => Some(response),
            _ => None,
        })
    }

    fn refuses_user(&mut self, node: u64) -> bool {
        is_forbidden(self.immediate_answer(node, 1, Role::Admin, Request::Map).as_ref())
    }
}

const CAMPAIGN: &str = r#"
service = "campaign"
fields.heir = { type = "string" }
child_relation.profiles = { service = "profile", key = "key" }
action = [{ name = "pass", on = ["patch"], to = "profiles", call = "move", copy = { target = "heir" } }]
"#;
const PROFILE: &str = r#"
service = "profile"
parent_relation.campaign = { service = "campaign" }
accept = [{ call = "move", copy = { campaign = "target" } }]
"#;

#[test]
fn a_write_cannot_link_to_an_entity_outside_the_scope() {
    let mut cluster = Cluster::configured(3, |config| {
        config.services.push(ServiceConfig {
            name: "profile".into(),
            replicas: 3,
            cuts: Vec::new(),
        })
    });
    cluster.run(200);
    let schemas = [("campaign", CAMPAIGN), ("profile", PROFILE)].map(|(service, text)| NewSchema {
        service: service.into(),
        text: text.into(),
        expected: 0,
    });
    let set = cluster.as_operator(Request::SetSchemas {
        schemas: schemas.into(),
        allow_breaking: true,
        because: String::new(),
        dry_run: false,
        id: RequestId(1),
    });
    assert!(matches!(set, Response::Schemas(_)), "{set:?}");
    cluster.limit_user(&["campaign/eu-", "profile/eu-"]);
    let send = |to: &str, action: &str, data: Value| json!({"send": [{"to": to, "action": action, "data": data}]});
    for other in ["eu-2", "us-2"] {
        let commits = [
            ("profile", json!({"put": {"campaign": other}})),
            ("profile", json!({"patch": {"campaign": other}})),
            ("profile", json!({"initial": {"campaign": other}})),
            (
                "profile",
                json!({"ops": [{"op": "set", "path": "campaign", "value": other}]}),
            ),
            (
                "profile",
                json!({"reserve": [{"holder": format!("campaign/{other}"), "resource": "budget", "amount": 1}]}),
            ),
            ("campaign", json!({"put": {"profiles": [{"key": other}]}})),
            ("campaign", json!({"put": {"heir": other}})),
            ("campaign", send(&format!("profile/{other}"), "put", json!({}))),
            ("campaign", send("profile/eu-1", "merge", json!({"campaign": other}))),
            ("campaign", send("profile/eu-1", "move", json!({"target": other}))),
        ];
        let commits = commits.map(|(service, json)| {
            (
                service,
                Change::Commit(Commit::from_json(json.to_string().as_bytes()).unwrap()),
            )
        });
        let escaped = (
            "profile",
            Change::Put(format!(r#"{{"\u0063ampaign" : "{other}"}}"#).into()),
        );
        for (service, change) in commits.into_iter().chain([escaped]) {
            let answer = cluster.ask_with(Role::Writer, 2, write(service, "eu-1", change.clone()));
            assert_eq!(is_forbidden(Some(&answer)), other == "us-2", "{change:?}: {answer:?}");
        }
    }
}

/// n6 and n7 have no replica of the directory.
#[test]
fn a_removal_reaches_every_node_in_a_second_and_survives_a_restart() {
    let mut cluster = Cluster::settled(7);
    cluster.limit_user(&[]);
    assert!((1..=7).all(|node| !cluster.refuses_user(node)));
    cluster.administer(Order::RemoveUser { name: USER.into() });
    assert!((1..=7).all(|node| cluster.refuses_user(node)));

    cluster.run(40);
    let ((_, mut rows), founders) = (cluster.nodes.remove(&NodeId(7)).unwrap(), founders(7));
    let recovered = Recovered {
        last_seq: LogSeq(1 << 20),
        ..Recovered::default()
    };
    let node = Node::new(
        config(&founders[6], &founders, false),
        recovered,
        cluster.clock(),
        &mut rows,
        &mut Effects::new(),
    );
    cluster.nodes = [(NodeId(7), (node.unwrap(), rows))].into();
    assert!(cluster.refuses_user(7));
}

#[test]
fn a_user_removed_at_level_one_is_refused_after_the_upgrade() {
    let mut cluster = Cluster::at_level(1);
    cluster.run(200);
    cluster.administer(Order::CreateUser {
        name: USER.into(),
        role: Role::Admin,
    });
    cluster.administer(Order::RemoveUser { name: USER.into() });
    (1..=3).for_each(|node| cluster.install(node, isx_protocol::level::NEWEST));
    cluster.run(200);
    assert!((1..=3).all(|node| cluster.refuses_user(node)));
}
