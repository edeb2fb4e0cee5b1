//! The audit trail stores the names of protocol requests. Tables of events show the matching commands.
use isx_protocol::error::Code;
use isx_protocol::events::{ClusterEvent, EventKind};

/// Names of requests and orders, with the command that sends each.
const COMMANDS: [(&str, &str); 22] = [
    // Both commands send this request, and the trail does not record which.
    ("HoldShard", "shard freeze/thaw"),
    ("TransferLeader", "shard lead"),
    ("VerifyShard", "shard verify"),
    ("SkipEntry", "shard skip-entry"),
    ("ControlOp", "op"),
    ("SetSettings", "cluster set"),
    ("SetService", "service set"),
    ("CreateService", "service create"),
    ("DropService", "service drop"),
    ("SetSchemas", "schema apply"),
    ("SignCertificate", "cert issue/renew"),
    ("SetRule", "rule set"),
    ("RemoveRule", "rule rm"),
    ("SetRouter", "router set"),
    ("CreateUser", "user create"),
    ("RemoveUser", "user remove"),
    ("CreateToken", "token create"),
    ("CreateHttpToken", "token create --http"),
    ("CreateUserToken", "token create --http"),
    ("RevokeToken", "token revoke"),
    ("Mute", "health --mute"),
    ("IndexBuilt", "index rebuild"),
];

/// The same for entries of the form `NAME NODE: DETAIL`, where the detail identifies the command.
const NODE_COMMANDS: [(&str, &str, &str); 8] = [
    ("Admit", "yes", "node approve"),
    ("Admit", "no", "node reject"),
    ("ChangeNode", "Undrain", "node undrain"),
    ("ChangeNode", "Stay", "node stay"),
    ("ChangeNode", "Forget", "node forget"),
    ("ChangeNode", "labels", "node label"),
    ("ChangeNode", "Maintenance(0)", "node maintenance off"),
    ("ChangeNode", "Maintenance(", "node maintenance on"),
];

/// The text of an event in a table.
pub(crate) fn describe(event: &ClusterEvent) -> String {
    if !matches!(event.kind, EventKind::Order | EventKind::Refusal) {
        return event.what.clone();
    }
    let text = as_command(&event.what);
    match Code::ALL.iter().find(|code| text.contains(&code.to_string())) {
        Some(code) => text.replace(code.title(), code.summary()),
        None => text,
    }
}

fn as_command(text: &str) -> String {
    let text = text.strip_prefix("Order ").unwrap_or(text);
    let (name, rest) = text.split_at(text.find([' ', ':']).unwrap_or(text.len()));
    let (node, detail) = rest.split_once(": ").unwrap_or_default();
    for (_, start, command) in NODE_COMMANDS.iter().filter(|(known, ..)| *known == name) {
        if let Some(tail) = detail.strip_prefix(start) {
            // Drops the raw timestamp of `Maintenance(...)`.
            let tail = tail.trim_start_matches(|c: char| c.is_ascii_digit() || c == ')');
            return format!("{command}{node}{tail}");
        }
    }
    match COMMANDS.iter().find(|(known, _)| *known == name) {
        Some((_, command)) => format!("{command}{rest}"),
        None if name == "StartOp" => format!("start{rest}"),
        None => lower_case_words(name) + rest,
    }
}

/// `RegisterNode` becomes `register node`.
fn lower_case_words(name: &str) -> String {
    let mut words = String::new();
    for c in name.chars() {
        if c.is_ascii_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.push(c.to_ascii_lowercase());
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_are_shown_as_commands() {
        for (stored, shown) in [
            ("HoldShard s-2", "shard freeze/thaw s-2"),
            ("SetSettings", "cluster set"),
            ("Order CreateUser ada: viewer", "user create ada: viewer"),
            ("Order Admit n4: no (2 times)", "node reject n4 (2 times)"),
            ("ChangeNode n2: Maintenance(1798000000000)", "node maintenance on n2"),
            ("ChangeNode n2: Maintenance(0)", "node maintenance off n2"),
            ("StartOp drain n3: HoldShard", "start drain n3: HoldShard"),
            ("RegisterNode n4", "register node n4"),
            (
                "SetSettings: ISX-1401, the client's role does not allow this",
                "cluster set: ISX-1401, permission denied",
            ),
            ("", ""),
        ] {
            assert_eq!(describe(&ClusterEvent::new(0, EventKind::Order, "", stored)), shown);
            assert_eq!(describe(&ClusterEvent::new(0, EventKind::Shard, "", stored)), stored);
        }
    }
}
