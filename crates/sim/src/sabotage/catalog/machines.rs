//! Deliberate bugs of groups that move between machines, and what each one causes.

bugs! {
    /// machines that have lost their disks create a second, empty group
    "founded-twice": Machines, seed 1;
    /// a restore leaves two clusters, because it does not wait for replaced servers that it cannot reach
    "restored-beside-old-majority": Machines, seed 8;
    /// a restore leaves two clusters, because the group was recovered on its one silent machine
    "restored-beside-recovery": Machines, seed 38;
    /// two restores at once leave two clusters
    "other-restore-forgotten": Machines, seed 725;
    /// a restore leaves two clusters, because it follows a restore that still waits for the old cluster
    "unfinished-restore-forgotten": Machines, seed 11;
    /// two restores at once on empty machines leave two clusters
    "restored-without-witnesses": Machines, seed 1_341_002_239;
    /// old machines that return after a restore on empty machines keep their cluster
    "unknown-cluster-goes-on": Machines, seed 4;
    /// a parent keeps its log forever after its child was restored or recovered
    "successor-releases-nothing": Machines, seed 1;
    /// a restore replaces a parent that has the only copy of its child's keys
    "parent-restored-in-takeover": Machines, seed 24;
    /// the machines of a child set the only copy of its keys aside, because the parent was restored
    "child-discarded-with-parent": Machines, seed 54;
    /// a child is founded again while it serves behind a partition
    "restored-beside-founders": Machines, seed 29;
    /// a child is restored while it serves on machines that no report names
    "restored-beside-unknown-child": Machines, seed 47;
    /// a parent that is restored from before its split serves the same keys as its child
    "restored-beside-dropped-child": Machines, seed 200;
    /// a trial restore stops the cluster beside it
    "trial-restore-obeyed": Machines, seed 2;
    /// a machine that has missed the undoing of a restore retires the cluster again
    "undone-cluster-retired": Machines, seed 65;
    /// the machines of a trial learn that a cluster is retired, and stop it after the restore is undone
    "retired-by-stranger": Machines, seed 2;
    /// a restore that is interrupted, or meets a full disk, leaves no cluster
    "retired-before-sent": Machines, seed 5;
    /// a restore founds a cluster on files that another restore has replaced
    "sent-backup-not-kept": Machines, seed 29;
    /// a restored group lacks a copy, because a machine's port is closed
    "restored-behind-closed-port": Machines, seed 45;
    /// a restore makes fewer copies, because a machine is down
    "restored-with-fewer-copies": Machines, seed 5;
    /// a stranger at the address of a former member gets a password
    "learned-address-trusted": Machines, seed 2;
    /// a proxy behind NAT loses a group that it could reach
    "given-addresses-dropped": Machines, seed 1;
    /// a proxy writes to a group and to its recovered copy
    "cluster-id-replaced": Machines, seed 1;
    /// an outdated map makes a voter set its data aside
    "released-by-old-map": Machines, seed 4;
    /// a voter sets its data aside for a removal that is then lost
    "map-before-commit": Machines, seed 1;
    /// two commands each remove the same spare copy of a group
    "step-without-index": Machines, seed 20;
    /// a healthy voter is removed while another voter is missing
    "removed-without-spare-copy": Machines, seed 29;
    /// two moves overfill one machine
    "two-groups-incoming": Machines, seed 5;
    /// a move that was planned earlier overfills a machine
    "admitted-without-room": Machines, seed 211;
    /// a machine gets a group in the place of another group, which then stays there
    "room-counted-before-it-is-free": Machines, seed 1_321_001_656;
    /// a voter sets its data aside, because it hears late that an earlier move was cancelled
    "cancelled-directory-used-again": Machines, seed 1_351_002_708;
    /// a machine gets a group after `remove` has said that it can be switched off
    "leaving-machine-refilled": Machines, seed 199;
    /// after `balance`, the loss of one zone stops a group
    "zones-ignored": Machines, seed 1;
    /// the cluster is called healthy although the next failure stops a group
    "healthy-with-bare-majority": Machines, seed 1;
    /// the cluster is called healthy although a group has two voters, and a third machine is there
    "healthy-with-two-copies": Machines, seed 1;
    /// the cluster is called healthy although a supervisor is frozen, because its servers answer
    "healthy-with-frozen-supervisor": Machines, seed 1;
    /// a cluster of two machines is never called healthy
    "two-machines-never-healthy": Machines, seed 2;
    /// one group that keeps crashing takes the other groups down
    "failing-group-restarts-machine": Machines, seed 1;
    /// clients get errors during a rolling restart
    "proxy-stops-first": Machines, seed 1;
    /// a rollout stops the next machine while the previous one still loads
    "ready-while-loading": Machines, seed 1;
    /// a rollout stops the next machine although the previous one has lost its disk
    "ready-without-data": Machines, seed 1;
    /// a rollout continues after the service has restarted in the middle of a rebuild
    "loss-forgotten-at-restart": Machines, seed 1;
    /// a machine is ready although the others serve a group without it
    "ready-while-cut-off": Machines, seed 4;
    /// a rollout stops the leader while a follower still has the old address of the previous machine
    "ready-with-one-way-link": Machines, seed 8;
    /// a machine that no other machine reaches becomes ready, because their supervisors are frozen
    "ready-after-long-dns-cache": Machines, seed 12;
    /// a machine stays ready after a crash, because the previous process had caught up
    "ready-after-crash": Machines, seed 1;
    /// a server that crashes at each start counts as ready whenever it has caught up
    "ready-between-crashes": Machines, seed 1;
    /// the last report of a dead leader makes the other machines unready
    "unready-with-dead-leader": Machines, seed 3;
    /// a first start, or an update that repairs a group, waits for a majority without end
    "unready-without-majority": Machines, seed 2;
}
