//! What an operator can do about a stalled message.
use serde_json::json;

use crate::command::activity::list::{extend, sends_json};
use crate::command::activity::names::{Act, MessageName};
use crate::command::activity::pairs;
use crate::command::activity::pairs::outstanding;
use crate::command::activity::show::brings;
use crate::command::activity::standing::state;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::render::shell::command;
use crate::render::text::{named, timestamp};
use crate::{exit, journal};
use isx_client::Client;
use isx_protocol::activity::{ActivityAction, ActivityView, Body, ParkedView, SendView};
use isx_protocol::id::RequestId;
use isx_protocol::request::{Change, Condition, LIST_ITEMS_MAX, Write, Written};

/// The pair as its sender has it, or that there is none.
pub(crate) async fn pair_of(client: &Client, act: &Act) -> Result<(SendView, ActivityView), CtlError> {
    let (from, to) = (act.entity.position(), act.partner.position());
    let view = pairs::view(client, &from, Some(&to), None, LIST_ITEMS_MAX).await?;
    let sends = view.pairs.first().and_then(|pair| pair.sends.clone());
    let none = || {
        let text = format!("{} has no session open with {}", named(&from), named(&to));
        CtlError::new(exit::NOT_FOUND, text).next(command!("isxctl activity show {}", named(&from)))
    };
    Ok((sends.ok_or_else(none)?, view))
}

/// What an earlier attempt under the id that the command names has done. This is asked before anything else: what that attempt was about
/// may be gone since, and another message may stand in its place.
async fn earlier(env: &Environment, client: &Client, act: &Act) -> Result<Option<Written>, CtlError> {
    match act.request_id {
        Some(id) if !act.dry_run => env.recall(client, (&act.entity.service, &act.entity.key), id).await,
        _ => Ok(None),
    }
}

async fn print_earlier(env: &Environment, client: &Client, act: &Act, verb: &str, written: &Written) -> Ended {
    client.close().await;
    let (from, to) = (named(&act.entity.position()), named(&act.partner.position()));
    let id = act.request_id.map(|id| id.to_string()).unwrap_or_default();
    if env.wants_document() {
        return env.print_json(&json!({
            "schema": "isx.activity.change/1", "verb": verb, "entity": from, "partner": to, "dryRun": false,
            "because": act.because, "requestId": id, "repeated": true, "committed": timestamp(written.updated_ms),
        }));
    }
    let at = timestamp(written.updated_ms);
    env.print(&format!(
        "{from} -> {to}   done at {at} by an earlier arrival of this request   request {id}\n"
    ))
}

pub(crate) async fn change(env: &Environment, act: &Act, verb: &'static str, action: ActivityAction) -> Ended {
    let client = env.connect().await?;
    if let Some(written) = earlier(env, &client, act).await? {
        return print_earlier(env, &client, act, verb, &written).await;
    }
    let done = async {
        let (sends, _) = pair_of(&client, act).await?;
        let id = write(env, &client, act, action).await?;
        if act.dry_run {
            return Ok((sends, None));
        }
        // A session that ended in the meantime is none.
        let after = pair_of(&client, act).await.map_or(sends, |(sends, _)| sends);
        Ok::<_, CtlError>((after, Some(id)))
    };
    let done = done.await;
    client.close().await;
    let (sends, id) = done?;
    print_change(env, act, verb, None, &sends, id)
}

/// Tries again at once; one message that was refused, or all of them, are sent once more.
pub(crate) async fn retry(env: &Environment, act: &Act, message: Option<MessageName>) -> Ended {
    let Some(name) = message else {
        return change(env, act, "retry", ActivityAction::Retry).await;
    };
    let client = env.connect().await?;
    if let Some(written) = earlier(env, &client, act).await? {
        return print_earlier(env, &client, act, "retry", &written).await;
    }
    let done = async {
        let (sends, view) = pair_of(&client, act).await?;
        let (number, session) = (name.number, name.session.unwrap_or(sends.session));
        let known = |parked: &&ParkedView| (parked.session, parked.number) == (session, number);
        let Some(parked) = view.parked.iter().find(known) else {
            let (from, to) = (act.entity.position(), act.partner.position());
            let (one, other) = (named(&from), named(&to));
            let text = format!("{one} has no message {session}.{number} that {other} refused and that is parked");
            let see = command!("isxctl activity show {} {}", named(&from), named(&to));
            return Err(CtlError::new(exit::NOT_FOUND, text).next(see));
        };
        let taken = Taken::of_parked(parked, ("sent again", "would be sent again"));
        let id = write(env, &client, act, ActivityAction::SendAgain { session, number }).await?;
        Ok((sends, taken, (!act.dry_run).then_some(id)))
    };
    let done: Result<_, CtlError> = done.await;
    client.close().await;
    let (sends, taken, id) = done?;
    print_change(env, act, "retry", Some(taken), &sends, id)
}

pub(crate) async fn cancel(env: &Environment, act: &Act, name: MessageName) -> Ended {
    take_back(env, act, Some(name), false).await
}

/// One message that something is done about.
pub(crate) struct Taken {
    session: u64,
    number: u64,
    body: Option<Body>,
    /// What is done with it, and what would be.
    words: (&'static str, &'static str),
}

impl Taken {
    fn of_parked(parked: &ParkedView, words: (&'static str, &'static str)) -> Self {
        Self {
            session: parked.session,
            number: parked.number,
            body: Some(parked.body.clone()),
            words,
        }
    }
}

/// Takes a message back, or gives one up that was refused: the one of this name, or the first.
pub(crate) async fn take_back(env: &Environment, act: &Act, name: Option<MessageName>, is_applied: bool) -> Ended {
    let verb = if name.is_some() { "cancel" } else { "skip" };
    if act.because.is_empty() {
        let text = format!("{verb} takes a message back for ever: those who come later want a reason");
        return Err(CtlError::new(exit::USAGE, text).next("the same with --because TEXT"));
    }
    let client = env.connect().await?;
    if let Some(written) = earlier(env, &client, act).await? {
        return print_earlier(env, &client, act, verb, &written).await;
    }
    // Which message is the first is found out anew each time. If the earlier attempt may be forgotten, this could be the next one.
    if name.is_none() && !act.dry_run && act.request_id.is_some_and(|id| !journal::is_young(id)) {
        let text =
            "the entity may have forgotten what skip did under this id, and can't tell which message it was about";
        return Err(CtlError::new(exit::UNKNOWN, text)
            .next(command!(
                "isxctl activity show {} {}",
                named(&act.entity.position()),
                named(&act.partner.position())
            ))
            .next(format!(
                "{}   if that message is still there",
                env.again(&["--request-id="], &[])
            )));
    }
    let done = async {
        let (sends, view) = pair_of(&client, act).await?;
        let (from, to) = (act.entity.position(), act.partner.position());
        let is_open = |name: MessageName| name.session.is_none_or(|session| session == sends.session);
        let is_it = |parked: &&ParkedView| match name {
            None => true,
            // A number alone is of the open session.
            Some(name) => (parked.session, parked.number) == (name.session.unwrap_or(sends.session), name.number),
        };
        if let Some(parked) = view.parked.iter().find(is_it) {
            let taken = Taken::of_parked(parked, ("given up", "would be given up"));
            let (session, number) = (parked.session, parked.number);
            let what = format!(
                "give up msg {session}.{number} ({}) from {} to {}",
                parked.body.action(),
                named(&from),
                named(&to)
            );
            let id = write_agreed(env, &client, act, ActivityAction::Drop { session, number }, &what).await?;
            return Ok((sends, taken, id));
        }
        let number = name.map_or(sends.acked + 1, |name| name.number);
        let see = command!("isxctl activity show {} {}", named(&from), named(&to));
        if number <= sends.acked || number >= sends.next || !name.is_none_or(is_open) {
            let text = format!(
                "{} has no message {} outstanding for {}",
                named(&from),
                name.map_or_else(|| number.to_string(), |name| name.to_string()),
                named(&to)
            );
            return Err(CtlError::new(exit::NOT_FOUND, text).next(see));
        }
        // Of the first one it is known there whether it has been applied; if no node can say, the sender decides.
        let there = pairs::view(&client, &to, Some(&from), None, 1).await.ok();
        let had = there.and_then(|view| view.pairs.first().and_then(|pair| pair.had));
        if had.is_some_and(|(session, last, _)| session == sends.session && number <= last) {
            let text = format!(
                "{} has applied message {number} already: it can't be taken back",
                named(&to)
            );
            return Err(CtlError::new(exit::CONFLICT, text).next(see));
        }
        let message = view.messages.into_iter().find(|message| message.number == number);
        let taken = Taken {
            session: sends.session,
            number,
            body: message.map(|message| message.body),
            words: ("taken back", "would be taken back"),
        };
        let what = taken.body.as_ref().map_or("a message", Body::action);
        let what = format!(
            "take back msg {}.{number} ({what}) from {} to {}",
            sends.session,
            named(&from),
            named(&to)
        );
        // By its number also where it is the first: another may be the first by the time this arrives.
        let action = if is_applied {
            ActivityAction::SkipApplied { number }
        } else {
            ActivityAction::Cancel { number }
        };
        let id = write_agreed(env, &client, act, action, &what).await?;
        Ok((sends, taken, id))
    };
    let done = done.await;
    client.close().await;
    let (sends, taken, id) = done?;
    print_change(env, act, verb, Some(taken), &sends, id)
}

/// Tries it, asks for the sender's name, and does it. No id where it was only tried.
async fn write_agreed(
    env: &Environment,
    client: &Client,
    act: &Act,
    action: ActivityAction,
    what: &str,
) -> Result<Option<RequestId>, CtlError> {
    // What an earlier attempt under a named id did is for the real one to say.
    if env.only_tries() && (act.dry_run || act.request_id.is_none()) {
        write(env, client, act, action).await?;
    }
    env.type_name(what, &named(&act.entity.position()))?;
    match act.dry_run {
        true => Ok(None),
        false => write(env, client, act, action).await.map(Some),
    }
}

async fn write(env: &Environment, client: &Client, act: &Act, action: ActivityAction) -> Result<RequestId, CtlError> {
    let id = act.request_id.unwrap_or_else(RequestId::fresh);
    let change = Change::Activity {
        with: act.partner.position(),
        action,
        by: String::new(),
        because: act.because.clone(),
    };
    let write = Write {
        service: act.entity.service.clone(),
        key: act.entity.key.clone(),
        id,
        condition: Condition::Always,
        change,
    };
    env.write(client, write).await?;
    Ok(id)
}

pub(crate) fn print_change(
    env: &Environment,
    act: &Act,
    verb: &'static str,
    taken: Option<Taken>,
    sends: &SendView,
    id: Option<RequestId>,
) -> Ended {
    let (from, to) = (named(&act.entity.position()), named(&act.partner.position()));
    if env.wants_document() {
        let mut object = json!({"schema": "isx.activity.change/1", "verb": verb, "entity": from, "partner": to,
                                "dryRun": act.dry_run, "because": act.because,
                                "requestId": id.map(|id| id.to_string())});
        match &taken {
            Some(taken) => {
                object["message"] = json!(format!("{}.{}", taken.session, taken.number));
                object["action"] = json!(taken.body.as_ref().map(Body::action));
            }
            None => extend(&mut object, sends_json(sends)),
        }
        return env.print_json(&object);
    }
    let request = id.map_or_else(String::new, |id| format!("   request {id}"));
    match &taken {
        Some(taken) => {
            let what = taken
                .body
                .as_ref()
                .map_or_else(String::new, |body| format!("   {}   {}", body.action(), brings(body)));
            let (done, would) = taken.words;
            let word = if act.dry_run { would } else { done };
            let (session, number) = (taken.session, taken.number);
            let line = format!("{from} -> {to}   msg {session}.{number}{what}   {word}{request}");
            env.print(&format!("{line}\n"))?;
        }
        None => {
            let state = state(sends);
            let count = outstanding(sends);
            env.print(&format!("{from} -> {to}   {state}   {count} outstanding{request}\n"))?;
        }
    }
    if act.dry_run {
        return Ok(exit::OK);
    }
    if verb == "park" {
        env.say(&command!("go on with  isxctl activity unpark {} {}", from, to));
    } else {
        env.say(&command!("follow      isxctl activity show {} {}", from, to));
    }
    Ok(exit::OK)
}
