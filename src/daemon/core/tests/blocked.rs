//! An entry that can't be applied stops one copy of one shard, and an operator gets all copies past it together.
use super::*;
use isx_protocol::operator::{Order, SkippedEntry};

impl Cluster {
    fn panic_at_poison(&mut self, nodes: &[u64]) {
        for (id, (_, rows)) in &mut self.nodes {
            rows.4 = nodes.contains(&id.0);
        }
    }

    /// A write that can't be applied on nodes that panic at it. It gets no answer in time, or none that says what became of it.
    fn poison(&mut self, id: u128) {
        let write = Write {
            service: "campaign".into(),
            key: "p".into(),
            id: RequestId(id),
            condition: Condition::Always,
            change: Change::Put(r#"{"a":"poison"}"#.into()),
        };
        match self.ask(1, Request::write(write, None)) {
            Response::Error(error) => assert_eq!(error.code, Code::OutcomeUnknown, "{error}"),
            Response::Written(_) => {}
            other => panic!("{other:?}"),
        }
    }

    fn blocked(&self) -> Vec<(NodeId, SkippedEntry)> {
        let of = |(node, (core, _)): (&NodeId, &(Node, Rows))| {
            let blocked = core.replicas().find_map(|replica| replica.blocked().cloned())?;
            let (shard, index, term) = (blocked.at.shard, blocked.at.index, blocked.at.term);
            Some((*node, SkippedEntry { shard, index, term }))
        };
        self.nodes.iter().filter_map(of).collect()
    }

    fn skip(&mut self, entry: SkippedEntry, id: u128) -> Result<(), Code> {
        let order = Order::SkipEntry(entry);
        match self.ask(
            1,
            Request::Order {
                order,
                id: RequestId(id),
                dry_run: false,
            },
        ) {
            Response::Asked => Ok(()),
            Response::Error(error) => Err(error.code),
            other => panic!("{other:?}"),
        }
    }

    fn write(&mut self, id: u128, key: &str) -> Result<u64, Code> {
        match self.put(1, id, key) {
            Response::Written(written) => Ok(written.version),
            Response::Error(error) => Err(error.code),
            other => panic!("{other:?}"),
        }
    }

    /// The shard's rows on each node.
    fn rows_are_the_same(&self) -> bool {
        let rows = |rows: &Rows| -> Vec<(Bytes, Bytes)> {
            let of = |(key, _): &(&Bytes, &Bytes)| key.starts_with(b"campaign") || key.starts_with(b"\x02campaign");
            rows.0
                .iter()
                .filter(of)
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect()
        };
        let all: Vec<_> = self.nodes.values().map(|(_, of)| rows(of)).collect();
        all.windows(2).all(|two| two[0] == two[1])
    }
}

#[test]
fn all_copies_get_past_an_entry_that_none_can_apply() {
    let mut cluster = Cluster::with(3, true);
    cluster.run(60);
    assert_eq!(cluster.write(1, "a"), Ok(1));
    cluster.panic_at_poison(&[1, 2, 3]);
    cluster.poison(2);
    cluster.run(60);
    let blocked = cluster.blocked();
    assert_eq!(blocked.len(), 3, "{blocked:?}");
    let entry = blocked[0].1;
    assert!(blocked.iter().all(|(_, other)| *other == entry), "{blocked:?}");
    assert!(
        cluster.rows_are_the_same(),
        "what was done before it failed is taken back"
    );
    // No node has halted (`Cluster` would panic), the directory works, the shard says why it does not.
    assert_eq!(cluster.write(3, "b"), Err(Code::NotServing));
    let Response::Status(status) = cluster.ask(2, Request::Status) else {
        panic!("no status")
    };
    let finding = status
        .findings
        .iter()
        .find(|finding| finding.starts_with("ENTRY_BLOCKED"));
    let finding = finding.expect("told");
    let command = format!(
        "isxctl shard skip-entry {} --index {} --term {}",
        entry.shard, entry.index, entry.term
    );
    assert!(finding.contains(&command), "{finding}");

    let other = SkippedEntry {
        index: entry.index + 1,
        ..entry
    };
    assert_eq!(cluster.skip(other, 10), Err(Code::UnsafeOp), "nobody stands there");
    assert_eq!(cluster.skip(entry, 11), Ok(()));
    cluster.run(80);
    assert_eq!(cluster.blocked(), []);
    assert_eq!(cluster.write(4, "c"), Ok(1));
    cluster.run(20);
    assert_eq!(cluster.list(3), ["a", "c"], "the write of that entry never happened");
    assert!(cluster.rows_are_the_same());
    assert_eq!(cluster.skip(entry, 12), Ok(()), "a repeat is harmless");
}

#[test]
fn an_entry_that_some_copy_has_applied_is_not_skipped() {
    let mut cluster = Cluster::with(3, true);
    cluster.run(60);
    assert_eq!(cluster.write(1, "a"), Ok(1));
    cluster.panic_at_poison(&[2]);
    cluster.poison(2);
    // After a while, the leader is a replica that can apply it.
    cluster.run(300);
    let blocked = cluster.blocked();
    assert_eq!(blocked.iter().map(|(node, _)| node.0).collect::<Vec<_>>(), [2]);
    assert_eq!(cluster.skip(blocked[0].1, 10), Err(Code::UnsafeOp));
    assert!(cluster.write(3, "b").is_ok(), "the others serve");
    assert_eq!(cluster.list(1), ["a", "b", "p"]);
}

/// A copy that was skipped past while another, against all checks, had applied the entry: it is found out, and written off.
#[test]
fn a_copy_that_has_applied_a_skipped_entry_is_written_off() {
    let mut cluster = Cluster::with(3, true);
    cluster.run(60);
    assert_eq!(cluster.write(1, "a"), Ok(1));
    cluster.panic_at_poison(&[2]);
    cluster.poison(2);
    cluster.run(300);
    let entry = cluster.blocked()[0].1;
    for (id, (node, _)) in &mut cluster.nodes {
        if id.0 != 1 {
            node.group.config.skips.insert(entry);
        }
    }
    cluster.run(40);
    let written_off: Vec<u64> = cluster
        .nodes
        .iter()
        .filter(|(_, (node, _))| {
            node.replicas()
                .any(|replica| replica.shard.id == entry.shard && replica.is_written_off())
        })
        .map(|(id, _)| id.0)
        .collect();
    assert_eq!(written_off, [3]);
}
