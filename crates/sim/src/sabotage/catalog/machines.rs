//! Deliberate bugs of groups that move between machines, and what each one causes.

bugs! {
    /// machines that have lost their disks create a second, empty group
    "founded-twice": Machines;
    /// a stranger at the address of a former member gets a password
    "learned-address-trusted": Machines;
    /// a proxy behind NAT loses a group that it could reach
    "given-addresses-dropped": Machines;
    /// a proxy writes to a group and to its recovered copy
    "cluster-id-replaced": Machines;
    /// an outdated map makes a voter set its data aside
    "released-by-old-map": Machines;
    /// a voter sets its data aside for a removal that is then lost
    "map-before-commit": Machines;
    /// two commands each remove the same spare copy of a group
    "step-without-index": Machines;
    /// a healthy voter is removed while another voter is missing
    "removed-without-spare-copy": Machines;
    /// two moves overfill one machine
    "two-groups-incoming": Machines;
    /// a move that was planned earlier overfills a machine
    "admitted-without-room": Machines;
    /// a machine gets a group after `remove` has said that it can be switched off
    "leaving-machine-refilled": Machines;
    /// after `balance`, the loss of one zone stops a group
    "zones-ignored": Machines;
    /// one group that keeps crashing takes the other groups down
    "failing-group-restarts-machine": Machines;
    /// clients get errors during a rolling restart
    "proxy-stops-first": Machines;
    /// a rollout stops the next machine while the previous one still loads
    "ready-while-loading": Machines;
    /// a rollout stops the next machine although the previous one has lost its disk
    "ready-without-data": Machines;
}
