//! The audit trail: what is done and refused on any node is on every replica of the directory a moment later.
use std::ops::ControlFlow;

use super::*;
use isx_protocol::audit::{AUDIT_KEPT, AUDIT_REFUSED_KEPT, AuditEntry, CallerAddress};
use isx_protocol::error::Code;
use isx_protocol::op::Settings;
use isx_protocol::operator::{Question, Told};
use isx_protocol::sample::Sampler;
use isx_state::rows::State;

impl Cluster {
    fn audit(&mut self) -> Vec<AuditEntry> {
        // A report leaves each second.
        self.run(100);
        match self.ask(
            1,
            Request::Question(Question::Audit {
                limit: AUDIT_KEPT as u32,
            }),
        ) {
            Response::Told(told) => match *told {
                Told::Audit(entries) => entries,
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }

    fn ask_by(&mut self, node: u64, role: Role, request: Request) -> Response {
        let eve = Principal {
            from: Some(CallerAddress::new(
                [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 127, 0, 0, 1],
                9,
            )),
            name: "eve".into(),
            role,
        };
        self.ask_of(eve, node, request)
    }
}

#[test]
fn what_is_done_and_what_is_refused_is_known_to_every_replica() {
    let mut cluster = Cluster::with(3, true);
    cluster.run(200);
    let settings = Settings {
        auto_split: false,
        ..Settings::default()
    };
    let id = RequestId(900);
    let done = cluster.ask(
        2,
        Request::SetSettings {
            settings,
            id,
            dry_run: false,
        },
    );
    assert!(!matches!(done, Response::Error(_)), "{done:?}");
    let entries = cluster.audit();
    let set = entries
        .iter()
        .find(|entry| entry.call == "SetSettings")
        .expect("it is told");
    assert_eq!(
        (set.who.as_str(), set.role, set.error, set.node),
        ("test", Role::Admin, None, NodeId(2))
    );
    // One entry, however often the report was made.
    cluster.run(300);
    assert_eq!(
        cluster
            .audit()
            .iter()
            .filter(|entry| entry.call == "SetSettings")
            .count(),
        1
    );
}

#[test]
fn every_request_that_a_viewer_may_not_ask_is_told_with_its_caller() {
    let mut cluster = Cluster::with(3, true);
    cluster.run(200);
    let mut refused = Vec::new();
    // Generated: a new request that takes more than a viewer is in it.
    for sample in Sampler::new(3).variants::<Request>() {
        if sample.value.role() <= Role::Viewer {
            continue;
        }
        match cluster.ask_by(3, Role::Viewer, sample.value) {
            Response::Error(error) => assert_eq!(error.code, Code::Forbidden, "{}", sample.variant),
            other => panic!("{}: {other:?}", sample.variant),
        }
        refused.push(sample.variant);
    }
    let entries = cluster.audit();
    for call in refused {
        let told = entries
            .iter()
            .find(|entry| entry.call == call && entry.error == Some(Code::Forbidden));
        let told = told.unwrap_or_else(|| panic!("{call} is not told"));
        assert_eq!((told.who.as_str(), told.role), ("eve", Role::Viewer));
        assert_eq!(told.from.map(|from| from.to_string()).as_deref(), Some("127.0.0.1:9"));
    }
    // The same once more is counted, not listed again.
    let read = || Request::BumpEpoch {
        shard: ShardId(1),
        epoch: isx_protocol::id::Epoch(1),
        id: RequestId(1),
    };
    for _ in 0..50 {
        cluster.ask_by(3, Role::Viewer, read());
    }
    // Told once at once, and the others with their count when the minute is over.
    cluster.run(6_500);
    let entries = cluster.audit();
    let bumps: Vec<u64> = entries
        .iter()
        .filter(|entry| entry.call == "BumpEpoch")
        .map(|e| e.times)
        .collect();
    assert_eq!(bumps, [1, 50]);
}

#[test]
fn the_trail_is_bounded() {
    let mut audit = isx_state::directory::audit::Audit::default();
    let mut rows = isx_state::testing::Rows::default();
    for number in 0..(AUDIT_KEPT as u64 + 500) {
        let entry = AuditEntry {
            wall_ms: number,
            node: NodeId(1),
            number,
            who: "x".repeat(9_999),
            role: Role::Admin,
            from: None,
            call: "Get".into(),
            about: String::new(),
            error: None,
            times: 1,
        };
        audit.add(&[entry.clone(), entry], &mut rows);
    }
    assert_eq!(audit.latest(usize::MAX).len(), AUDIT_KEPT);
    let whole = isx_protocol::codec::encode(&audit.latest(usize::MAX));
    assert!(
        whole.len() < isx_protocol::codec::FRAME_BYTES_MAX / 8,
        "{} bytes",
        whole.len()
    );
}

#[test]
fn what_one_caller_is_refused_pushes_out_nothing_that_was_done() {
    let mut audit = isx_state::directory::audit::Audit::default();
    let mut rows = isx_state::testing::Rows::default();
    let entry = |number: u64, error| AuditEntry {
        wall_ms: number,
        node: NodeId(1),
        number,
        who: "eve".into(),
        role: Role::Viewer,
        from: None,
        call: "SetSettings".into(),
        about: String::new(),
        error,
        times: 1,
    };
    audit.add(&[entry(0, None)], &mut rows);
    for number in 1..3_000 {
        audit.add(&[entry(number, Some(Code::Forbidden))], &mut rows);
    }
    let kept = audit.latest(usize::MAX);
    assert_eq!(kept.len(), 1 + AUDIT_REFUSED_KEPT);
    assert_eq!((kept[0].number, kept[1].number), (0, 2_500));
    // The rows say the same after a restart.
    let mut loaded = isx_state::directory::audit::Audit::default();
    rows.scan(&[], &[0xff; 9], &mut |_, value| {
        loaded.load(value).expect("it reads");
        ControlFlow::Continue(())
    })
    .expect("it scans");
    assert_eq!(loaded, audit);
}

#[test]
fn outcomes_that_are_not_known_are_told_as_such_and_none_is_left_out() {
    let mut cluster = Cluster::with(3, true);
    cluster.run(200);
    // Two requests under one tag, and both have a line, although one can't be told from the other.
    let input = |number| Input::Asked {
        session: SessionId(2),
        tag: 8,
        timeout_ms: 5_000,
        principal: Principal {
            name: "ann".into(),
            role: Role::Admin,
            from: None,
        },
        request: Request::SetSettings {
            settings: Settings::default(),
            id: RequestId(number),
            dry_run: false,
        },
        bytes: 0,
    };
    for number in [1, 2] {
        cluster.inbox.push_back((NodeId(1), input(number)));
    }
    cluster.run(200);
    let entries = cluster.audit();
    let mut told: Vec<String> = entries
        .iter()
        .filter(|entry| entry.who == "ann")
        .map(|entry| format!("{} {entry}", entry.call))
        .collect();
    told.sort();
    assert_eq!(told, ["SetSettings done", "SetSettings unknown ISX-1101"]);
}

#[test]
fn what_is_missing_in_the_trail_is_told_in_it() {
    let mut cluster = Cluster::with(3, true);
    cluster.run(200);
    // More than wait for a report, in one moment.
    for number in 0..600 {
        let noted = Input::Noted {
            principal: Principal {
                name: format!("u{number}"),
                role: Role::Admin,
                from: None,
            },
            call: "SignCertificate",
            about: "for somebody".into(),
            error: None,
        };
        cluster.inbox.push_back((NodeId(2), noted));
    }
    cluster.run(2_000);
    let entries = cluster.audit();
    let signed = entries.iter().filter(|entry| entry.call == "SignCertificate").count() as u64;
    let missing: u64 = entries
        .iter()
        .filter(|entry| entry.call == "NoteAudit")
        .map(|entry| entry.times)
        .sum();
    assert!(missing > 0, "nothing is missing");
    assert_eq!(signed + missing, 600);
}

/// A caller that can be refused under many names, or from many addresses, does not write the directory's log full.
#[test]
fn refusals_of_a_crowd_are_counted() {
    let mut cluster = Cluster::with(3, true);
    cluster.run(200);
    for number in 0..600 {
        let noted = Input::Noted {
            principal: Principal {
                name: format!("u{number}"),
                role: Role::Viewer,
                from: None,
            },
            call: "Connect",
            about: String::new(),
            error: Some(Code::Removed),
        };
        cluster.inbox.push_back((NodeId(2), noted));
    }
    cluster.run(2_000);
    let entries = cluster.audit();
    let told = entries.iter().filter(|entry| entry.call == "Connect").count();
    let counted: u64 = entries
        .iter()
        .filter(|entry| entry.call == "NoteAudit")
        .map(|entry| entry.times)
        .sum();
    assert!((1..=256).contains(&told), "{told}");
    assert_eq!(told as u64 + counted, 600);
}
