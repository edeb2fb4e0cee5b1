//! What operators lay down, as rows of the directory: rules, marks of shards, the router's settings, who is let in.
use super::Directory;
use super::rows::{put, remove};
use crate::rows::State;
use isx_protocol::codec;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::op::Scope;
use isx_protocol::operator::{MUTES_MAX, MarkChange, Mute, Order, Policy, SKIPS_MAX, ShardMarks, SkippedEntry, Told};
use isx_protocol::request::Response;
use isx_protocol::schema::rebuild::Derived;
use isx_protocol::shard_map::{Membership, ShardDescriptor};

/// Rules at most. Unit: rules.
const RULES_MAX: usize = 256;

/// Takes in a row as it is read at the start. False where the table is none of the policy's.
pub(super) fn load(policy: &mut Policy, table: u8, value: &[u8]) -> Result<bool, codec::CodecError> {
    match table {
        b'r' => {
            let rule: isx_protocol::operator::PlacementRule = codec::decode(value)?;
            policy.rules.insert(rule.name.clone(), rule);
        }
        b'm' => {
            let (shard, marks): (ShardId, ShardMarks) = codec::decode(value)?;
            policy.marks.insert(shard, marks);
        }
        b'k' => {
            policy.skips.insert(codec::decode(value)?);
        }
        b'b' => {
            let (hash, token) = codec::decode(value)?;
            policy.http_tokens.insert(hash, token);
        }
        b'q' => {
            let (code, mute) = codec::decode(value)?;
            policy.muted.insert(code, mute);
        }
        b'p' => policy.router = codec::decode(value)?,
        b'i' => {
            policy.unbuilt.insert(codec::decode(value)?);
        }
        _ => return Ok(false),
    }
    Ok(true)
}

impl Directory {
    /// Does what an operator ordered; the same on every replica.
    pub(super) fn obey(&mut self, order: &Order, by: &str, state: &mut dyn State) -> Response {
        match order {
            Order::SetRule { rule, .. } => {
                let known = self.map.policy.rules.get(&rule.name);
                if known == Some(rule) {
                    return rules();
                }
                if known.is_none() && self.map.policy.rules.len() >= RULES_MAX {
                    let text = format!("there are {RULES_MAX} rules already; nothing was changed");
                    return Response::Error(WireError::new(Code::BadRequest, text));
                }
                put(state, b'r', rule.name.as_bytes(), rule);
                self.map.policy.rules.insert(rule.name.clone(), rule.clone());
                self.configured(format!("{by} set rule {}", rule.name), state);
                rules()
            }
            Order::RemoveRule(name) => {
                if self.map.policy.rules.remove(name).is_none() {
                    let text = format!("no operator set a rule `{name}`; nothing was changed");
                    return Response::Error(WireError::new(Code::NoSuchRule, text));
                }
                remove(state, b'r', name.as_bytes());
                self.configured(format!("{by} removed rule {name}"), state);
                rules()
            }
            Order::Mark { shard, change } => {
                if self.map.shard(*shard).is_none() {
                    let text = format!("no {shard} is known; nothing was changed");
                    return Response::Error(WireError::new(Code::NoSuchShard, text));
                }
                let mut marks = self.map.policy.marks.get(shard).cloned().unwrap_or_default();
                match *change {
                    MarkChange::Pin(pin) => marks.pin = Some(pin),
                    MarkChange::Unpin => marks.pin = None,
                    MarkChange::Sticky(until_ms) => marks.sticky_until_ms = until_ms,
                }
                self.put_marks(*shard, marks.clone(), state);
                self.changed(state);
                Response::Told(Box::new(Told::Marks(marks)))
            }
            Order::SetRouter(settings) => {
                if self.map.policy.router != *settings {
                    let rows = (self.map.policy.router.rows(), settings.rows());
                    self.journal
                        .note_settings(rows, ("router", by, self.wall_ms), self.entry_level, state);
                    put(state, b'p', b"", settings);
                    self.map.policy.router = *settings;
                    self.changed(state);
                }
                Response::Asked
            }
            Order::Set(edits) => self.apply_edits(edits, by, state).unwrap_or_else(Response::Error),
            Order::Expel { node } => self.expel(*node, state),
            Order::Admit { node, yes } => self.admit_node(*node, *yes, state),
            Order::SkipEntry(entry) => {
                if self.map.policy.skips.len() >= SKIPS_MAX && !self.map.policy.skips.contains(entry) {
                    let text = format!("{SKIPS_MAX} entries were skipped already; nothing was changed");
                    return Response::Error(WireError::new(Code::BadRequest, text));
                }
                if self.map.policy.skips.insert(*entry) {
                    let key = [entry.shard.0, entry.index, entry.term].map(u64::to_be_bytes).concat();
                    put(state, b'k', &key, entry);
                    let SkippedEntry { shard, index, .. } = entry;
                    self.configured(format!("{by} had {shard} skip entry {index}"), state);
                }
                Response::Asked
            }
            Order::CreateUser { name, role } => self.create_user(name, *role, by, state),
            Order::RemoveUser { name } => self.remove_user(name, by, state),
            Order::SetRetention { service, after_ms } => self.order_retention(service, *after_ms, by, state),
            Order::SetQuota(change) => self.order_quota(change, by, state).unwrap_or_else(Response::Error),
            Order::Access(change) => self.change_access(change, by, state).unwrap_or_else(Response::Error),
            Order::CreateReplacementToken { old, token } => self.invite_successor(*old, token, by, state),
            Order::CreateToken(new) => self.create_token(new, by, state),
            Order::CreateHttpToken { hash, role, ttl_s } => {
                self.create_http_token(*hash, *role, *ttl_s, (by, None), state)
            }
            Order::CreateUserToken {
                hash,
                user,
                role,
                ttl_s,
            } => match self.token_role(user, *role) {
                Ok(role) => self.create_http_token(*hash, role, *ttl_s, (by, Some(user)), state),
                Err(error) => Response::Error(error),
            },
            // The leader acts on it without a log entry, which older replicas could not decode.
            Order::Finalize { .. } => Response::Asked,
            Order::Mute { code, for_ms } => self.mute(code, *for_ms, by, state),
            Order::RevokeToken(id) => self.revoke_token(*id, state),
            Order::IndexBuilt { index } => {
                if self.index_is_complete(index, state) {
                    self.changed(state);
                }
                Response::Asked
            }
        }
    }

    /// Mutes a finding, or with 0 ends that. Mutes that have run out go too.
    fn mute(&mut self, code: &str, for_ms: u64, by: &str, state: &mut dyn State) -> Response {
        let (muted, wall_ms) = (&mut self.map.policy.muted, self.wall_ms);
        let is_over = |known: &String, mute: &Mute| known == code || mute.until_ms <= wall_ms;
        if for_ms > 0 && muted.iter().filter(|(known, mute)| !is_over(known, mute)).count() >= MUTES_MAX {
            let text = format!("{MUTES_MAX} findings are muted already; nothing was changed");
            return Response::Error(WireError::new(Code::BadRequest, text));
        }
        for (known, _) in muted.extract_if(.., |known, mute| is_over(known, mute)) {
            remove(state, b'q', known.as_bytes());
        }
        if for_ms > 0 {
            let (by, until_ms) = (by.to_owned(), wall_ms.saturating_add(for_ms));
            let mute = Mute { by, until_ms };
            put(state, b'q', code.as_bytes(), &(code, &mute));
            muted.insert(code.to_owned(), mute);
        }
        assert!(muted.len() <= MUTES_MAX, "{} findings are muted", muted.len());
        self.changed(state);
        Response::Asked
    }

    /// Notes that entities may be older than the index.
    pub(super) fn index_begins(&mut self, index: &Derived, state: &mut dyn State) {
        put(state, b'i', index.encoded().as_bytes(), &index);
        self.map.policy.unbuilt.insert(index.clone());
        self.begin_rebuild(index, false, state);
    }

    /// Notes that no entity lacks its entry, or that the index is gone. Says whether that is news.
    pub(super) fn index_is_complete(&mut self, index: &Derived, state: &mut dyn State) -> bool {
        let is_news = self.map.policy.unbuilt.remove(index);
        if is_news {
            remove(state, b'i', index.encoded().as_bytes());
        }
        is_news
    }

    fn admit_node(&mut self, node: NodeId, yes: bool, state: &mut dyn State) -> Response {
        let Some(mut info) = self.map.nodes.get(&node).cloned() else {
            let text = format!("there is no node {node}; nothing was changed");
            return Response::Error(WireError::new(Code::NoSuchNode, text));
        };
        match (info.membership, yes) {
            (Membership::Pending, true) => info.membership = Membership::Joining,
            (Membership::Pending, false) => info.membership = Membership::Gone,
            // The same order a second time.
            (Membership::Joining | Membership::Active, true) | (Membership::Gone, false) => {
                return Response::Registered(info);
            }
            (other, _) => {
                let text = format!("{node} is not pending, it is {other:?}; nothing was changed").to_lowercase();
                return Response::Error(WireError::new(Code::UnsafeOp, text));
            }
        }
        self.update_node(info.clone(), state);
        Response::Registered(info)
    }

    /// Copies of shards, as an operation asks for them.
    pub(super) fn set_replicas(&mut self, of: &Scope, replicas: Option<u32>, state: &mut dyn State) {
        match of {
            Scope::Shard(shard) => {
                let mut marks = self.map.policy.marks.get(shard).cloned().unwrap_or_default();
                if marks.replicas == replicas {
                    return;
                }
                marks.replicas = replicas;
                self.put_marks(*shard, marks, state);
            }
            Scope::Service(name) => {
                let (Some(service), Some(replicas)) = (self.map.services.get_mut(name), replicas) else {
                    return;
                };
                if service.replicas == replicas {
                    return;
                }
                service.replicas = replicas;
                put(state, b'v', name.as_bytes(), service);
            }
        }
        let copies = replicas.map_or_else(
            || "as many copies as its rule says".to_owned(),
            |n| format!("{n} copies"),
        );
        self.configured(format!("{of} is to have {copies}"), state);
    }

    pub(super) fn put_marks(&mut self, shard: ShardId, marks: ShardMarks, state: &mut dyn State) {
        if marks.is_empty() {
            self.map.policy.marks.remove(&shard);
            remove(state, b'm', &shard.0.to_be_bytes());
        } else {
            put(state, b'm', &shard.0.to_be_bytes(), &(shard, &marks));
            self.map.policy.marks.insert(shard, marks);
        }
    }

    /// Marks that have run out go.
    pub(super) fn expire_marks(&mut self, state: &mut dyn State) {
        let wall_ms = self.wall_ms;
        let marks = self.map.policy.marks.iter();
        let over: Vec<ShardId> = marks
            .filter(|(_, marks)| marks.at(wall_ms) != **marks)
            .map(|(&id, _)| id)
            .collect();
        for &shard in &over {
            let marks = self.map.policy.marks[&shard].at(wall_ms);
            self.put_marks(shard, marks, state);
        }
        if !over.is_empty() {
            self.changed(state);
        }
    }

    /// A part of a shard has what was laid down for the whole, but for its leader.
    pub(super) fn inherit_marks(
        &mut self,
        parent: Option<&ShardDescriptor>,
        new: &ShardDescriptor,
        state: &mut dyn State,
    ) {
        let marks = parent.and_then(|parent| self.map.policy.marks.get(&parent.id)).cloned();
        if let Some(marks) = marks.filter(|_| !self.map.policy.marks.contains_key(&new.id)) {
            self.put_marks(new.id, ShardMarks { pin: None, ..marks }, state);
        }
    }
}

fn rules() -> Response {
    Response::Told(Box::new(Told::Rules {
        rules: Vec::new(),
        blockers: Vec::new(),
    }))
}
