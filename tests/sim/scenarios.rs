//! Runs `tests/scenarios/*.txt`: each is a story about one shard, told in commands and in what the cores then did.
//!
//! A block is comment lines, command lines, `----` and what the runner saw; a blank line ends it. With `ISX_UPDATE=1`
//! the runner writes what it saw: review it like code.
//!
//! ```text
//! cluster 3 [cuts=h,p]          a cluster of one service, `campaign`; its nodes are started
//! cluster 3 sleeps conducts     ... idle shards sleep; the directory's leader carries out operations
//! cluster 3 short-turns         ... one entry fills a turn
//! show s-1                      tell about this shard only (the default)
//! elapse n1 until TEXT          n1's clock goes on until n1 says TEXT; the others' stand still
//! elapse n1 250                 ... by 250 ms
//! pause n1                      n1 stands still for 100 ms
//! run 6000 n1 n2                time passes for these nodes as if they saw no other node
//! deliver n1 n2                 what n1 has sent n2 so far arrives
//! deliver all | n1 n3           everything among all nodes | those nodes, until no node has more to say
//! drop n1 n2 | all              forget what n1 has sent n2 | everything that is under way
//! disk n2 hold | flow           n2's disk does no write | does all it has taken
//! disk n2 step                  n2's held disk does its oldest log write
//! space n2 full | free          n2's disk has less room than its reserve | enough
//! crash n2    restart n2
//! damage n2                     a bit flips in the last log record of n2, which is down
//! findings                      what the nodes report about their recovery
//! upgrade n2                    n2 has another version at its next start
//! disconnect n2 n1              n2 hears that its connection to n1 has broken
//! ask n1 service NAME | drop NAME | user NAME | users | label n2 NAME | history s-9 | join s-1 s-2 | leave n2 | replicas 5 | ops
//! ask n1 get KEY | put KEY JSON | split s-1 KEY s-9 | transfer s-1 n2
//! ask n1 add s-1 n4 r1000 | promote s-1 r1000 [for r1] | remove s-1 r1
//! ask n1 seal s-2 into s-1 | merge s-1 s-2 | bump s-1 | unseal s-2
//! ask n2 as 4 put KEY JSON      the same write again, under the id of what was asked as 1.4
//! answer n2,n3 500 put KEY JSON ask n2, let 500 ms pass among n2 and n3, tell the answers; also with all of the above, and
//!                               schema TOML, its lines separated by |
//! copies                        one line for each copy of the shard
//! quiet COMMAND                 do it without telling
//! ```
use std::fmt::Write as _;
use std::path::PathBuf;

use bytes::Bytes;
use isx_protocol::id::{NodeId, ReplicaId, RequestId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::message::Role;
use isx_protocol::op::{Goal, NodeChange, Scope};
use isx_protocol::operator::{Order, Question};
use isx_protocol::request::{Change, Condition, ReplicaChange, Request, Write};
use isx_protocol::schema::bundle::NewSchema;
use isx_protocol::shard_map::ShardDescriptor;
use isx_sim::World;
use isx_state::time::Span;

const SERVICE: &str = "campaign";

struct Runner {
    world: World,
    shard: ShardId,
    tag: u64,
}

impl Runner {
    fn command(&mut self, line: &str) -> Result<Vec<String>, String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let node = |text: &str| text.parse::<NodeId>().map_err(|error| error.to_string());
        let all = self.world.nodes().to_vec();
        let mut lines = Vec::new();
        let done = match words[..] {
            ["quiet", ..] => {
                self.command(line.trim_start().trim_start_matches("quiet").trim())?;
                return Ok(Vec::new());
            }
            ["show", shard] => {
                self.shard = shard.parse().map_err(|error| format!("{error}"))?;
                Ok(())
            }
            ["copies"] => return Ok(self.world.copies(self.shard)),
            ["elapse", at, "until", ..] => {
                let text = line
                    .split_once("until")
                    .map(|(_, text)| text.trim())
                    .unwrap_or_default();
                let mut told = Vec::new();
                let said = self
                    .world
                    .elapse_until(node(at)?, self.shard, text, &mut told)
                    .map_err(|e| e.to_string())?;
                lines.extend(told);
                if !said {
                    lines.push(format!("{at} did not say `{text}` in 3 s"));
                }
                Ok(())
            }
            ["elapse", at, ms] => {
                let ms = ms.parse().map_err(|_| format!("`{ms}` is no number of milliseconds"))?;
                self.world.elapse(node(at)?, Span::millis(ms))
            }
            ["pause", at] => self.world.pause(node(at)?, Span::millis(100)),
            ["run", ms, ..] => {
                let ms = ms.parse().map_err(|_| format!("`{ms}` is no number of milliseconds"))?;
                let among = words[2..]
                    .iter()
                    .map(|word| node(word))
                    .collect::<Result<Vec<_>, _>>()?;
                self.world.run_among(&among, Span::millis(ms))
            }
            ["deliver", "all"] => self.world.deliver_all(&all),
            ["deliver", from, "|", to] => self.world.deliver_all(&[node(from)?, node(to)?]),
            ["deliver", from, to] => self.world.deliver(node(from)?, node(to)?).map(|_| ()),
            ["drop", "all"] => {
                for &from in &all {
                    for &to in &all {
                        self.world.drop_frames(from, to).map_err(|e| e.to_string())?;
                    }
                }
                Ok(())
            }
            ["drop", from, to] => self.world.drop_frames(node(from)?, node(to)?),
            ["disk", at, "hold"] => self.world.hold_disk(node(at)?, true),
            ["disk", at, "step"] => self.world.step_disk(node(at)?),
            ["disk", at, "flow"] => self.world.hold_disk(node(at)?, false),
            ["space", at, "full"] => self.world.fill_disk(node(at)?, true),
            ["space", at, "free"] => self.world.fill_disk(node(at)?, false),
            ["upgrade", at] => self.world.upgrade(node(at)?),
            ["disconnect", at, peer] => self.world.disconnect(node(at)?, node(peer)?),
            ["crash", at] => self.world.crash_by_hand(node(at)?),
            ["damage", at] => self.world.damage_by_hand(node(at)?),
            ["findings"] => return Ok(self.world.recovery_findings()),
            ["restart", at] => self.world.start_by_hand(node(at)?),
            ["answer", among, ms, ..] => {
                let among = among.split(',').map(node).collect::<Result<Vec<_>, _>>()?;
                let ms = ms.parse().map_err(|_| format!("`{ms}` is no number of milliseconds"))?;
                let request = self.request(&words[3..], line)?;
                self.tag += 1;
                let asked = self.world.ask(among[0], self.tag, request);
                asked.map_err(|violation| violation.to_string())?;
                let ran = self.world.run_among(&among, Span::millis(ms));
                ran.map_err(|violation| violation.to_string())?;
                let mut told = self.world.told(self.shard);
                told.retain(|line| line.contains(" answers "));
                return Ok(told);
            }
            ["ask", at, "as", earlier, ..] => {
                let earlier: u128 = earlier.parse().map_err(|_| format!("`{earlier}` is no number"))?;
                let mut request = self.request(&words[4..], line)?;
                let Request::Write {
                    write, dry_run: false, ..
                } = &mut request
                else {
                    return Err(format!("`{line}` is no write"));
                };
                write.id = RequestId(earlier);
                self.tag += 1;
                self.world.ask(node(at)?, self.tag, request)
            }
            ["ask", at, ..] => {
                let request = self.request(&words[2..], line)?;
                self.tag += 1;
                self.world.ask(node(at)?, self.tag, request)
            }
            _ => return Err(format!("`{line}` is no command of this language")),
        };
        done.map_err(|violation| violation.to_string())?;
        lines.extend(self.world.told(self.shard));
        Ok(lines)
    }

    fn descriptor(&self, shard: &str) -> Result<ShardDescriptor, String> {
        let shard: ShardId = shard.parse().map_err(|error| format!("{error}"))?;
        Ok(self.world.shard(shard).ok_or("nobody knows that shard")?.clone())
    }

    fn change(&self, shard: &str, changes: Vec<ReplicaChange>, id: RequestId) -> Result<Request, String> {
        let shard = self.descriptor(shard)?;
        Ok(Request::ChangeReplicas {
            shard: shard.id,
            epoch: shard.epoch,
            changes,
            id,
        })
    }

    fn request(&self, words: &[&str], line: &str) -> Result<Request, String> {
        let id = RequestId(u128::from(self.tag) + 1);
        Ok(match *words {
            ["get", key] => Request::Get {
                service: SERVICE.to_owned(),
                key: key.to_owned(),
            },
            ["put", key, ..] => {
                let document = line
                    .split_once(key)
                    .map(|(_, document)| document.trim())
                    .unwrap_or_default();
                Request::write(
                    Write {
                        service: SERVICE.to_owned(),
                        key: key.to_owned(),
                        id,
                        condition: Condition::Always,
                        change: Change::Put(Bytes::from(document.to_owned())),
                    },
                    None,
                )
            }
            ["schema", ..] => {
                let text = line
                    .split_once("schema")
                    .map(|(_, text)| text.trim())
                    .unwrap_or_default();
                let schema = NewSchema {
                    service: SERVICE.to_owned(),
                    text: text.replace(" | ", "\n"),
                    expected: 0,
                };
                Request::SetSchemas {
                    schemas: vec![schema],
                    allow_breaking: false,
                    because: String::new(),
                    dry_run: false,
                    id,
                }
            }
            ["split", shard, key, child] => {
                let shard: ShardId = shard.parse().map_err(|error| format!("{error}"))?;
                let epoch = self.world.shard(shard).ok_or("nobody knows that shard")?.epoch;
                Request::SplitShard {
                    shard,
                    epoch,
                    at: Position::new(SERVICE, key),
                    child: child.parse().map_err(|error| format!("{error}"))?,
                    id,
                }
            }
            ["add", shard, to, replica] => {
                let replica: ReplicaId = replica.parse().map_err(|error| format!("{error}"))?;
                let node = to.parse().map_err(|error| format!("{error}"))?;
                self.change(shard, vec![ReplicaChange::AddLearner { node, replica }], id)?
            }
            ["promote", shard, replica] => {
                let replica: ReplicaId = replica.parse().map_err(|error| format!("{error}"))?;
                self.change(shard, vec![ReplicaChange::Promote { replica }], id)?
            }
            ["promote", shard, replica, "for", victim] => {
                let replica: ReplicaId = replica.parse().map_err(|error| format!("{error}"))?;
                let victim: ReplicaId = victim.parse().map_err(|error| format!("{error}"))?;
                let remove = ReplicaChange::Remove { replica: victim };
                self.change(shard, vec![ReplicaChange::Promote { replica }, remove], id)?
            }
            ["remove", shard, replica] => {
                let replica: ReplicaId = replica.parse().map_err(|error| format!("{error}"))?;
                self.change(shard, vec![ReplicaChange::Remove { replica }], id)?
            }
            ["freeze", right, "into", left] => {
                let (right, left) = (self.descriptor(right)?, self.descriptor(left)?);
                Request::FreezeShard {
                    shard: right.id,
                    epoch: right.epoch,
                    into: left.id,
                    left_epoch: left.epoch,
                    id,
                }
            }
            ["merge", left, right] => {
                let (left, right) = (self.descriptor(left)?, self.descriptor(right)?);
                Request::MergeShards {
                    left: left.id,
                    left_epoch: left.epoch,
                    right: Box::new(right),
                    id,
                }
            }
            ["bump", shard] => {
                let shard = self.descriptor(shard)?;
                Request::BumpEpoch {
                    shard: shard.id,
                    epoch: shard.epoch,
                    id,
                }
            }
            ["thaw", right] => {
                let right = self.descriptor(right)?;
                let left = right.sealed.ok_or("that shard is not frozen")?.into;
                let proof = self.world.shard(left).ok_or("nobody knows the left shard")?.clone();
                Request::ThawShard {
                    shard: right.id,
                    proof: Box::new(proof),
                    id,
                }
            }
            ["transfer", shard, to] => Request::TransferLeader {
                shard: shard.parse().map_err(|error| format!("{error}"))?,
                to: to.parse().map_err(|error| format!("{error}"))?,
                dry_run: false,
            },
            _ => to_directory(words, id).ok_or_else(|| format!("`{line}` asks for nothing that is known"))?,
        })
    }
}

fn to_directory(words: &[&str], id: RequestId) -> Option<Request> {
    let start = |goal| Request::StartOp {
        goal,
        pace: None,
        protect_p99_us: None,
        because: String::new(),
        at: None,
        undoes: None,
        id,
        dry_run: false,
    };
    Some(match *words {
        ["user", name] => Request::Order {
            order: Order::CreateUser {
                name: name.to_owned(),
                role: Role::Viewer,
            },
            id,
            dry_run: false,
        },
        ["service", name] => Request::CreateService {
            name: name.to_owned(),
            replicas: 3,
            cuts: Vec::new(),
            dry_run: false,
            id,
        },
        ["drop", name] => Request::DropService {
            name: name.to_owned(),
            number: 0,
            dry_run: false,
            id,
        },
        ["ops"] => Request::ListOps { all: true },
        ["join", left, right] => start(Goal::Merge {
            left: left.parse().ok()?,
            right: right.parse().ok()?,
        }),
        ["replicas", count] => start(Goal::SetReplicas {
            of: Scope::Service(SERVICE.to_owned()),
            replicas: Some(count.parse().ok()?),
        }),
        ["leave", node] => start(Goal::Leave {
            node: node.parse().ok()?,
        }),
        ["users"] => Request::Question(Question::Users { name: None }),
        ["label", node, name] => Request::ChangeNode {
            node: node.parse().ok()?,
            change: NodeChange::Label([(name.to_owned(), Some("yes".to_owned()))].into()),
            id,
            dry_run: false,
        },
        ["history", shard] => Request::Question(Question::ShardHistory(shard.parse().ok()?)),
        _ => return None,
    })
}

fn begin(line: &str) -> Result<Runner, String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let (habits, words): (Vec<&str>, Vec<&str>) = words
        .iter()
        .partition(|word| ["sleeps", "conducts", "short-turns"].contains(word));
    let (count, cuts) = match words[..] {
        ["cluster", count] => (count, ""),
        ["cluster", count, cuts] => (
            count,
            cuts.strip_prefix("cuts=").ok_or("what follows the count is cuts=..")?,
        ),
        _ => return Err(String::from("a scenario begins with `cluster 3` or the like")),
    };
    let count: usize = count.parse().map_err(|_| format!("`{count}` is no number of nodes"))?;
    let cuts: Vec<&str> = cuts.split(',').filter(|cut| !cut.is_empty()).collect();
    let mut runner = Runner {
        world: World::manual(count, SERVICE, &cuts),
        shard: ShardId(1),
        tag: 0,
    };
    if habits.contains(&"conducts") {
        runner.world.allow_conductor();
    }
    if habits.contains(&"short-turns") {
        runner.world.shorten_turns();
    }
    if habits.contains(&"sleeps") {
        runner.world.allow_sleep();
    }
    for node in runner.world.nodes().to_vec() {
        runner.world.start_by_hand(node).map_err(|error| error.to_string())?;
    }
    runner.world.told(ShardId(1));
    Ok(runner)
}

/// The file as it should be: its comments and commands, and what they led to.
fn replay(text: &str) -> Result<String, String> {
    let mut runner: Option<Runner> = None;
    let mut out = String::new();
    for block in text.split("\n\n").filter(|block| !block.trim().is_empty()) {
        if !out.is_empty() {
            out.push('\n');
        }
        let mut lines = Vec::new();
        for line in block.lines().take_while(|line| line.trim() != "----") {
            writeln!(out, "{line}").expect("a string takes all");
            for command in line.split(';').map(str::trim) {
                if command.is_empty() || line.trim_start().starts_with('#') {
                    continue;
                }
                let told = match &mut runner {
                    None => {
                        runner = Some(begin(command)?);
                        Vec::new()
                    }
                    Some(runner) => runner
                        .command(command)
                        .map_err(|error| format!("`{command}`: {error}"))?,
                };
                lines.extend(told);
            }
        }
        if block.lines().any(|line| !line.trim_start().starts_with('#')) {
            writeln!(out, "----").expect("a string takes all");
        }
        for line in lines {
            writeln!(out, "{line}").expect("a string takes all");
        }
    }
    Ok(out)
}

#[test]
fn scenarios_go_as_they_are_told() {
    let folder = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/scenarios"));
    let mut files: Vec<PathBuf> = std::fs::read_dir(&folder)
        .expect("tests/scenarios is there")
        .map(|entry| entry.expect("a readable folder").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    files.sort();
    assert!(!files.is_empty(), "no scenarios in {}", folder.display());
    let update = std::env::var("ISX_UPDATE").is_ok_and(|value| value == "1")
        || std::env::var("ISX_GOLDEN").is_ok_and(|value| value == "write");
    let mut failures = Vec::new();
    for path in files {
        let name = path.file_name().expect("a file").to_string_lossy().into_owned();
        let text = std::fs::read_to_string(&path).expect("a readable file");
        match replay(&text) {
            Ok(is) if is == text => {}
            Ok(is) if update => std::fs::write(&path, is).expect("a writable file"),
            Ok(is) => {
                let at = is
                    .lines()
                    .zip(text.lines())
                    .position(|(a, b)| a != b)
                    .unwrap_or(is.lines().count().min(text.lines().count()));
                failures.push(format!(
                    "{name}, line {}: the file says\n    {}\nand it was\n    {}",
                    at + 1,
                    text.lines().nth(at).unwrap_or("(nothing)"),
                    is.lines().nth(at).unwrap_or("(nothing)")
                ));
            }
            Err(error) => failures.push(format!("{name}: {error}")),
        }
    }
    assert!(
        failures.is_empty(),
        "{}\nreview and accept with: ISX_UPDATE=1 cargo test --workspace --test sim scenarios",
        failures.join("\n")
    );
}
