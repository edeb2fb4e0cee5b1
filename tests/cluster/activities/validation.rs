//! Nodes reject bad schemas and documents.
use isx::client::ClientError;
use isx::protocol::error::{Code, Proof, WireError};
use isx::protocol::id::RequestId;
use isx::protocol::request::{Request, Response};
use isx::protocol::schema::bundle::NewSchema;

use super::{CAMPAIGN, PROFILE, apply, quiet};
use crate::support::{Cluster, test};

/// Services and what is wanted as their schemas.
type Texts = &'static [(&'static str, &'static str)];

/// Each is a clear error, and changes nothing.
#[test]
#[ignore = "slow"]
fn bad_schemas_and_bad_documents_change_nothing() {
    test(async {
        let cluster = Cluster::start();
        let client = cluster.client().await;
        apply(&client, &[("campaign", CAMPAIGN), ("profile", PROFILE)]).await;
        let first = r#"{"round":1,"profiles":[{"key":"p","round":1}]}"#;
        client.put("campaign", "c", first).await.expect("put");
        quiet(&client, "c", &["p".to_owned()]).await;

        let refused = |what: &str, error: WireError, code: Code, words: &[&str]| {
            assert_eq!(error.code, code, "{what}: {error}");
            let text = error.to_string();
            assert_ne!(error.code.proof(), Proof::None, "{what}: {text}");
            for word in words {
                assert!(text.contains(word), "{what}: no `{word}` in: {text}");
            }
        };
        let documents = [
            ("unknown field", r#"{"round":2,"colour":"red"}"#, "colour"),
            ("wrong type", r#"{"round":"two"}"#, "round"),
            ("missing required", r#"{}"#, "round"),
            (
                "wrong type in a child",
                r#"{"round":2,"profiles":[{"key":"p","round":"x"}]}"#,
                "round",
            ),
            (
                "unknown field in a child",
                r#"{"round":2,"profiles":[{"key":"p","size":1}]}"#,
                "size",
            ),
            (
                "children that are no list",
                r#"{"round":2,"profiles":{"key":"p"}}"#,
                "profiles",
            ),
            (
                "a child twice",
                r#"{"round":2,"profiles":[{"key":"p"},{"key":"p"}]}"#,
                "p",
            ),
        ];
        for (what, document, word) in documents {
            match client.put("campaign", "c", document).await {
                Err(ClientError::Refused(error)) => refused(what, error, Code::AgainstSchema, &[word]),
                other => panic!("{what}: {other:?}"),
            }
        }
        let campaign = client.get("campaign", "c").await.expect("an answer").expect("there");
        let profile = client.get("profile", "p").await.expect("an answer").expect("there");
        assert_eq!((campaign.version, profile.version), (1, 2));

        // What `isxctl` would find is found by the cluster, too, whichever client asks.
        let schemas: [(&str, Texts, &str); 5] = [
            (
                "a newer format",
                &[("campaign", "format = 2\nservice = \"campaign\"\n[fields]\n")],
                "format",
            ),
            (
                "children in an unknown service",
                &[(
                    "campaign",
                    "service = \"campaign\"\n[fields]\n[child_relation.x]\nservice = \"nowhere\"\n",
                )],
                "nowhere",
            ),
            (
                "a circle of relations",
                &[
                    (
                        "campaign",
                        "service = \"campaign\"\n[fields]\n[child_relation.x]\nservice = \"profile\"\n[parent_relation.up]\nservice = \"profile\"\n",
                    ),
                    (
                        "profile",
                        "service = \"profile\"\n[fields]\n[child_relation.y]\nservice = \"campaign\"\n[parent_relation.up]\nservice = \"campaign\"\n",
                    ),
                ],
                "circle",
            ),
            (
                "actions that set off each other",
                &[
                    (
                        "campaign",
                        concat!(
                            "service = \"campaign\"\n[fields]\nn = { type = \"integer\" }\n[child_relation.x]\nservice = \"profile\"\n",
                            "[[action]]\nname = \"a\"\non = [\"patch\"]\nto = \"x\"\nset = { n = 1 }\n[[accept]]\ncall = \"b\"\nfrom = \"profile\"\nset = { n = 1 }\n"
                        ),
                    ),
                    (
                        "profile",
                        concat!(
                            "service = \"profile\"\n[fields]\nn = { type = \"integer\" }\n[parent_relation.up]\nservice = \"campaign\"\n",
                            "[[action]]\nname = \"b\"\non = [\"patch\"]\nto = \"up\"\ncall = \"b\"\n"
                        ),
                    ),
                ],
                "set off",
            ),
            (
                "an unknown type",
                &[(
                    "campaign",
                    "service = \"campaign\"\n[fields]\na = { type = \"text\" }\n",
                )],
                "text",
            ),
        ];
        for (what, texts, word) in schemas {
            let new = |&(service, text): &(&str, &str)| NewSchema {
                service: service.to_owned(),
                text: text.to_owned(),
                expected: 1,
            };
            let request = Request::SetSchemas {
                schemas: texts.iter().map(new).collect(),
                allow_breaking: true,
                because: String::new(),
                dry_run: false,
                id: RequestId::random(),
            };
            match client.request(request).await {
                Err(ClientError::Refused(error)) => refused(what, error, Code::BadSchema, &[word]),
                other => panic!("{what}: {other:?}"),
            }
        }
        let shown = client
            .request(Request::ShowSchemas { service: None })
            .await
            .expect("schemas");
        let Response::Schemas(shown) = shown else {
            panic!("{shown:?}")
        };
        let versions: Vec<_> = shown
            .iter()
            .map(|record| (record.schema.service.as_str(), record.schema.version))
            .collect();
        assert_eq!(versions, [("campaign", 1), ("profile", 1)]);
        let after = client
            .put("campaign", "c", r#"{"round":2,"profiles":[{"key":"p","round":2}]}"#)
            .await;
        assert_eq!(after.expect("put").version, 2);
    });
}
