//! Whatever happens to an entity with a schema: its document changes only where it was told to, to the byte.
use isx_protocol::activity::{ActivityAction, Body};
use isx_protocol::key::Position;
use isx_protocol::request::Change;
use isx_protocol::sample::names_of;
use isx_protocol::schema::rebuild::Renewal;
use isx_protocol::tentative::Tentative;

use super::schema_tests::World;

const CAMPAIGN: &str = r#"{ "name" : "a\u0062" ,"budget": 100,
  "targets":{"x" : 19.90,"y":1E2, "z":123456789012345678901, "tiny":1e-400},
  "n\u006fte": {"$serde_json::private::RawValue":"1", "d":[ 0.10000000000000000001 ]} ,
  "advertiser":"a-1" ,"status":"active" }"#;
const PROFILE: &str =
    r#"{ "reach" : 5,"interests":[ "\u0061" ] , "campaign":"c-1", "locked":false ,"status":"active"}"#;

fn world() -> World {
    let mut world = World::new(1);
    world.put("advertiser", "a-1", r#"{"name":"a"}"#);
    world.put("campaign", "c-1", CAMPAIGN);
    world.put("profile", "p-1", PROFILE);
    world.settle();
    world
}

/// What is written, to which entity, and what it makes of the two documents: a text and what takes its place.
struct Told {
    of: (&'static str, &'static str),
    change: Change,
    campaign: &'static [(&'static str, &'static str)],
    profile: &'static [(&'static str, &'static str)],
}

fn told() -> Vec<Told> {
    let of = |of, change| Told {
        of,
        change,
        campaign: &[],
        profile: &[],
    };
    let campaign = ("campaign", "c-1");
    let patch = |text: &'static str| Change::Patch(text.into());
    let send = |service, key, body| Change::Send {
        to: vec![Position::new(service, key)],
        body: Box::new(body),
    };
    vec![
        of(campaign, patch("{}")),
        of(
            campaign,
            isx_protocol::inbox::InboxWrite::Retry(Default::default()).into(),
        ),
        Told {
            campaign: &[("\"budget\": 100", "\"budget\": 107")],
            ..of(
                campaign,
                Change::Commit(isx_protocol::commit::Commit::new().inc("budget", 7)),
            )
        },
        Told {
            campaign: &[("\"budget\": 100", "\"budget\": 7"), ("\"y\":1E2", "\"y\":2.50")],
            ..of(campaign, patch(r#"{"targets":{"y":2.50},"budget":7}"#))
        },
        Told {
            campaign: &[(
                r#" {"$serde_json::private::RawValue":"1", "d":[ 0.10000000000000000001 ]}"#,
                r#" {"$serde_json::private::RawValue":"1", "d":[ 0.10000000000000000001 ],"$serde_json::private::Number":"2"}"#,
            )],
            ..of(campaign, patch(r#"{"note":{"$serde_json::private::Number":"2"}}"#))
        },
        // An action calls the child.
        Told {
            campaign: &[(
                "\"status\":\"active\"",
                "\"status\":\"paused\",\"paused_because\":\"\\u0072ain\"",
            )],
            profile: &[(
                "\"status\":\"active\"",
                "\"status\":\"paused\",\"paused_because\":\"\\u0072ain\"",
            )],
            ..of(campaign, patch(r#"{"status":"paused","paused_because":"\u0072ain"}"#))
        },
        // The parent's action calls the campaign, whose own calls the profile.
        Told {
            campaign: &[(
                "\"status\":\"active\"",
                "\"status\":\"paused\",\"paused_because\":\"the advertiser is suspended\"",
            )],
            profile: &[(
                "\"status\":\"active\"",
                "\"status\":\"paused\",\"paused_because\":\"the advertiser is suspended\"",
            )],
            ..of(("advertiser", "a-1"), patch(r#"{"status":"suspended"}"#))
        },
        // A message that is sent by hand sets fields.
        Told {
            profile: &[("\"reach\" : 5", "\"reach\" : 6")],
            ..of(
                campaign,
                send(
                    "profile",
                    "p-1",
                    Body::Merge {
                        patch: r#"{"reach":6}"#.into(),
                    },
                ),
            )
        },
        Told {
            profile: &[(" , \"campaign\":\"c-1\"", "")],
            ..of(
                campaign,
                send(
                    "profile",
                    "p-1",
                    Body::Detach {
                        field: "campaign".to_owned(),
                    },
                ),
            )
        },
        // The campaign hears of a child that feeds it something else.
        Told {
            profile: &[("\"reach\" : 5", "\"reach\" : 50")],
            ..of(("profile", "p-1"), patch(r#"{"reach":50}"#))
        },
        of(
            ("profile", "p-1"),
            Change::Tentative(Tentative::Reserve {
                holder: Position::new("campaign", "c-1"),
                resource: "budget".to_owned(),
                amount: 10,
                ttl_ms: 1_000,
            }),
        ),
        of(
            campaign,
            Change::Reindex {
                field: Renewal::Entries("channel".to_owned()),
                indexed: true,
                stale: Vec::new(),
            },
        ),
        of(
            campaign,
            Change::Activity {
                with: Position::new("profile", "p-1"),
                action: ActivityAction::Retry,
                by: "ana".to_owned(),
                because: "test".to_owned(),
            },
        ),
    ]
}

fn edited(document: &str, edits: &[(&str, &str)]) -> String {
    edits.iter().fold(document.to_owned(), |text, (from, to)| {
        assert_eq!(text.matches(from).count(), 1, "{from}");
        text.replace(from, to)
    })
}

#[test]
fn a_document_changes_only_where_it_was_told_to() {
    for told in told() {
        let mut world = world();
        assert_eq!(world.document("campaign", "c-1").as_deref(), Some(CAMPAIGN));
        assert_eq!(world.document("profile", "p-1").as_deref(), Some(PROFILE));
        let what = format!("{:?}", told.change);
        // What there is nothing to do for is refused, and changes nothing either.
        let _ = world.write(told.of.0, told.of.1, told.change);
        world.settle();
        let campaign = edited(CAMPAIGN, told.campaign);
        assert_eq!(world.document("campaign", "c-1"), Some(campaign), "{what}");
        let profile = edited(PROFILE, told.profile);
        assert_eq!(world.document("profile", "p-1"), Some(profile), "{what}");
    }
}

/// A new kind of change needs a line in `told`, or here where it brings or takes a whole document.
#[test]
fn every_kind_of_change_is_told_of() {
    let mut missing: Vec<&str> = names_of::<Change>().to_vec();
    let told: Vec<String> = told().iter().map(|told| format!("{:?}", told.change)).collect();
    missing.retain(|name| !told.iter().any(|told| told.starts_with(name)));
    assert_eq!(missing, ["Put", "Post", "Delete", "PutFor", "PutUntil", "Reinstate"]);
}
