//! Operations that are under way: found, steered, and watched until they are over.
use std::time::{Duration, Instant};

use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::NODE_LIMIT;
use crate::operation::spread;
use crate::operation::view::{pace_of, since, view_json};
use crate::render::shell::command;
use crate::render::table::Format;
use crate::render::text::span;
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::id::OpId;
use isx_protocol::op::{Goal, OpAction, OpState, OpView};

pub(crate) async fn ops(client: &Client, all: bool) -> Result<Vec<OpView>, CtlError> {
    Ok(client.request(ask::ops(all)).await?)
}

/// Operations that are not over; `None` where the directory does not say so at once.
pub(crate) async fn under_way(env: &Environment) -> Option<Vec<OpView>> {
    let began = Instant::now();
    let client = env.connect().await.ok()?;
    // What a connection took says how far away the nodes are.
    let limit = NODE_LIMIT.max(began.elapsed() * 4).min(env.global.timeout);
    let asked = tokio::time::timeout(limit, ops(&client, false)).await;
    client.close().await;
    asked.ok()?.ok()
}

pub(crate) async fn find_op(client: &Client, op: OpId) -> Result<OpView, CtlError> {
    let found = ops(client, true).await?.into_iter().find(|shown| shown.op.id == op);
    found.ok_or_else(|| CtlError::new(exit::NOT_FOUND, format!("there is no {op}")).next("isxctl op list --all"))
}

pub(crate) async fn control(env: &Environment, client: &Client, op: OpId, action: OpAction) -> Ended {
    match client.request(ask::control_op(op, action)).await? {
        op if op.state == OpState::Cancelled => {
            let shown = settled(client, op.id, env.global.timeout).await?;
            let op = &shown.op;
            env.print_either(
                &view_json(&shown),
                &format!(
                    "{}  {}  {}  pace {}\n{}\n",
                    op.id, op.goal, op.state, op.pace, op.result
                ),
            )
        }
        op if env.wants_document() => env.print_json(&view_json(&find_op(client, op.id).await?)),
        op => env.print(&format!("{}  {}  {}  pace {}\n", op.id, op.goal, op.state, op.pace)),
    }
}

/// A cancelled operation, once its last steps on single shards have ended or the time is up. Only then is its effect known.
async fn settled(client: &Client, op: OpId, limit: Duration) -> Result<OpView, CtlError> {
    let deadline = Instant::now() + limit;
    loop {
        let shown = find_op(client, op).await?;
        if shown.steps.is_empty() || shown.op.goal.shards().is_empty() || Instant::now() >= deadline {
            return Ok(shown);
        }
        tokio::time::sleep(LOOK_EVERY / 4).await;
    }
}

/// Watches an operation until it is over, the time is up, or Ctrl-C.
pub(crate) async fn watch(
    env: &Environment,
    client: &Client,
    op: OpId,
    limit: Option<Duration>,
    aloud: bool,
    undo: Option<String>,
) -> Ended {
    let began = Instant::now();
    let bar = env.progress(Some(1), "{msg}\n[{bar:32}] {pos}/{len}  {prefix}");
    let bar = if aloud { bar } else { crate::screen::Progress::hidden() };
    let (mut told, mut reported) = (String::new(), Instant::now());
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
    let mut silent_since: Option<Instant> = None;
    loop {
        let shown = tokio::select! {
            shown = find_op(client, op) => shown,
            _ = &mut interrupted => return Ok(detach(env, &bar, op, undo.as_deref())),
        };
        let shown = match shown {
            Ok(shown) => {
                silent_since = None;
                shown
            }
            // The directory may be electing a leader: the operation does not mind.
            Err(error) if error.exit == exit::UNREACHABLE => {
                let since = *silent_since.get_or_insert_with(Instant::now);
                if since.elapsed() > PATIENCE {
                    return Err(error);
                }
                tokio::time::sleep(LOOK_EVERY).await;
                continue;
            }
            Err(error) => return Err(error),
        };
        bar.set_length(shown.total.max(1));
        bar.set_position(if shown.op.state.is_over() {
            shown.total.max(1)
        } else {
            shown.done
        });
        bar.set_prefix(pace_of(&shown));
        let mut message = format!("{}  {}  {}", shown.op.id, shown.op.goal, shown.op.state);
        let mut news = message.clone();
        for blocker in shown.blocked.iter().take(3) {
            let line = format!("\n  blocked  {}  {}", blocker.object, blocker.text);
            message += &line;
            message += &since(blocker);
            // That the same thing still stands in the way is no news.
            news += &line;
        }
        if bar.is_hidden() && aloud && news != told {
            env.say(&message);
        }
        if bar.is_hidden() && aloud && reported.elapsed() >= REPORT_EVERY {
            reported = Instant::now();
            env.say(&format!(
                "{}  {}/{}  {}",
                shown.op.id,
                shown.done,
                shown.total,
                pace_of(&shown)
            ));
        }
        told = news;
        bar.set_message(message);
        if shown.op.state.is_over() {
            let shown = match shown.op.state {
                OpState::Cancelled => settled(client, op, env.global.timeout).await?,
                _ => shown,
            };
            bar.finish_and_clear();
            if env.wants_document() {
                // A command that does more after the operation prints its own document.
                if aloud || shown.op.state != OpState::Done {
                    env.print_json(&spread::add_to(env, &shown.op.goal, view_json(&shown)).await)?;
                }
            } else if aloud && env.format() == Format::Name {
                env.print_name(&shown.op.id.to_string())?;
            } else if aloud {
                let took = shown.op.ended_ms.saturating_sub(shown.op.created_ms);
                let text = format!(
                    "{}  {}  {} after {}: {}\n",
                    shown.op.id,
                    shown.op.goal,
                    shown.op.state,
                    span(took),
                    spread::lines(&shown.op.goal, &shown.op.result)
                );
                env.print(&text)?;
                if shown.op.state == OpState::Done
                    && let Some(undo) = &undo
                    && !matches!(shown.op.goal, Goal::Leave { .. } | Goal::Replace { .. })
                {
                    // A plan says it in words where the operation had no name yet.
                    let by_id = command!("isxctl op undo {}", op);
                    let undo = if undo.starts_with("isxctl ") { undo } else { &by_id };
                    env.say(&format!("undo  {undo}"));
                }
            } else if shown.op.state != OpState::Done {
                env.say(&format!(
                    "{op}  {}  {}: {}",
                    shown.op.goal, shown.op.state, shown.op.result
                ));
            }
            return Ok(match shown.op.state {
                OpState::Done => exit::OK,
                OpState::Cancelled => exit::CONFLICT,
                _ => exit::REFUSED,
            });
        }
        if limit.is_some_and(|limit| began.elapsed() >= limit) {
            bar.finish_and_clear();
            if env.wants_document() {
                env.print_json(&view_json(&shown))?;
            }
            env.say(&command!("{} goes on.   isxctl op watch {}", op, op));
            return Ok(exit::TIME_LIMIT);
        }
        tokio::select! {
            () = tokio::time::sleep(LOOK_EVERY) => {}
            _ = &mut interrupted => return Ok(detach(env, &bar, op, undo.as_deref())),
        }
    }
}

fn detach(env: &Environment, bar: &crate::screen::Progress, op: OpId, undo: Option<&str>) -> u8 {
    bar.finish_and_clear();
    let undo = undo.map(|undo| format!("    undo: {undo}")).unwrap_or_default();
    let watch = command!("isxctl op watch {}", op);
    env.say(&format!("detached; the operation goes on.   {watch}{undo}"));
    exit::INTERRUPTED
}

/// Where no bar is drawn, as in a log, progress is a line this often.
const REPORT_EVERY: Duration = Duration::from_secs(30);

const LOOK_EVERY: Duration = Duration::from_millis(400);

/// How long the directory may be without a leader before a watcher gives up.
const PATIENCE: Duration = Duration::from_secs(30);
