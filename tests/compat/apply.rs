//! `log.gz` has recorded log entries. `applied.txt` has a line for each: hashes of all rows, of the metas and of the outcomes,
//! then the outcomes in short.
use std::process::Command;

use isx_core::effect::Effect;
use isx_core::input::SessionId;
use isx_core::node::{Node, NodeConfig};
use isx_core::replica::{Replica, Waiter, Waiting};
use isx_protocol::codec;
use isx_protocol::id::RequestId;
use isx_protocol::request::Response;
use isx_protocol::shard_map::NodeInfo;
use isx_state::founding::ServiceConfig;
use isx_state::stored::{LogBatch, LogSeq, Recovered, ReplicaMeta, ShardWrite};
use isx_state::time::Time;

use super::log::{self, Engine, Rows, payload, transcript};
use super::release::{Release, output};
use super::replay::{config, settle, start};
use super::{apply_coverage, apply_script};

impl Engine for Node {
    fn found(founders: &[NodeInfo], services: Vec<ServiceConfig>) -> Vec<ReplicaMeta> {
        let config = NodeConfig {
            founders: founders.to_vec(),
            services,
            ..config()
        };
        let node = start(config, Recovered::default(), &mut Rows::default());
        node.replicas().map(Replica::meta).collect()
    }

    fn apply(write: &ShardWrite, metas: &mut Vec<ReplicaMeta>, rows: &mut Rows) -> Vec<Response> {
        let mut recovered = Recovered::default();
        recovered.replicas.append(metas);
        recovered.last_seq = LogSeq(1);
        recovered.log.push((
            LogSeq(1),
            LogBatch {
                shards: vec![write.clone()],
            },
        ));
        let mut node = start(config(), recovered, rows);
        let waiting = |tag| Waiting {
            waiter: Waiter::Client {
                session: SessionId(1),
                tag,
                bytes: 0,
            },
            deadline: Time(u64::MAX),
            id: RequestId(0),
        };
        node.await_next_entry(
            write.shard,
            (0..payload(write).commands.len() as u64).map(waiting).collect(),
        );
        let effects = settle(&mut node, rows);
        let is_hashed = effects.iter().any(|effect| matches!(effect, Effect::HashSlice { .. }));
        assert_eq!(
            is_hashed,
            rows.verified.is_some(),
            "the driver must hash each slice that is kept"
        );
        *metas = node.replicas().map(Replica::meta).collect();
        let outcome = |effect| match effect {
            Effect::Reply { response, .. } => Some(response),
            _ => None,
        };
        effects.into_iter().filter_map(outcome).collect()
    }
}

#[test]
fn released_logs_give_the_same_rows_and_outcomes() {
    for release in Release::all() {
        release.check_by("applied.txt", &transcript::<Node>(&log::steps(&release)), log::hashes);
    }
}

#[test]
#[ignore = "records a new release"]
fn record() {
    let steps = apply_script::steps();
    let (lines, required) = (transcript::<Node>(&steps), apply_coverage::required());
    println!("{}", lines.join("\n"));
    apply_coverage::check(&required, &steps, &lines);
    let log = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&log, codec::encode(&steps)).expect("written");
    let release = Release::to_record();
    release.create("log.gz", &output(Command::new("gzip").arg("-9nc").arg(log.path())));
    release.record("applied.txt", &lines);
}
