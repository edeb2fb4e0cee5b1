//! One entity's partners, and both ends of a pair compared.
use serde_json::{Value, json};

use crate::command::activity::list::{next_try, reason, sends_json};
use crate::command::activity::pairs;
use crate::command::activity::pairs::{Verdict, outstanding};
use crate::command::activity::standing::state;
use crate::environment::{Ended, Environment};
use crate::exit;
use crate::link::handlers::inbox;
use crate::render::table::{Format, Listing};
use crate::render::text;
use crate::render::text::{named, now_ms, timestamp};
use isx_client::{Client, ClientError};
use isx_protocol::activity::{ActivityView, Body, MessageView, ParkedView, PartnerView, Rejection, SendView};
use isx_protocol::error::Code;
use isx_protocol::inbox::{InboxMessage, InboxView, LIST_MAX, Origin};
use isx_protocol::key::Position;
use isx_protocol::outcome::BROADCAST_SESSION;
use isx_protocol::request::LIST_ITEMS_MAX;

pub(crate) async fn show_entity(env: &Environment, entity: &Position) -> Ended {
    let client = env.connect().await?;
    let view = whole_view(&client, entity).await;
    client.close().await;
    let view = view?;
    let now = now_ms();
    let sends = |pair: &PartnerView, of: fn(&SendView) -> u64| pair.sends.as_ref().map(of);
    let mut listing = Listing::new("isx.activity.partners/1")
        .column("PARTNER", "partner", |pair: &PartnerView| named(&pair.with))
        .column("STATE", "state", |pair| pair.sends.as_ref().map_or("idle", state))
        .column("OUT UNACKED", "unacked", |pair| sends(pair, outstanding).unwrap_or(0))
        .column("OLDEST", "oldest", |pair| {
            let oldest = pair.sends.as_ref().and_then(|sends| sends.oldest_ms);
            oldest.map(|ms| (text::span(now.saturating_sub(ms)), timestamp(ms)))
        })
        .column("SENT", "sent", |pair| sends(pair, |sends| sends.next - 1))
        .column("HAD", "had", |pair| pair.had.map(|(_, last, _)| last))
        .wide("OUT SESSION", "outSession", |pair| sends(pair, |sends| sends.session))
        .wide("IN SESSION", "inSession", |pair| {
            pair.had.map(|(session, _, _)| session)
        })
        .column("REASON", "reason", |pair| {
            pair.sends.as_ref().map(reason).filter(|reason| !reason.is_empty())
        })
        .with(&view.pairs);
    listing.about = vec![
        ("entity", json!(named(entity))),
        ("outstanding", json!(view.outstanding)),
        (
            "rejections",
            view.rejections.iter().map(rejection_json).collect::<Vec<_>>().into(),
        ),
    ];
    let is_table = matches!(env.format(), Format::Table | Format::Wide);
    if view.pairs.is_empty() && is_table {
        env.say(&format!(
            "{} has no session now; `isxctl activity list` shows messages that still wait at their senders",
            named(entity)
        ));
    } else {
        env.print_listing(&listing)?;
    }
    if is_table && !view.rejections.is_empty() {
        let lines: Vec<&Rejection> = view.rejections.iter().collect();
        env.print(&rejections_text("refused by others, the latest", &lines, true))?;
    }
    Ok(exit::OK)
}

pub(crate) async fn whole_view(client: &Client, entity: &Position) -> Result<ActivityView, ClientError> {
    let mut all = pairs::view(client, entity, None, None, LIST_ITEMS_MAX).await?;
    while let Some(next) = all.next.take() {
        let more = pairs::view(client, entity, None, Some(next), LIST_ITEMS_MAX).await?;
        all.pairs.extend(more.pairs);
        all.next = more.next;
    }
    Ok(all)
}

pub(crate) fn rejection_json(rejection: &Rejection) -> Value {
    json!({"by": named(&rejection.by), "message": format!("{}.{}", rejection.session, rejection.number),
           "action": rejection.action, "code": rejection.code.to_string(), "reason": rejection.reason,
           "at": timestamp(rejection.wall_ms)})
}

pub(crate) fn rejections_text(heading: &str, rejections: &[&Rejection], names: bool) -> String {
    let mut text = format!("{heading}\n");
    for rejection in rejections {
        let by = if names {
            format!("{}   ", named(&rejection.by))
        } else {
            String::new()
        };
        text += &format!(
            "  {by}msg {}.{}   {}   {}   {}   {}\n",
            rejection.session,
            rejection.number,
            rejection.action,
            timestamp(rejection.wall_ms),
            rejection.code,
            rejection.reason
        );
    }
    text
}

/// One direction, as it is shown.
pub(crate) struct Direction {
    from: Position,
    to: Position,
    /// The sender's side with the messages outstanding, or why it is not known.
    near: Result<ActivityView, ClientError>,
    /// The receiver's mark, or why it is not known.
    far: Result<Option<(u64, u64, u64)>, ClientError>,
    /// `None`: one end can't be asked.
    verdict: Option<Verdict>,
    /// `None` if the receiver's inbox holds nothing from the sender, so that every delivered message was applied or refused.
    queued: Option<Queued>,
}

/// The sender's messages in the receiver's inbox.
struct Queued {
    messages: Vec<InboxMessage>,
    /// Whether all of the inbox was read.
    is_whole: bool,
}

impl Queued {
    async fn ask(client: &Client, from: &Position, to: &Position) -> Option<Self> {
        let (service, key) = to.parts();
        let Ok(InboxView {
            summary, mut messages, ..
        }) = inbox(client, service, key?, LIST_MAX).await
        else {
            return Some(Self {
                messages: Vec::new(),
                is_whole: false,
            });
        };
        let is_whole = summary.is_none_or(|summary| summary.messages <= messages.len() as u64);
        messages.retain(
            |message| matches!(&message.origin, Origin::Message { from: sender, .. } if sender.parts() == from.parts()),
        );
        (!is_whole || !messages.is_empty()).then_some(Self { messages, is_whole })
    }

    /// The name, the action and the state of each.
    fn rows(&self) -> impl Iterator<Item = (String, &str, &'static str)> {
        self.messages.iter().filter_map(|message| {
            let Origin::Message { session, number, .. } = message.origin else {
                return None;
            };
            Some((
                format!("{session}.{number}"),
                &*message.handler,
                if message.is_parked { "parked" } else { "waiting" },
            ))
        })
    }
}

impl Direction {
    async fn ask(client: &Client, from: &Position, to: &Position) -> Self {
        // At once: where a shard has no leader each takes the whole time limit.
        let (verdict, near, far) = tokio::join!(
            pairs::compare(client, from, to),
            pairs::view(client, from, Some(to), None, MESSAGES_SHOWN),
            pairs::view(client, to, Some(from), None, 1)
        );
        // After the receiver's mark: a message up to that mark which is not in the inbox has left it.
        let queued = if far.is_ok() {
            Queued::ask(client, from, to).await
        } else {
            None
        };
        Self {
            queued,
            from: from.clone(),
            to: to.clone(),
            near,
            far: far.map(|view| view.pairs.first().and_then(|pair| pair.had)),
            verdict: verdict.ok(),
        }
    }

    fn sends(&self) -> Option<&SendView> {
        let view = self.near.as_ref().ok()?;
        view.pairs.first()?.sends.as_ref()
    }

    fn messages(&self) -> &[MessageView] {
        self.near.as_ref().map_or(&[], |view| &view.messages)
    }

    fn parked(&self) -> &[ParkedView] {
        self.near.as_ref().map_or(&[], |view| &view.parked)
    }

    fn rejections(&self) -> Vec<&Rejection> {
        let all = self.near.as_ref().map_or(&[][..], |view| &view.rejections);
        all.iter().filter(|rejection| rejection.by == self.to).collect()
    }

    /// What became of one message that the sender still has, as far as the receiver tells.
    fn state_of(&self, number: u64) -> &'static str {
        match (&self.far, self.sends()) {
            (Err(_), _) => "not known",
            (Ok(Some((session, last, _))), Some(sends)) if *session == sends.session && number <= *last => {
                match self.queued {
                    Some(_) => "delivered, not acknowledged yet",
                    None => "applied, not acknowledged yet",
                }
            }
            (_, Some(sends)) if sends.held.is_some() => "parked",
            _ => "pending",
        }
    }

    fn text(&self, now: u64) -> String {
        let mut text = format!("{} -> {}", named(&self.from), named(&self.to));
        let applied = if self.queued.is_some() { "delivered" } else { "applied" };
        let sends = match &self.near {
            Err(error) => {
                text += &format!("   the sender can't be asked: {error}\n");
                None
            }
            Ok(_) => self.sends(),
        };
        if let Ok(view) = &self.near
            && sends.is_some_and(|sends| sends.session == BROADCAST_SESSION)
        {
            return format!(
                "{text}   pending: sent in pages, with {} messages outstanding now\n",
                view.outstanding
            );
        }
        if let Some(sends) = sends {
            text += &format!("   session {}   {}", sends.session, state(sends));
            if sends.attempts > 0 {
                text += &format!("   tried {} times, next {}", sends.attempts, next_try(sends));
            }
            if sends.open > 0 {
                text += &format!("   {} tentative", sends.open);
            }
            text += &format!(
                "\n  sender    sent {}   known to be {applied} {}   outstanding {}\n",
                sends.next - 1,
                sends.acked,
                outstanding(sends)
            );
            if let Some((by, since)) = &sends.held {
                text += &format!("  parked    {}   by {by}\n", timestamp(*since));
            }
        } else if self.near.is_ok() {
            text += "   no session is open\n";
        }
        text += &match &self.far {
            Err(error) => format!("  receiver  can't be asked: {error}\n"),
            Ok(None) => "  receiver  knows of no session\n".to_owned(),
            Ok(Some((session, last, version))) => {
                format!("  receiver  session {session}   {applied} {last}   its version then v{version}\n")
            }
        };
        if let Some(queued) = &self.queued {
            for (name, action, state) in queued.rows() {
                text += &format!("  msg {name}   {action}   {state} in the receiver's inbox\n");
            }
            if !queued.is_whole {
                text += "  other messages may wait in the receiver's inbox: not all of it was read\n";
            }
        }
        let session = sends.map_or(0, |sends| sends.session);
        for message in self.messages() {
            text += &format!(
                "  msg {session}.{}   {}   {}   {}   {}\n",
                message.number,
                message.body.action(),
                self.state_of(message.number),
                text::span(now.saturating_sub(message.wall_ms)),
                brings(&message.body)
            );
        }
        let shown = self.messages().len() as u64;
        let hidden = sends.map_or(0, outstanding).saturating_sub(shown);
        if hidden > 0 {
            text += &format!("  and {hidden} messages more\n");
        }
        for parked in self.parked() {
            text += &format!(
                "  msg {}.{}   {}   refused, parked   {}   {}   {}\n",
                parked.session,
                parked.number,
                parked.body.action(),
                text::span(now.saturating_sub(parked.wall_ms)),
                brings(&parked.body),
                parked.reason
            );
        }
        let hidden = sends
            .map_or(0, |sends| sends.parked as usize)
            .saturating_sub(self.parked().len());
        if hidden > 0 {
            text += &format!("  and {hidden} more that were refused and are parked\n");
        }
        let refused = self.rejections();
        if !refused.is_empty() {
            text += &rejections_text("  refused, the latest", &refused, false).replace("\n  msg", "\n    msg");
        }
        text += &match &self.verdict {
            None => "  compared  not known: one end can't be asked\n".to_owned(),
            Some(Verdict::Agree) => "  compared  both ends agree\n".to_owned(),
            Some(Verdict::UnderWay) => "  compared  both ends agree, with messages or answers under way\n".to_owned(),
            Some(Verdict::Moving) => "  compared  too much is going on to tell: look again\n".to_owned(),
            Some(Verdict::Disagree(what)) => what
                .iter()
                .map(|what| format!("  DISAGREE  {what}\n"))
                .collect::<String>(),
        };
        text.lines().map(|line| line.trim_end().to_owned() + "\n").collect()
    }

    fn json(&self) -> Value {
        let outstanding: Vec<Value> = self
            .messages()
            .iter()
            .map(|message| {
                json!({"number": message.number, "action": message.body.action(), "state": self.state_of(message.number),
                       "recorded": timestamp(message.wall_ms), "depth": message.depth, "brings": brings(&message.body)})
            })
            .collect();
        let had = self.far.as_ref().ok().and_then(Option::as_ref);
        let parked: Vec<Value> = self
            .parked()
            .iter()
            .map(|parked| {
                json!({"message": format!("{}.{}", parked.session, parked.number), "action": parked.body.action(),
                       "code": parked.code.to_string(), "reason": parked.reason, "at": timestamp(parked.wall_ms),
                       "brings": brings(&parked.body)})
            })
            .collect();
        let mut direction = json!({
            "from": named(&self.from), "to": named(&self.to), "sender": self.sends().map(sends_json),
            "receiver": had.map(|(session, last, version)| json!({"session": session, "applied": self.queued.is_none().then_some(last), "version": version})),
            "senderError": self.near.as_ref().err().map(ToString::to_string),
            "receiverError": self.far.as_ref().err().map(ToString::to_string),
            "messages": outstanding, "parked": parked, "rejections": self.rejections().into_iter().map(rejection_json).collect::<Vec<_>>(),
            "verdict": self.verdict.as_ref().map_or("not known", Verdict::word),
            "disagreements": match &self.verdict { Some(Verdict::Disagree(what)) => what.clone(), _ => Vec::new() },
        });
        if let Some(queued) = &self.queued {
            let rows = queued
                .rows()
                .map(|(name, action, state)| json!({"message": name, "action": action, "state": state}));
            direction["inbox"] = json!({"delivered": had.map(|(_, last, _)| last), "complete": queued.is_whole, "messages": Vec::from_iter(rows)});
        }
        direction
    }
}

/// What a message brings, short enough for a line.
pub(crate) fn brings(body: &Body) -> String {
    let text = match body {
        Body::Attach { relation, .. } | Body::Leave { relation } => relation.clone().unwrap_or_default(),
        Body::Detach { field } => field.clone(),
        Body::Reserve {
            operation,
            resource,
            amount,
            ..
        } => format!("operation {operation}: {amount} of {resource}"),
        Body::Confirm { operation } | Body::Cancel { operation } => format!("operation {operation}"),
        Body::Decided { operation, state, .. } => format!("operation {operation}: {state}"),
        Body::Refused {
            session,
            number,
            reason,
            ..
        } => format!("msg {session}.{number}: {reason}"),
        Body::Cancelled { by } => format!("taken back by {by}"),
        _ => String::from_utf8_lossy(&body.data().unwrap_or_default()).into_owned(),
    };
    let mut short: String = text.chars().take(BRINGS_CHARS_MAX).collect();
    if short.len() < text.len() {
        short += "...";
    }
    short
}

pub(crate) async fn show_pair(env: &Environment, entity: &Position, partner: &Position) -> Ended {
    let client = env.connect().await?;
    let (there, back) = tokio::join!(
        Direction::ask(&client, entity, partner),
        Direction::ask(&client, partner, entity)
    );
    let both = [there, back];
    client.close().await;
    let mut errors = both.iter().filter_map(|direction| direction.near.as_ref().err());
    if let Some(refusal) =
        errors.find(|error| matches!(error, ClientError::Refused(refusal) if refusal.code == Code::Forbidden))
    {
        return Err(refusal.clone().into());
    }
    let is = |wanted: fn(&Option<Verdict>) -> bool| both.iter().any(|direction| wanted(&direction.verdict));
    let (differs, unknown) = (
        is(|verdict| matches!(verdict, Some(Verdict::Disagree(_)))),
        is(Option::is_none),
    );
    if env.wants_document() {
        let object = json!({"schema": "isx.activity.show/1", "entity": named(entity), "partner": named(partner),
                            "agree": if differs { Some(false) } else { (!unknown).then_some(true) },
                            "directions": both.iter().map(Direction::json).collect::<Vec<_>>()});
        env.print_json(&object)?;
    } else {
        let now = now_ms();
        let directions = if entity == partner { &both[..1] } else { &both };
        let text: Vec<String> = directions.iter().map(|direction| direction.text(now)).collect();
        env.print(&text.join("\n"))?;
    }
    Ok(match (differs, unknown) {
        (true, _) => exit::REFUSED,
        (false, true) => exit::UNREACHABLE,
        (false, false) => exit::OK,
    })
}

/// Messages of one direction that are shown.
pub(crate) const MESSAGES_SHOWN: u32 = 100;

/// Of what a message brings. Unit: characters.
pub(crate) const BRINGS_CHARS_MAX: usize = 80;
