//! Starts operations through the client library and waits for their results.
use isx::client::{Client, ClientError};
use isx::protocol::id::{NodeId, RequestId, ShardId};
use isx::protocol::op::{Goal, OpState};
use isx::protocol::operator::Question;
use isx::protocol::request::{NodeStatus, ReplicaStatus, Request, Response};
use std::collections::BTreeMap;

use super::Wait;

/// Waits until a node answers and each of its copies has all that its leader had committed when it was asked first: the load goes
/// on, and on a busy machine a follower may always be some entries behind.
pub async fn caught_up(client: &Client, node: NodeId) {
    let wait = Wait::start();
    let mut wanted: BTreeMap<ShardId, u64> = BTreeMap::new();
    loop {
        let (mut statuses, mut silent): (BTreeMap<NodeId, NodeStatus>, Vec<_>) = Default::default();
        for (info, status) in client.statuses().await {
            match status {
                Ok(status) => drop(statuses.insert(info.id, status)),
                Err(error) => silent.push((info.id, error)),
            }
        }
        let leaders = statuses.values().flat_map(|status| &status.replicas);
        for leader in leaders.filter(|copy| copy.state == "leader") {
            wanted.entry(leader.shard.id).or_insert(leader.committed);
        }
        let behind = statuses.get(&node).map(|own| {
            let is_behind =
                |copy: &&ReplicaStatus| wanted.get(&copy.shard.id).is_none_or(|&index| copy.applied < index);
            let behind: Vec<_> = own.replicas.iter().filter(is_behind).cloned().collect();
            (own.replicas.len(), behind)
        });
        if behind
            .as_ref()
            .is_some_and(|(copies, behind)| *copies > 0 && behind.is_empty())
        {
            return;
        }
        wait.pause(format!(
            "{node} did not catch up with {wanted:?}: {behind:?}, as {:?} say; no answer: {silent:?}",
            statuses.keys()
        ))
        .await;
    }
}

/// Waits until an operation's plan has no blocker. After one slow sync on a busy machine, a node may not lead for a while.
async fn unblocked(client: &Client, goal: &Goal) {
    let wait = Wait::start();
    let plan = Request::Question(Question::Plan {
        goal: goal.clone(),
        pace: None,
        at: None,
    });
    while let Err(ClientError::Refused(error)) = client.request(plan.clone()).await
        && !error.blockers.is_empty()
    {
        wait.pause(format!("{goal} is blocked: {:?}", error.blockers)).await;
    }
}

/// Starts an operation once nothing blocks it, and waits until it is done.
pub async fn operate(client: &Client, goal: Goal) {
    unblocked(client, &goal).await;
    let request = Request::StartOp {
        protect_p99_us: None,
        goal: goal.clone(),
        pace: None,
        because: String::new(),
        at: None,
        undoes: None,
        id: RequestId::random(),
        dry_run: false,
    };
    let op = match client.request(request).await {
        Ok(Response::Op(op)) => op,
        other => panic!("{goal} was not started: {other:?}"),
    };
    let wait = Wait::start();
    loop {
        // The directory may be electing a leader: the operation does not mind.
        let last = match client.request(Request::ListOps { all: true }).await {
            Ok(Response::Ops(ops)) => {
                if let Some(shown) = ops.iter().find(|shown| shown.op.id == op.id)
                    && shown.op.state.is_over()
                {
                    assert_eq!(shown.op.state, OpState::Done, "{goal}: {}", shown.op.result);
                    return;
                }
                format!("{ops:?}")
            }
            other => format!("{other:?}"),
        };
        wait.pause(format!("{goal} does not end: {last}")).await;
    }
}
