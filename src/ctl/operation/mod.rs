//! Long operations, which many commands start: a command stays and watches the one that it has started; Ctrl-C detaches, and the same
//! command again attaches.
pub(crate) mod begin;
pub(crate) mod losses;
pub(crate) mod plan;
mod spread;
pub(crate) mod start;
pub(crate) mod view;
pub(crate) mod watch;

use crate::environment::{Ended, Environment};
use begin::{Begun, begin};
use isx_client::Client;
use isx_protocol::op::Goal;
use start::{Begin, OpStart, Protect};
use view::show;
use watch::{find_op, watch};

pub(crate) async fn run_op(
    env: &Environment,
    client: &Client,
    goal: Goal,
    start: &OpStart,
    undo: Option<String>,
) -> Ended {
    let how = Begin {
        protect_p99_us: start.protect.map(|Protect(us)| us),
        ..Begin::default()
    };
    run_begun(env, client, begin(env, client, goal, start, how).await?, start, undo).await
}

/// Shows a plan, or watches what has begun.
pub(crate) async fn run_begun(
    env: &Environment,
    client: &Client,
    begun: Begun,
    start: &OpStart,
    undo: Option<String>,
) -> Ended {
    match begun {
        Begun::Planned(plan) => plan::instead(env, client, &plan, start),
        Begun::Nothing(why) => env.print(&format!("nothing to change: {why}\n")),
        Begun::Spread(plan) => spread::show_unchanged(env, &plan).await,
        Begun::Op(op) if start.no_wait => show(env, &find_op(client, op).await?),
        Begun::Op(op) => watch(env, client, op, start.wait_for, true, undo).await,
    }
}
