//! What each finding of `isxctl health` means, and what to do about it.
use isx_protocol::waits::WaitCode;

/// Every code, with what it means.
pub const CODES: [(&str, &str); 75] = [
    (
        "WRITES_LOST",
        "A shard elected a leader that lacks committed entries, so acknowledged writes are missing. The cause is an \
         undetected older disk image, or `isxd accept-loss`. The replica that noticed has stopped and keeps its data. \
         Stop its node, export its entities with `isxd inspect`, and rewrite the missing ones. Then run `isxctl node \
         replace OLD --with NEW`. If the shard has no quorum left, export from each of its nodes and import into a \
         new cluster.",
    ),
    (
        "REPLICAS_DIFFER",
        "A shard's replicas hold different rows and no majority agrees, so isx repairs none of them. The cause is \
         faulty memory or disks on several machines, or a bug in isx. Copy the data directory of every replica first. \
         `isxctl shard verify SHARD` shows the first difference; compare those entities with the application's \
         records. Please report it.",
    ),
    (
        "ENTRY_BLOCKED",
        "A replica cannot apply a log entry, because of a bug in isx or because this build cannot decode it. The \
         entry was rolled back and the replica serves nothing; the node's other shards continue. If another replica \
         applied the entry, replace this one: `isxctl shard move SHARD --from NODE --to OTHER`. Otherwise the shard \
         is unavailable until you run `isxctl shard skip-entry` with the values in the finding, which discards the \
         entry's effect. Please report it.",
    ),
    (
        "REPLICA_DAMAGED",
        "A row fails its checksum, usually because of a faulty disk, and no healthy replica is available to rebuild \
         from. The damaged row is never returned; other rows are still served. Start the nodes that hold the other \
         replicas. Without one of them, restore a backup.",
    ),
    (
        "REPLICA_QUARANTINED",
        "A replica is damaged or differs from the majority, and serves nothing. isx replaces it automatically, and \
         deletes it once the other replicas are verified. If the finding recurs, check the node's disk and memory, and replace it \
         with `isxctl node replace`.",
    ),
    (
        "LOG_RECOVERING",
        "A node's log may lack writes that the node acknowledged, usually because a power cut tore its last record. Its replicas take \
         part again when the other voters have answered, because one of those may hold the only intact copy. Start the nodes that the \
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
        "DATA_DELETED",
        "The files of a running node were deleted, moved, replaced or truncated. The node still has them open, and loses its replicas when it stops. \
         It hands over its leaderships, its replicas move if another node is free, and a shard refuses writes if all its voters are \
         affected. If the files were only moved within their file system, move them back. Otherwise take a backup now, before \
         any node stops. Then replace the affected nodes one by one. \
         If a shard has no other replicas, restore the backup into a new cluster.",
    ),
    (
        "LOSS_ACCEPTED",
        "An operator ran `isxd accept-loss`, so the named shards may lack their latest acknowledged writes. The cluster refuses the \
         voters that were missing, unless another shard needs them for its majority. Export their \
         entities with `isxd inspect --export SERVICE --assume-committed`, and write again what the cluster lacks. Then run `isxctl \
         node replace OLD --with NEW`. The finding ends when those voters have left and the node has run for an hour.",
    ),
    (
        "LOG_RECOVERED",
        "A node started with a log that may have lacked its last writes, and has caught up with the other voters. After a power cut this \
         needs no action; otherwise check the node's disk. This is a note. It expires after an hour, or with a restart.",
    ),
    (
        "VERIFY_INCOMPLETE",
        "A running node did not respond to two consecutive comparisons of a shard's replicas, usually because its \
         disk is very slow. Damage on that node can go unnoticed, and a quarantined replica is not rebuilt until a \
         comparison completes. Check the disk with `isxctl doctor --node NODE`. The leader retries automatically; \
         `isxctl shard verify SHARD` retries immediately.",
    ),
    (
        "SHARD_NO_QUORUM",
        "No majority of the shard's voters is reachable, so it refuses reads and writes. Acknowledged writes are safe \
         while the disks are intact. Start or reconnect the missing nodes. If most of the disks are permanently lost, \
         `isxctl recover plan --lost NODES` shows what is left. If the directory has no majority either, stop the other \
         nodes and name them in `isxctl recover`.",
    ),
    (
        "RESTORE_UNFINISHED",
        "A restore or a recovery is running, or was interrupted. Its shards do not serve until all data is loaded. If it is not running, \
         repeat the command that started it: it continues where it stopped.",
    ),
    (
        "CLUSTER_RETIRED",
        "A standby was promoted in this cluster's place, so this cluster serves nothing. Send applications to the successor, and stop \
         these nodes. If the successor will not take over, stop its nodes. `isxctl standby abort SUCCESSOR --from DEST` then lets this \
         cluster serve again, without the successor's writes.",
    ),
    (
        "BACKUP_OVERDUE",
        "The last complete backup is older than its `--max-age`, which is 26 hours by default, or the cluster is that old and has no \
         backup. Check the timer that takes backups, and the log of its service. The next backup clears this finding. For a cluster \
         that needs no backups, run `isxctl backup set --max-age off`.",
    ),
    (
        "BACKUP_FAILED",
        "The latest `backup create`, `backup verify` or `backup prune` at one of the destinations has failed. \
         The finding quotes the error. Correct its cause and run the same command again: its success clears the finding. If you no longer use \
         that destination, run `isxctl backup forget DEST`.",
    ),
    (
        "BACKUP_BEHIND",
        "The latest time to which the continuous backup can restore is more than a minute old, so a lost cluster would lose the writes \
         since then. The finding quotes the collector's last error, which names an unavailable shard or the destination. Start \
         `isxctl backup follow` again if it has stopped: it continues without a gap while the shards still have their journals. To end \
         continuous backup, run `isxctl backup unfollow`.",
    ),
    (
        "STANDBY_BEHIND",
        "The data of this standby is more than a minute old. Check that `isxctl standby follow` runs for this cluster, and that \
         `isxctl backup follow` runs for its source; `isxctl backup list` shows how far the destination reaches. If the source is \
         lost, run `isxctl standby promote`.",
    ),
    (
        "SHARD_NO_LEADER",
        "The shard has a quorum but no leader, so requests wait. An election after a restart or drain usually takes \
         under a second; the finding becomes critical after five seconds. If it persists, check the links for packet \
         loss (`isxctl node show NODE`), then the logs. Shards whose replicas are being created or removed also \
         appear here.",
    ),
    (
        "SHARD_NOT_APPLYING",
        "A replica has applied none of its committed entries for over five seconds. If it is the leader, requests \
         wait. Its disk or a checkpoint may be stalled. Run `isxctl why SHARD`, then `isxctl doctor --node NODE`.",
    ),
    (
        "SHARD_STANDS_STILL",
        "A shard has refused reads and writes for over five seconds, because it is frozen for a stalled merge or \
         service drop. It thaws automatically once the left shard confirms that the merge is aborted; otherwise both \
         could serve the same keys. Usually the left shard has no leader: start its nodes. `isxctl shard thaw SHARD` \
         requests the abort immediately and prints the result. A drop that does not finish within ten seconds reopens \
         its shards.",
    ),
    (
        "DISK_FULL",
        "Free space on a node's disk is below the reserve. The node serves reads and deletes, and refuses other \
         writes (ISX-1601). Free some space, or add a node and run `isxctl rebalance start`. The finding then clears \
         automatically.",
    ),
    (
        "DATA_MISSING",
        "A node tried to start and found no data. If its volume is not mounted, mount it and start the node. If the disk is lost, \
         run `isxctl node add --replaces NODE` and join the host again. If a shard has lost the majority of its disks, use `isxctl \
         recover`. The other nodes keep this finding until the node connects or they restart.",
    ),
    (
        "ADDRESS_UNREACHABLE",
        "A node connects to its peers, but they cannot connect to the address that it advertises. A member keeps its previous \
         address, and a new node receives no replicas. Correct `node.advertise` and restart the node, or allow UDP to that address.",
    ),
    (
        "ADDRESS_CHANGED",
        "A node has a new address that the directory has not recorded, usually because the nodes have all moved and cannot find \
         each other. Put the new addresses into `bootstrap.nodes` on every node, and restart them.",
    ),
    (
        "PATH_MTU",
        "The network between two nodes passes small datagrams, but drops those of 1,200 bytes, which is the least that QUIC \
         needs. The usual cause is a tunnel or an overlay network. Raise the MTU of every link on the path to at least 1,280.",
    ),
    (
        "PACKET_LOSS",
        "More than 5 % of the packets between two nodes have been lost for several seconds. Requests get slow, and leaders may \
         change. The finding names the node that has the most such paths. Look for drops with `ip -s link` and `netstat -su` on \
         it, and check its cable, switch port and firewall.",
    ),
    (
        "NODE_DOWN",
        "The node answered neither isxctl nor its peers. Its shards stay available while they have a quorum. The finding gives \
         the cause as far as it is known. Start `isxd` on it; the node catches up automatically. If it is permanently lost, run \
         `isxctl node add --replaces NODE`.",
    ),
    (
        "NODE_CRASHED",
        "A node was killed, lost its host, or stopped for a fault in the last hour, and has started again. This is a note, or a \
         warning while the node keeps crashing. `isxctl node show NODE` lists up to 20 such exits. The kernel's log shows \
         whether it ran out of memory. A clean restart clears the record.",
    ),
    (
        "NODE_STALLED",
        "The operating system kept a node from running for a large part of the time, so the requests of its shards are slow. The usual \
         causes are a CPU quota, an overloaded hypervisor and swapping. The finding becomes a note after a minute, and ends after ten.",
    ),
    (
        "LINK_FLAPS",
        "A node has lost and regained contact with its peers at least three times, without a restart. Each time, writes to the shards \
         that it leads pause. Check its cable, switch port and firewall. The finding becomes a note after a minute, and ends after ten.",
    ),
    (
        "LINK_SLOW",
        "Round trips between a node and its peers take at least 200 ms longer than they did before. The usual cause is a congested \
         link. Find what else uses it, and run `isxctl op pause` for any operation that moves replicas.",
    ),
    (
        "TASK_FAILING",
        "A node keeps retrying something, such as a snapshot, the export of spans or loading its configuration file. The finding \
         quotes the last error, and ends with the first success.",
    ),
    (
        "CHECK_FAILED",
        "A check of `isxctl doctor` fails. This is a warning if the node is running out of file descriptors, and otherwise a note. A \
         cluster on loopback addresses gets no such notes.",
    ),
    (
        "NODE_UNREACHABLE_HERE",
        "A node answers its peers, but not the machine that runs isxctl. The cluster is not affected, so this is a note. \
         Requests from this machine go through the other nodes. Check its firewall, VPN and DNS.",
    ),
    (
        "NODE_PENDING",
        "A host has shown a join token, and waits for approval. If you expect it, run `isxctl node approve NODE`. Otherwise run \
         `isxctl node reject NODE`. This is a note and does not affect health.",
    ),
    (
        "NODE_NOT_STARTED",
        "A host has joined, but its node has never connected. Start isxd on it. If it will not be used, run `isxctl node forget \
         NODE`. This is a note and does not affect health.",
    ),
    (
        "NODE_REFUSED",
        "The node's disk was wiped, restored or cloned, and lacks acknowledged writes. Its votes could undo commits, \
         so the other nodes reject it. Move its files away, run `isxctl node add --replaces NODE`, and join its host again.",
    ),
    (
        "QUOTA_REACHED",
        "A service has reached its quota. It serves reads and deletes, and its handlers go on. Other writes are refused \
         (ISX-1601), and messages that would add to it wait. Other services continue. Delete entities, or raise the quota with \
         `isxctl quota set`. Retained history counts too, also that of deleted entities. Shorten it with \
         `isxctl service set --keep-history` or `--history-max`.",
    ),
    (
        "HISTORY_SHORT",
        "A service's history has reached `--history-max`, so its oldest versions go before `--keep-history` has passed. Raise the \
         first or lower the second with `isxctl service set`.",
    ),
    (
        "QUOTA_NEAR",
        "A service uses 90 % of its quota or more. Delete entities and shorten any retained history, or raise the quota with \
         `isxctl quota set`, before its writes are refused.",
    ),
    (
        "DISK_SLOW",
        "A disk write took half a second or longer. Check for a failing disk, another process using it, or a full \
         write cache. The node transfers its leaders to nodes with healthy disks, if there are any. It can lead again \
         after ten seconds of fast syncs; this period grows with each recurrence.",
    ),
    (
        "DISK_SHORT",
        "Free space on a node's disk is close to the reserve. isx moves leaders, then replicas, to nodes that have \
         space. Free some space, or add a node and run `isxctl rebalance start`. The finding clears when 1 GiB is \
         free.",
    ),
    (
        "SHARD_UNDER_REPLICATED",
        "A replica is unreachable. The shard still has a quorum, but tolerates fewer failures. Start or reconnect the node. \
         Otherwise isx rebuilds the replica on another eligible node after `heal-after` (see `isxctl cluster show`).",
    ),
    (
        "SHARD_BEHIND",
        "A replica is more than 2,000 log entries behind its leader and is catching up. This is normal after a \
         restart. If it persists, check the node's disk and network.",
    ),
    (
        "SHARD_FROZEN",
        "An operator ran `isxctl shard freeze`: the shard serves reads and refuses writes. Wait until the time in the \
         finding, or run `isxctl shard thaw SHARD`. A planned promotion freezes its source too: do not thaw that \
         cluster, or two would take writes.",
    ),
    (
        "RULE_UNMET",
        "A placement rule needs more nodes or zones than the cluster has, so its shards are less protected than it states. Add \
         nodes with `isxctl node add`, or change the rule with `isxctl rule set` or `isxctl rule rm`.",
    ),
    (
        "KEYS_WITHOUT_SHARD",
        "A range of keys belongs to no shard. Versions up to 0.2.0 could give a new shard the id of another one, in a cluster that \
         began with 1,000 shards or more. After such a split the entities are still on the disks of the nodes that held the \
         left half, so keep those nodes and their data. To serve the keys again, stop all nodes, and name all of them in `isxctl recover`. It \
         moves the data, with those entities, to a new cluster. That works while one of those nodes \
         still has the left half; otherwise the range comes from a backup. A service that was created without shards needs --allow-gaps. \
         isx withholds this finding while any node does not answer, because that node may hold the missing shard.",
    ),
    (
        "SHARD_AT_RISK",
        "A replica is quarantined and another is down, so the shard commits only with the quarantined one. That replica stores \
         up to 20,000 entries or 64 MiB; REPLICA_QUARANTINED shows how full it is. Then writes are refused, and reads \
         continue. isx replaces the replica at once if a node is free. Otherwise start the missing node or add one, or the \
         repair waits for `heal-after`.",
    ),
    (
        "SHARD_ONE_COPY",
        "The shard has one replica. It is unavailable while that node is down, and a disk failure loses its data. \
         This is a note and does not affect health. To add replicas, run `isxctl shard set-replicas --service SERVICE \
         3`. A placement rule that sets the number overrides that, so check `isxctl rule list` too.",
    ),
    (
        "INDEX_UNBUILT",
        "A schema added or changed an index, an aggregate or a relation, and the cluster is rebuilding it. Until then, \
         `list --where` reports a partial result and exits with 10, and aggregates may be incomplete. A frozen shard or \
         a parked message delays the rebuild. Before an upgrade is finalized, run `isxctl index rebuild INDEX`.",
    ),
    (
        "OPERATION_BLOCKED",
        "An operation cannot proceed. `isxctl op show OP` lists each blocker and a command to resolve it. The \
         operation then continues automatically.",
    ),
    (
        "OPERATION_PAUSED",
        "An operator paused an operation; `isxctl why OP` shows who. It starts no new steps until `isxctl op resume \
         OP`. This is a note and does not affect health.",
    ),
    (
        "OPERATIONS_UNKNOWN",
        "The directory's leader did not respond in time, so the state of operations is unknown. Retry. If it \
         persists, check the load and disk of the node that leads `s-0` with `isxctl node show NODE`.",
    ),
    (
        "CLOCKS_DIFFER",
        "The wall clocks of two nodes differ by more than two seconds. Write ordering and TTLs are unaffected. \
         Timestamps and the expiry of certificates, tokens, pins and maintenance windows do use wall clocks. \
         Synchronize them, for example with NTP.",
    ),
    (
        "MESSAGES_LATE",
        "A message has been pending for over 30 seconds, because the receiver's shard has no leader or is unreachable \
         from the sender's, or because the receiver's inbox, disk or quota is full. `isxctl why SERVICE/KEY` of a sender \
         says which. The age starts again when the sender's shard changes its leader. Delivery resumes automatically, in order and without loss. `isxctl activity list --state \
         pending --older-than 30s` lists the affected pairs.",
    ),
    (
        "MESSAGES_PARKED",
        "`isxctl activity list --state parked` lists the affected pairs. If an operator paused delivery, messages \
         queue until `isxctl activity unpark`. A message that its receiver refused is kept too, unless the sender \
         handles or drops the refusal. It does not block later ones. `isxctl activity show` gives the reason. Fix it and run \
         `activity retry`, or discard a message with `activity skip`.",
    ),
    (
        "CALLER_THROTTLED",
        "A caller exceeds its quota, or a node's limit on requests per second (`network.caller_rate`), connections or bytes in flight. Excess \
         requests are refused as busy and change nothing. Other callers are unaffected. `isxctl why caller/NAME` \
         names the limit. Slow the caller down, or raise the limit.",
    ),
    (
        "WAIT_LONG",
        "A node or shard has made no progress for unusually long, and no other finding explains it. The usual cause \
         is a slow link or disk. `isxctl why OBJECT` shows what it is waiting for.",
    ),
    (
        "LINK_DOWN",
        "Two nodes respond to isxctl but are not connected to each other. The cause is a network partition, a \
         firewall or a recent start. Allow UDP between them on the port of `node.listen`. The finding quotes the last \
         attempt to connect. Both nodes give their leaderships to others, so shards keep serving and moving.",
    ),
    (
        "SETTINGS_DIFFER",
        "A setting has different values on different nodes. If that is not intended, correct their configurations, and run \
         `isxctl node restart`. A node without `http.listen` serves no metrics, probes or HTTP clients. This is a note and does \
         not affect health.",
    ),
    (
        "VERSION_SKEW",
        "Nodes run different versions, which is expected only during an upgrade. Finish the upgrade; `isxctl upgrade \
         status` lists the versions.",
    ),
    (
        "UPGRADE_NOT_FINALIZED",
        "Every node runs a version that supports a higher feature level than the cluster uses. The features and fixes of that \
         level are off, and you can still go back to the previous version. Run `isxctl upgrade finalize` when you no longer need to.",
    ),
    (
        "NODE_LEADERLESS",
        "A node sees no leader for some of its shards, although other nodes do. It is partitioned from the majority, \
         or an election is in progress. Check its links with `isxctl node show NODE`.",
    ),
    (
        "CERTIFICATE_ENDS",
        "A certificate expires within a month or a third of its lifetime, whichever is shorter, or a node failed to \
         renew its own. `isxctl cert status` lists the certificates. Nodes renew automatically through a node that \
         holds the CA key (`tls.ca_key`), so make sure that one is running. Clients renew with `isxctl cert renew`.",
    ),
    (
        "CERTIFICATE_FILES",
        "A node's certificate, key or CA file changed on disk and is invalid or incomplete. The node keeps using the \
         credentials it had loaded, but cannot restart. Install the correct files; it reloads them within seconds.",
    ),
    (
        "CA_ROTATION_UNFINISHED",
        "The nodes trust two CAs. Renew the clients' certificates, then run `isxctl cert rotate-ca --finish`. This is a note and does \
         not affect health.",
    ),
    (
        "TOKEN_EXPIRED",
        "A gateway has refused a client whose bearer token has expired. Create a new token with `isxctl token create --http`, \
         and give it to that client. Each node remembers expired tokens until it restarts.",
    ),
    (
        "TOKEN_EXPIRES",
        "A client uses a bearer token that is in the last sixth of its lifetime. Create a new token with `isxctl token create \
         --http`, give it to that client, and run `isxctl token revoke` for the old one.",
    ),
    (
        "NO_WORKER",
        "Messages wait for a handler, and no worker has pulled for it in the last five seconds. They stay in their inboxes, in \
         order. Start a worker. If one is running, check that it registers this handler, reaches the cluster, and has the role \
         writer for the whole service. `isxctl handler list` shows the backlog.",
    ),
    (
        "HANDLER_FAILING",
        "A message has waited for a handler for over a minute, and an attempt has failed meanwhile. The finding quotes the last error. \
         If the lease expired, a worker hangs or is too slow for the handler's `timeout`. The cluster keeps retrying.",
    ),
    (
        "HANDLER_PARKED",
        "A handler has failed all its attempts at some messages. Each blocks the later messages of its own entity, unless the \
         handler has `parked = \"pass\"`. `isxctl handler parked SERVICE` lists the entities and their errors. Fix the cause \
         and run `isxctl handler retry SERVICE`, or refuse the messages with `isxctl handler skip SERVICE`.",
    ),
    (
        "SCHEMA_MISREAD",
        "A stored schema has a condition or a schedule that does not mean what it seems to say. For example, `a != x and n > 0` \
         compares `a` with one long text. The cluster keeps that meaning. Save the output of `isxctl schema show SERVICE`, and \
         pass it to `isxctl schema apply`, which stores what the text says or names what to write.",
    ),
    (
        "SIGNERS_FEW",
        "Fewer than two nodes that hold the CA key (`tls.ca_key`) are reachable. With none, joins and renewals wait, \
         and nodes drop out as their certificates expire. Start the missing signers, or add one: copy ca.key (mode \
         0600) next to its isxd.toml, set `ca_key = \"ca.key\"` under [tls], run `isxd check-config`, and restart it.",
    ),
    (
        "NODE_FINDING",
        "A node reports a problem that has no code of its own. Read the finding's text and run `isxctl node show \
         NODE`.",
    ),
];

/// Findings of a node about lost or unverified data. Their explanation is the next step.
pub const OF_RECOVERY: [&str; 6] = [
    "WRITES_LOST",
    "DATA_DELETED",
    "LOSS_ACCEPTED",
    "LOG_RECOVERING",
    "LOG_UNVERIFIED",
    "VERIFY_INCOMPLETE",
];

/// Findings that nodes report as waits under another word.
pub const AS_WAITS: [(&str, WaitCode); 7] = [
    ("NODE_DOWN", WaitCode::NodeSilent),
    ("SHARD_NO_QUORUM", WaitCode::NoQuorum),
    ("SHARD_NO_LEADER", WaitCode::Election),
    ("SHARD_NOT_APPLYING", WaitCode::Apply),
    ("SHARD_STANDS_STILL", WaitCode::Sealed),
    ("SHARD_FROZEN", WaitCode::Frozen),
    ("MESSAGES_LATE", WaitCode::Messages),
];

/// The wait that a finding is reported as.
pub fn wait_of(finding: &str) -> Option<WaitCode> {
    let renamed = AS_WAITS
        .iter()
        .find(|(known, _)| *known == finding)
        .map(|(_, wait)| *wait);
    renamed.or_else(|| WaitCode::ALL.iter().copied().find(|wait| wait.word() == finding))
}

/// Every code, with what it means.
pub fn codes() -> &'static [(&'static str, &'static str)] {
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
