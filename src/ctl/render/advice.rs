//! What each finding of `isxctl health` means, and what to do about it.
use isx_protocol::waits::WaitCode;

/// Every code, with what it means.
pub(crate) const CODES: [(&str, &str); 38] = [
    (
        "WRITES_LOST",
        "A shard elected a leader that lacks committed entries, so acknowledged writes are missing from it. The cause is an older disk \
         image that no peer could recognise, or `isxd accept-loss`. The replica that noticed has stopped and keeps its data. Stop its \
         node, export its entities with `isxd inspect`, and write again what the cluster lacks. Then replace the node: \
         `isxctl node replace`. If the shard has no quorum left, export from each of its nodes and import into a new cluster.",
    ),
    (
        "REPLICAS_DIFFER",
        "The copies of a shard hold different rows and no majority of them agrees, so nobody can say which is right. Nothing \
         was changed. `isxctl shard verify` shows where they begin to differ; compare those entities with what the \
         application knows, and keep a backup of all copies.",
    ),
    (
        "ENTRY_BLOCKED",
        "A copy of a shard can't apply an entry of its log: applying it failed in isx itself, or this build can't read it. All that \
         it did was taken back. The copy serves nothing; the node's other shards go on. If another copy could apply the entry, \
         that one leads, and this one is best replaced; report the entry. If no copy can, the shard stands still until the entry is \
         left out: `isxctl shard skip-entry`, with what the finding names. What the entry would have done is lost then.",
    ),
    (
        "REPLICA_DAMAGED",
        "A row of a copy fails its checksum, and the shard has no other sound copy that could take this one's place. The row \
         is never returned; all others are served. Bring the nodes with the other copies back, or restore from a backup.",
    ),
    (
        "REPLICA_QUARANTINED",
        "A copy is damaged or differs from most others of its shard. It serves nothing and is not counted on; once the other \
         copies have been read from end to end it is removed and made again under a new id, without a hand. If it comes \
         back, look at that node's disk and memory.",
    ),
    (
        "LOG_RECOVERING",
        "A node's log may lack writes that the node acknowledged, usually because a power cut tore its last record. Its replicas take \
         part again when the other voters have answered, because one of those may hold the only sound copy. Start the nodes that the \
         finding names; the rest is automatic. If one of them will never return, stop the recovering node, run `isxd accept-loss --yes` \
         on its host, and start it again. Writes that only the missing node holds are then lost, so replace that node and never \
         start it again.",
    ),
    (
        "LOG_UNVERIFIED",
        "A node's log may lack its last writes, and some of its shards have no other voter to restore them from. A write that a power cut \
         tore was never acknowledged, so nothing is lost in that case. If there was no power cut, check the disk and the last writes to \
         those shards. The finding expires after an hour, or with a restart.",
    ),
    (
        "LOG_RECOVERED",
        "A node started with a log that may have lacked its last writes, and has caught up with the other voters. After a power cut this \
         needs no action; otherwise check the node's disk. This is a note. It expires after an hour, or with a restart.",
    ),
    (
        "VERIFY_INCOMPLETE",
        "Two comparisons of a shard's replicas in a row ended without the answer of a running node. Damage on that node can go unnoticed, \
         and a quarantined replica is not replaced until a comparison completes. Check the node's disk with `isxctl doctor`. The leader \
         retries automatically; `isxctl shard verify` retries at once.",
    ),
    (
        "SHARD_NO_QUORUM",
        "Fewer than a majority of the shard's voters answer. It refuses writes and linearizable reads until enough of them are \
         back; nothing that was acknowledged is lost as long as their disks are. Start the nodes that are down.",
    ),
    (
        "SHARD_NO_LEADER",
        "Enough voters of the shard answer and none of them leads. Each restart and each drain brings an election, which usually takes \
         less than a second; requests wait for it. It is a warning at first, and critical after five seconds: look at the links \
         between the nodes (`isxctl node show`) and at their logs. A shard whose copies are being made or removed is listed here too.",
    ),
    (
        "SHARD_NOT_APPLYING",
        "A copy of the shard has committed entries and has applied none of them for over five seconds. Requests that it leads wait. \
         Its disk may hang, or a checkpoint: `isxctl why` follows the cause, and `isxctl doctor` measures the disk.",
    ),
    (
        "SHARD_STANDS_STILL",
        "A shard has served nothing for over five seconds, because it was frozen for a merge that does not come about, or for a \
         drop of its service. A merge is given up by the frozen shard itself after five seconds, once the shard that was to take \
         it over has confirmed that the merge can't happen any more: without that both could serve the same keys. The finding \
         says what is in the way; the shard goes on asking by itself. Bring the nodes of that other shard back. \
         `isxctl shard thaw` asks at once and prints the answer. A drop that does not end within ten seconds opens its shards again.",
    ),
    (
        "DISK_FULL",
        "Free space on a node's disk fell below its reserve: the node takes deletes and answers reads, and refuses other \
         writes (ISX-1601). It clears by itself when there is room again.",
    ),
    (
        "DISK_SLOW",
        "A write on a node's disk took half a second or longer. While another node's disk is well, this one hands over what it leads and gets nothing back until its syncs have been short for a while: ten seconds at first, longer each time it becomes slow again. Where all disks are slow nobody hands over. Look at the disk, and at who else uses it.",
    ),
    (
        "DISK_SHORT",
        "Free space on a node's disk is near its reserve. Leaderships leave the node for others that have room, and then its copies, where there is a node that can take them. It ends by itself when there is 1 GiB free.",
    ),
    (
        "NODE_DOWN",
        "The node did not answer in time. Its shards go on while a majority of their copies does. Start it again: it catches \
         up by itself.",
    ),
    (
        "NODE_REFUSED",
        "The node's disk has lost writes that the node had acknowledged: it was emptied, or restored from an older state. Its votes could \
         undo commits, so the other nodes refuse it. Let its host join as a new node, then `isxctl node replace`.",
    ),
    (
        "SHARD_UNDER_REPLICATED",
        "A copy of the shard does not answer; a majority does, so the shard serves. Fewer further nodes may be lost.",
    ),
    (
        "SHARD_BEHIND",
        "A copy of the shard is more than two thousand entries behind its leader and is catching up.",
    ),
    (
        "SHARD_FROZEN",
        "An operator froze the shard (`isxctl shard freeze`): it answers reads and refuses writes. It ends by itself at the time that \
         the finding names, and at once with `isxctl shard thaw`.",
    ),
    (
        "SHARD_ONE_COPY",
        "The shard has a single copy. While its node is down the shard serves nothing, and what its disk loses is lost. This is a note \
         and not a warning: a service has as many copies as it was given. `isxctl shard set-replicas` gives it more.",
    ),
    (
        "INDEX_UNBUILT",
        "A schema added an index to a service that has entities. Those have no entry until the index is built, so a look-up by it may \
         miss them: `list --where` says that it is partial and ends with 10. Build it: `isxctl index rebuild`.",
    ),
    (
        "OPERATION_BLOCKED",
        "An operation is blocked. The finding names what stands in its way, and `isxctl op show` all of it with a command for \
         each. The operation continues by itself when that is gone.",
    ),
    (
        "OPERATION_PAUSED",
        "An operator paused an operation. It begins nothing new until `isxctl op resume`; `isxctl why` names who paused it.",
    ),
    (
        "OPERATIONS_UNKNOWN",
        "The directory has a leader that did not answer in time, so it is not known whether an operation is under way or blocked. Ask \
         again; if it lasts, look at the load and the disk of the node that leads `s-0`.",
    ),
    (
        "CLOCKS_DIFFER",
        "The wall clocks of two nodes are more than two seconds apart. No order and no time to live depends on them, but the ends of \
         certificates, tokens, pins and maintenance do, and times in logs and listings mislead. Synchronize them, with NTP for example.",
    ),
    (
        "MESSAGES_LATE",
        "A message between two entities has waited longer than half a minute, although nobody stopped it. Its receiver's shard \
         has no leader or can't be reached from the sender's. It arrives by itself when that is over; nothing is lost and \
         nothing overtakes it.",
    ),
    (
        "MESSAGES_PARKED",
        "Somebody stopped the sending from one entity to another: the messages are kept, new ones of the same pair wait behind \
         them, and `isxctl activity unpark` lets them go on. Or a receiver refused messages whose sender's schema says that such are \
         parked: `isxctl activity show` says why; mend the cause, then `activity retry` sends them again, or `activity skip` \
         gives one up. Those hold up nothing.",
    ),
    (
        "CALLER_THROTTLED",
        "A caller is over one of its limits at a node: requests per second (`network.caller_rate`), or bytes in flight. What is over is \
         refused as busy, and changes nothing. Other callers are not affected. Slow the caller down, or raise the limit.",
    ),
    (
        "WAIT_LONG",
        "Something has waited, without progress, for longer than it does in a healthy cluster, and no other finding covers it. \
         `isxctl why` says what it waits for, and what ends the wait.",
    ),
    (
        "LINK_DOWN",
        "Two nodes that both answer this program have no connection to each other: a cut, a firewall, or one of them has \
         just started.",
    ),
    (
        "VERSION_SKEW",
        "Nodes run different versions. That is as it should be during an upgrade and at no other time.",
    ),
    (
        "NODE_LEADERLESS",
        "A node sees no leader for some of its shards, although others may. It is cut off from the majority, or an election \
         is under way.",
    ),
    (
        "CERTIFICATE_ENDS",
        "A certificate in use ends within a month, or within a third of its life where that is less, or a node could not \
         renew its own. Nodes renew theirs by themselves with the help of a node that holds the authority's key (tls.ca_key): \
         start one that does. Clients are renewed by their holders: `isxctl cert renew`. `isxctl cert status` shows all.",
    ),
    (
        "CERTIFICATE_FILES",
        "Certificate, key or authority of a node were changed on its disk and can't be used; it goes on with what it had, and \
         would not start again. Put the right files in their place: they are read again by themselves.",
    ),
    (
        "SIGNERS_FEW",
        "Hosts join, and certificates are renewed, at nodes that hold the authority's key (`tls.ca_key`). Fewer than two of them \
         answer: when the last one is gone, joins and renewals wait, and nodes whose certificates end drop out. Start the \
         others, or let another node take over: copy ca.key beside its isxd.toml, add `ca_key = \"ca.key\"` to its [tls], \
         run `isxd check-config`, restart it.",
    ),
    (
        "NODE_FINDING",
        "Something that a node found out about itself; its own words say what.",
    ),
];

/// Findings of a node about lost or unverified data. Their explanation is the next step.
pub(crate) const OF_RECOVERY: [&str; 4] = ["WRITES_LOST", "LOG_RECOVERING", "LOG_UNVERIFIED", "VERIFY_INCOMPLETE"];

/// Findings that nodes report as waits under another word.
pub(crate) const AS_WAITS: [(&str, WaitCode); 7] = [
    ("NODE_DOWN", WaitCode::NodeSilent),
    ("SHARD_NO_QUORUM", WaitCode::NoQuorum),
    ("SHARD_NO_LEADER", WaitCode::Election),
    ("SHARD_NOT_APPLYING", WaitCode::Apply),
    ("SHARD_STANDS_STILL", WaitCode::Sealed),
    ("SHARD_FROZEN", WaitCode::Frozen),
    ("MESSAGES_LATE", WaitCode::Messages),
];

/// The wait that a finding is reported as.
pub(crate) fn wait_of(finding: &str) -> Option<WaitCode> {
    let renamed = AS_WAITS
        .iter()
        .find(|(known, _)| *known == finding)
        .map(|(_, wait)| *wait);
    renamed.or_else(|| WaitCode::ALL.iter().copied().find(|wait| wait.word() == finding))
}

/// Every code, with what it means.
pub(crate) fn codes() -> &'static [(&'static str, &'static str)] {
    &CODES
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_code_is_there_once_with_an_explanation() {
        let names: BTreeSet<&str> = CODES.iter().map(|(code, _)| *code).collect();
        assert_eq!(names.len(), CODES.len());
        assert!(CODES.iter().all(|(_, text)| text.len() > 40 && text.ends_with('.')));
    }
}
