//! What stands in the way of dropping a service.
use super::dropping::DropCheck;
use super::focus::of_service;
use super::{Conductor, Seen};
use isx_protocol::op::{Goal, OpBlocker, Scope, Task, TaskStep};
use isx_protocol::schema::index;
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::directory::Directory;

impl Conductor {
    pub(super) fn blockers_of_drop(&self, see: &Seen<'_>, check: &DropCheck) -> Vec<OpBlocker> {
        let name = check.name.as_str();
        let shards: Vec<&ShardDescriptor> = of_service(see.map, name).collect();
        let mut blockers = self.contents(check, &shards);
        blockers.extend(schemas(see.directory, name));
        blockers.extend(indexes(see.directory, name));
        blockers.extend(operations(see.directory, name, &shards));
        blockers.extend(changes(see, &shards));
        for rule in see.map.policy.rules.values() {
            if rule.service.as_deref() == Some(name) {
                let text = format!("rule {} is laid down for it", rule.name);
                let next = format!("isxctl rule rm {}", rule.name);
                blockers.push(blocker("HAS_RULE", &rule.name, text, next));
            }
        }
        blockers
    }

    /// Entities that are left, and shards that did not say whether they have any.
    fn contents(&self, check: &DropCheck, shards: &[&ShardDescriptor]) -> Vec<OpBlocker> {
        let name = &check.name;
        let mut blockers = Vec::new();
        if let Some(key) = check.full.values().next() {
            let loads = shards.iter().filter_map(|shard| self.loads.get(&shard.id));
            let said: u64 = loads.map(|(_, load)| load.entities).sum();
            let count = said.max(check.full.len() as u64);
            let (noun, verb) = if count == 1 {
                ("entity", "is")
            } else {
                ("entities", "are")
            };
            let text = format!("{count} {noun} {verb} in it, such as {name}/{key}");
            let next = match index::parts(name) {
                Some(_) => format!("isxctl index drop {name}"),
                None => format!("isxctl service drop {name} --with-data --dry-run"),
            };
            blockers.push(blocker("NOT_EMPTY", name, text, next));
        }
        let unheard = check.open.values().map(|(shard, _)| shard);
        for shard in unheard.chain(check.wanted.keys()) {
            let text = format!("{shard} did not say whether anything is in it");
            let next = format!("isxctl shard show {shard}");
            blockers.push(blocker("NO_ANSWER", &shard.to_string(), text, next));
        }
        blockers
    }
}

fn blocker(code: &str, object: &str, text: String, next: String) -> OpBlocker {
    OpBlocker {
        code: code.to_owned(),
        object: object.to_owned(),
        text,
        next,
        since_ms: None,
    }
}

/// Schemas that name the service, or want it as an index.
fn schemas(directory: &Directory, name: &str) -> Vec<OpBlocker> {
    let mut blockers = Vec::new();
    for record in directory.catalog.records() {
        let other = &record.schema.service;
        let Ok(schema) = record.schema.parse() else {
            continue;
        };
        let child = schema.children.iter().find(|relation| relation.service == *name);
        let parent = schema.parents.iter().find(|relation| relation.service == *name);
        let as_what = match (child, parent) {
            _ if other == name => None,
            (Some(relation), _) => Some(format!("as children, by `{}`", relation.field)),
            (None, Some(relation)) => Some(format!("as parents, by `{}`", relation.field)),
            (None, None) => None,
        };
        if let Some(as_what) = as_what {
            let text = format!("the schema of {other} names it {as_what}");
            let next = format!(
                "isxctl schema apply -f {other}.toml -f {name}.toml --allow-breaking      both without the relation"
            );
            blockers.push(blocker("NAMED_BY_SCHEMA", other, text, next));
        }
        if let Some(place) = schema.table_that_needs(name).filter(|_| other != name) {
            let text = format!("the schema of {other} names it in `{place}`");
            let next = format!("isxctl schema apply -f {other}.toml --allow-breaking      without {name}");
            blockers.push(blocker("NAMED_BY_SCHEMA", other, text, next));
        }
        let is_wanted = |(of, field): (&str, &str)| of == other && schema.indexes().any(|known| known.name == field);
        if index::parts(name).is_some_and(is_wanted) {
            let text = format!("the schema of {other} wants this index");
            let next = format!("isxctl schema apply -f {other}.toml      without `index = true`");
            blockers.push(blocker("NAMED_BY_SCHEMA", other, text, next));
        }
    }
    blockers
}

fn indexes(directory: &Directory, name: &str) -> Vec<OpBlocker> {
    let services = directory.map.services.keys();
    let over = services.filter(|service| index::parts(service).is_some_and(|(of, _)| of == name));
    let blocker = |service: &String| {
        let text = format!("{service} is an index over it");
        blocker("HAS_INDEX", service, text, format!("isxctl index drop {service}"))
    };
    over.map(blocker).collect()
}

/// Operations about the service or its shards.
fn operations(directory: &Directory, name: &str, shards: &[&ShardDescriptor]) -> Vec<OpBlocker> {
    let mut blockers = Vec::new();
    for op in directory.ledger.open() {
        let about = op.goal.shards();
        let is_about = match &op.goal {
            Goal::Scatter { service, .. } => service == name,
            Goal::SetReplicas {
                of: Scope::Service(service),
                ..
            } => service == name,
            _ => shards.iter().any(|shard| about.contains(&shard.id)),
        };
        if is_about {
            let text = format!("{} is under way", op.goal);
            let next = format!("isxctl op watch {}", op.id);
            blockers.push(blocker("OP_UNDER_WAY", &op.id.to_string(), text, next));
        }
    }
    blockers
}

/// Shards that are being changed, or that an operator has frozen.
fn changes(see: &Seen<'_>, shards: &[&ShardDescriptor]) -> Vec<OpBlocker> {
    let mut blockers = Vec::new();
    for shard in shards {
        let id = shard.id;
        let is_mine = |task: &&Task| {
            let right = match task.step {
                TaskStep::Merge { right } => Some(right),
                TaskStep::Swap { .. } => None,
            };
            task.shard == id || right == Some(id)
        };
        if let Some(task) = see.directory.ledger.tasks.values().find(is_mine) {
            let text = format!("a change is under way: {}", see.tell_task(task));
            let next = format!("isxctl shard show {id}");
            blockers.push(blocker("OP_UNDER_WAY", &id.to_string(), text, next));
        }
        if shard.is_restoring() {
            let text = format!("{id} belongs to a standby, or to an unfinished restore or recovery");
            blockers.push(blocker("FROZEN", &id.to_string(), text, "isxctl status".to_owned()));
        } else if shard.is_frozen(see.clock.wall_ms) {
            let text = format!("an operator has frozen {id}");
            let next = format!("isxctl shard thaw {id}");
            blockers.push(blocker("FROZEN", &id.to_string(), text, next));
        }
    }
    blockers
}
