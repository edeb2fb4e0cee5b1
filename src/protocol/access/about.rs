//! What a request is about, in a line of the audit trail.
use crate::op::{Goal, NodeChange, OpAction};
use crate::operator::{MarkChange, Order};
use crate::policy::{RouterSettings, SkippedEntry};
use crate::request::Request;
use crate::token::NewToken;

/// What a request is about, for a reader of the trail. Requests that carry a secret or a document give nothing away here.
pub fn about(request: &Request) -> String {
    subject(request) + if request.is_dry_run() { ", dry run" } else { "" }
}

fn subject(request: &Request) -> String {
    match request {
        Request::Write { write, .. } => format!("{}/{}", write.service, write.key),
        Request::EraseHistory { service, key, .. } => format!("{service}/{key}"),
        Request::StartOp { goal, because, .. } => match because.is_empty() {
            true => goal_text(goal),
            false => format!("{}: {because}", goal_text(goal)),
        },
        Request::ControlOp { op, action, .. } => match action {
            OpAction::Pause => format!("pause {op}"),
            OpAction::Resume => format!("resume {op}"),
            OpAction::Cancel => format!("cancel {op}"),
            OpAction::SetPace(pace) => format!("{op} at pace {pace:?}"),
        },
        Request::ChangeNode { node, change, .. } => match change {
            NodeChange::Label(labels) => {
                let names: Vec<&str> = labels.keys().map(String::as_str).collect();
                format!("{node}: labels {}", names.join(", "))
            }
            other => format!("{node}: {other:?}"),
        },
        Request::SetService { name, replicas, .. } => format!("{name}: {replicas} copies"),
        Request::CreateService { name, .. } | Request::DropService { name, .. } => name.clone(),
        Request::SetSchemas { schemas, .. } => format!("{} schemas", schemas.len()),
        Request::Order { order, .. } => order_text(order),
        Request::Join { name, .. } => name.clone(),
        Request::BackupDirectory(step) => step.about(),
        Request::Job(request) => request.about(),
        Request::RegisterNode { node, token, .. } => format!("{} with {}", node.name, token.id()),
        other => match other.target() {
            crate::target::Target::Shard(shard) if shard != crate::id::DIRECTORY_SHARD => shard.to_string(),
            crate::target::Target::Position(position) => position.to_string(),
            _ => String::new(),
        },
    }
}

fn goal_text(goal: &Goal) -> String {
    goal.to_string()
}

/// What was ordered, with the name of its object first. No order holds a secret: of a token there is the hash, and its id is
/// told. If you add an order with a secret, leave the secret out here.
fn order_text(order: &Order) -> String {
    match order {
        Order::Set(edits) => {
            let text = |edit: &crate::edit::Edit| match edit.clone().overwriting(crate::id::RequestId(0)) {
                Request::Order { order, .. } => order_text(&order),
                request => format!("{} {}", request.call().name, about(&request))
                    .trim_end()
                    .to_owned(),
            };
            Vec::from_iter(edits.iter().map(text)).join("; ")
        }
        Order::Expel { node } => format!("Expel {node}"),
        Order::SetRule { rule, unmet } => {
            let although = if *unmet { ", although it can't be met" } else { "" };
            format!("SetRule {} for {}{although}", rule.name, rule.scope())
        }
        Order::RemoveRule(name) => format!("RemoveRule {name}"),
        Order::Mark { shard, change } => match change {
            MarkChange::Pin(pin) => format!("Mark {shard}: led by {}", pin.node),
            MarkChange::Unpin => format!("Mark {shard}: led by any node"),
            MarkChange::Sticky(0) => format!("Mark {shard}: may be merged"),
            MarkChange::Sticky(until_ms) => format!("Mark {shard}: not merged until {until_ms} ms"),
        },
        Order::SetRouter(RouterSettings {
            hops,
            map_refresh_ms,
            retry_ms,
        }) => format!("SetRouter hops {hops}, map_refresh_ms {map_refresh_ms}, retry_ms {retry_ms}"),
        Order::Admit { node, yes } => format!("Admit {node}: {}", if *yes { "yes" } else { "no" }),
        Order::SkipEntry(SkippedEntry { shard, index, term }) => format!("SkipEntry {shard}:{index}:{term}"),
        Order::CreateUser { name, role } => format!("CreateUser {name}: {}", format!("{role:?}").to_lowercase()),
        Order::RemoveUser { name } => format!("RemoveUser {name}"),
        Order::CreateToken(NewToken { hash, ttl_s, allowed }) => {
            let mut text = format!("CreateToken {}: uses {}, {ttl_s} s", hash.id(), allowed.uses);
            for (what, bound) in [("name", &allowed.name), ("zone", &allowed.zone)] {
                if let Some(bound) = bound {
                    text.push_str(&format!(", {what} {bound}"));
                }
            }
            if allowed.needs_approval {
                text.push_str(", with approval");
            }
            text
        }
        Order::CreateHttpToken { hash, role, ttl_s } => format!(
            "CreateHttpToken {}: {}, {ttl_s} s",
            hash.id(),
            format!("{role:?}").to_lowercase()
        ),
        Order::CreateUserToken {
            hash,
            user,
            role,
            ttl_s,
        } => {
            let role = role.map_or_else(String::new, |role| format!(" as {role:?}").to_lowercase());
            format!("CreateUserToken {}: user {user}{role}, {ttl_s} s", hash.id())
        }
        Order::SetRetention { service, after_ms } => format!(
            "SetRetention {service}: {}",
            after_ms.map_or_else(|| "never".to_owned(), crate::units::span_text)
        ),
        Order::SetQuota(change) => format!("SetQuota {change}"),
        Order::Access(change) => format!("Access: {change}"),
        Order::CreateReplacementToken { old, token } => {
            format!(
                "CreateReplacementToken for {old}: {}",
                order_text(&Order::CreateToken(token.clone()))
            )
        }
        Order::Finalize { level } => format!("Finalize feature level {level}"),
        Order::Mute { code, for_ms } => format!("Mute {code} for {}", crate::units::span_text(*for_ms)),
        Order::RevokeToken(token) => format!("RevokeToken {token}"),
        Order::IndexBuilt { index } => format!("IndexBuilt {}", index.encoded()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access_list::AccessChange;
    use crate::sample::Sampler;

    #[test]
    fn what_is_told_of_a_request_is_its_object_and_no_secret() {
        let mut sampler = Sampler::new(5);
        sampler.text = "s3cret".to_owned();
        for sample in sampler.variants::<Request>() {
            let told = about(&sample.value);
            if let Request::CreateService { dry_run, .. } | Request::DropService { dry_run, .. } = &sample.value {
                assert_eq!(told.ends_with(", dry run"), *dry_run, "{}", sample.variant);
            }
            // It carries a token and a key's request.
            if let Request::Join { name, .. } = &sample.value {
                assert_eq!(&told, name);
            }
            if let Request::RegisterNode { node, token, .. } = &sample.value {
                assert_eq!(told, format!("{} with {}", node.name, token.id()));
            }
        }
    }

    /// The trail says which user, node, rule or token it was, and what was allowed.
    #[test]
    fn an_order_is_told_with_its_object() {
        for seed in 0..50 {
            let mut sampler = Sampler::new(seed);
            sampler.text = "it".to_owned();
            for sample in sampler.variants::<Order>() {
                let parts = match &sample.value {
                    Order::Set(_) => Vec::new(),
                    Order::Expel { node } => vec![node.to_string()],
                    Order::SetRule { rule, .. } => vec![rule.name.clone(), rule.scope()],
                    Order::RemoveRule(name) | Order::RemoveUser { name } => vec![name.clone()],
                    Order::Mark { shard, change } => match change {
                        MarkChange::Pin(pin) => vec![shard.to_string(), pin.node.to_string()],
                        MarkChange::Unpin | MarkChange::Sticky(_) => vec![shard.to_string()],
                    },
                    Order::SetRouter(router) => vec![router.hops.to_string(), router.retry_ms.to_string()],
                    Order::Admit { node, yes } => vec![format!("{node}: {}", if *yes { "yes" } else { "no" })],
                    Order::SkipEntry(entry) => vec![entry.shard.to_string(), entry.index.to_string()],
                    Order::CreateUser { name, role } => vec![name.clone(), format!("{role:?}").to_lowercase()],
                    Order::CreateToken(new) => vec![new.hash.id().to_string(), new.allowed.uses.to_string()],
                    Order::CreateHttpToken { hash, role, .. } => {
                        vec![hash.id().to_string(), format!("{role:?}").to_lowercase()]
                    }
                    Order::Mute { code, .. } => vec![code.clone()],
                    Order::CreateUserToken { hash, user, .. } => vec![hash.id().to_string(), user.clone()],
                    Order::Finalize { level } => vec![level.to_string()],
                    Order::Access(AccessChange::CreateUser { name, scope, .. }) => {
                        vec![name.clone(), scope.to_string()]
                    }
                    Order::Access(AccessChange::SetScope { name, .. }) => vec![name.clone()],
                    Order::SetQuota(change) => vec![change.to_string()],
                    Order::SetRetention { service, .. } => vec![service.clone()],
                    Order::Access(AccessChange::Revoke { key }) => vec![key.clone()],
                    Order::CreateReplacementToken { old, token } => vec![old.to_string(), token.hash.id().to_string()],
                    Order::RevokeToken(token) => vec![token.to_string()],
                    Order::IndexBuilt { index } => vec![index.encoded()],
                };
                let id = crate::id::RequestId(1);
                let order = sample.value;
                let told = about(&Request::Order {
                    order,
                    id,
                    dry_run: false,
                });
                assert!(told.starts_with(sample.variant), "{told}");
                for part in parts {
                    assert!(told.contains(&part), "seed {seed}: {told} does not say {part}");
                }
            }
        }
    }
}
