//! Callers that offer only protocol 1. Requests are tuples, which have the bytes of that protocol's variants.
use isx_protocol::id::ShardId;
use isx_protocol::key::Position;
use isx_protocol::v1;
use serde::Serialize;
use serde_json::{Value, json};

use super::*;

fn old_hello(cluster: &Cluster) -> Hello {
    Hello {
        protocol: (1, 1),
        feature_level: 1,
        ..cluster.hello()
    }
}

async fn old_client(cluster: &Cluster, role: Role) -> Caller {
    let dialled = Caller::dial(cluster.address(1), cluster.client(role), &old_hello(cluster)).await;
    dialled.expect("a welcome")
}

/// Waits for a definite answer, as those clients do.
async fn ask(caller: &mut Caller, request: impl Serialize) -> Value {
    use isx_protocol::error::Class;
    loop {
        caller.wire.send(&(1u64, 2_000u32, &request)).await.expect("sent");
        let frame: v1::ResponseFrame = caller.wire.receive().await.expect("an answer");
        let response = json!(frame)["response"].take();
        let code = serde_json::from_value(response["Error"]["code"].clone());
        if !matches!(code.map(Code::class), Ok(Class::Retry | Class::Unknown)) {
            return response;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[test]
fn only_clients_with_a_certificate_may_speak_it() {
    use crate::shell::net::admission::negotiate;
    let cluster = Cluster::of(1);
    for role in Role::ALL {
        let principal = isx_protocol::message::Principal {
            name: "ada".to_owned(),
            role,
            from: None,
        };
        let who = isx_security::tls::PeerIdentity {
            principal,
            node: None,
            key: None,
        };
        let old = matches!(role, Role::Viewer | Role::Writer | Role::Admin).then_some(1);
        for (protocol, expected) in [
            ((1, 1), old),
            ((1, 2), old),
            ((2, 2), None),
            ((0, 0), None),
            ((1, 3), Some(3)),
        ] {
            let hello = Hello {
                protocol,
                ..cluster.hello()
            };
            assert_eq!(negotiate(&hello, &who).ok(), expected, "{role:?} {protocol:?}");
        }
    }
}

#[test]
fn tokens_and_splits_need_an_admin() {
    test(async {
        let cluster = Cluster::of(1);
        let _node = cluster.start(1);
        let mut admin = old_client(&cluster, Role::Admin).await;
        let create_token = (34u32, u64::MAX, false);
        let token = ask(&mut admin, create_token).await;
        assert!(
            token["Token"]["token"]
                .as_str()
                .and_then(isx_security::token::token_hash)
                .is_some(),
            "{token}"
        );

        let allocate = Request::AllocateIds {
            count: 1,
            id: RequestId(1),
        };
        let epoch = isx_protocol::id::Epoch(1);
        let split = |service, key, id| Request::SplitShard {
            shard: ShardId(1),
            epoch,
            at: Position::new(service, key),
            child: ShardId(0),
            id: RequestId(id),
        };
        let mut writer = old_client(&cluster, Role::Writer).await;
        let step = Request::BumpEpoch {
            shard: ShardId(1),
            epoch,
            id: RequestId(9),
        };
        for refused in [
            ask(&mut writer, create_token).await,
            ask(&mut writer, &allocate).await,
            ask(&mut writer, split("campaign", "m", 1)).await,
            ask(&mut admin, step).await,
        ] {
            assert_eq!(refused["Error"]["code"], "Forbidden");
        }

        assert!(ask(&mut admin, allocate).await["Ids"].is_object());
        assert_eq!(
            ask(&mut admin, split("profile", "m", 1)).await["Error"]["code"],
            "BadSplit"
        );
        let halves = ask(&mut admin, split("campaign", "m", 1)).await;
        assert_eq!(
            halves["Split"]["right"]["range"]["start"],
            json!(Position::new("campaign", "m")),
            "{halves}"
        );
        assert_eq!(ask(&mut admin, split("campaign", "m", 1)).await, halves);
        assert_eq!(
            ask(&mut admin, split("campaign", "d", 2)).await["Error"]["code"],
            "StaleEpoch"
        );
    });
}
