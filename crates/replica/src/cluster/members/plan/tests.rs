//! Which changes are accepted or refused, and the messages to the operator.

use super::*;

fn id(id: u64) -> NodeId {
    NodeId::new(id).unwrap()
}

fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(id).collect()
}

/// The view of the leader, server 1. At first all servers are up; each test changes what it needs.
#[derive(Default)]
struct Case {
    roster: Roster,
    unaddressed: BTreeSet<NodeId>,
    is_new: bool,
    is_pending: bool,
    transfer: Option<NodeId>,
    known: BTreeMap<NodeId, Health>,
    waiting: BTreeMap<NodeId, Waiting>,
}

impl Case {
    fn of(voters: &[u64]) -> Self {
        let mut case = Self::default();
        for voter in voters {
            case.roster.voters.insert(id(*voter));
            case.sits(*voter);
        }
        case
    }

    fn sits(&mut self, member: u64) {
        let info = MemberInfo { incarnation: Incarnation(member), address: format!("h{member}:7").into() };
        self.roster.infos.insert(id(member), info);
        self.is(member, Health::Up);
    }

    fn learner(mut self, learner: u64) -> Self {
        self.roster.learners.insert(id(learner));
        self.sits(learner);
        self
    }

    fn joining(self, joiner: u64, replaced: Option<u64>) -> Self {
        let mut case = self.learner(joiner);
        case.roster.joining.insert(id(joiner), replaced.map(id));
        case
    }

    fn joint(mut self, outgoing: &[u64]) -> Self {
        self.roster.outgoing = ids(outgoing);
        self.is_pending = true;
        self
    }

    fn is(&mut self, member: u64, health: Health) {
        self.known.insert(id(member), health);
    }

    fn but(mut self, member: u64, health: Health) -> Self {
        self.is(member, health);
        self
    }

    fn waits(mut self, server: u64, incarnation: u64) -> Self {
        self.waiting.insert(id(server), Waiting { incarnation: Incarnation(incarnation) });
        self
    }

    fn plan(&self, change: &str) -> Result<Planned, Refused> {
        let (change, is_forced) = match change.strip_suffix(" force") {
            Some(change) => (change, true),
            None => (change, false),
        };
        let view = View {
            own: id(1),
            is_new: self.is_new,
            roster: &self.roster,
            unaddressed: &self.unaddressed,
            is_pending: self.is_pending,
            transfer: self.transfer,
            known: &self.known,
            waiting: &self.waiting,
            servers: " --servers h1:6",
        };
        plan(&view, &parse(change), is_forced)
    }

    #[track_caller]
    fn target(&self, change: &str) -> (Roster, String) {
        match self.plan(change) {
            Ok(Planned::Reconfigure(target, says)) => (*target, says.join("\n")),
            other => panic!("{change}: {other:?}"),
        }
    }

    #[track_caller]
    fn refused(&self, change: &str) -> String {
        match self.plan(change) {
            Err(Refused::Never(text)) => text,
            other => panic!("{change}: {other:?}"),
        }
    }

    #[track_caller]
    fn done(&self, change: &str) {
        assert!(matches!(self.plan(change), Ok(Planned::Done(_))), "{change}: {:?}", self.plan(change));
    }

    #[track_caller]
    fn under_way(&self, change: &str) {
        assert!(matches!(self.plan(change), Ok(Planned::UnderWay(_))), "{change}: {:?}", self.plan(change));
    }
}

fn parse(text: &str) -> Change {
    let words: Vec<&str> = text.split(' ').collect();
    let number = |at: usize| id(words[at].parse().unwrap());
    match words[0] {
        "add" => Change::Add { id: number(1), address: words[2].into() },
        "remove" => Change::Remove { id: number(1) },
        "replace" => Change::Replace { old: number(1), new: number(2), address: words[3].into() },
        "rebuild" => Change::Rebuild { id: number(1) },
        "promote" => Change::Promote { id: number(1) },
        "demote" => Change::Demote { id: number(1) },
        "transfer" => Change::Transfer { to: (words.len() > 1).then(|| number(1)) },
        "set-address" => Change::SetAddress { id: number(1), address: words[2].into() },
        other => panic!("{other}"),
    }
}

#[test]
fn a_new_server_is_a_learner_first_and_has_the_directory_that_waits() {
    let (target, says) = Case::of(&[1, 2, 3]).waits(4, 44).target("add 4 h4:7");
    assert_eq!(target.voters, ids(&[1, 2, 3]));
    assert_eq!(target.learners, ids(&[4]));
    assert_eq!(target.joining, BTreeMap::from([(id(4), None)]));
    assert_eq!(target.infos[&id(4)], MemberInfo { incarnation: Incarnation(44), address: "h4:7".into() });
    assert_eq!(
        says,
        "server 4 at h4:7 becomes a voter, once it has caught up\n\
         voters 1, 2, 3 -> 1, 2, 3, 4; quorum 2 of 3 -> 3 of 4; tolerated failures 1 -> 1\n\
         note: 4 voters tolerate no more failures than 3; an odd number is better"
    );
}

#[test]
fn a_server_that_does_not_wait_cannot_be_added() {
    assert_eq!(
        Case::of(&[1, 2, 3]).but(3, Health::Down).refused("add 4 h4:7"),
        "no server 4 waits to be added. Start it on its own machine with an empty data directory, then run \
         this command again: `quorate serve --id 4 --data quorate-4 --listen h4:6379 --peer-listen h4:7 \
         --join h1:7,h2:7 --cluster-key cluster.key`"
    );
    assert!(
        Case::of(&[1, 2, 3])
            .refused("replace 3 4 h4:7")
            .starts_with("no server 4 waits to be added. Start it")
    );
}

#[test]
fn a_change_without_effect_is_already_done() {
    let three = Case::of(&[1, 2, 3]);
    for change in
        ["add 3 h3:7", "replace 4 3 h3:7", "rebuild 3", "promote 3", "transfer 1", "set-address 3 h3:7"]
    {
        three.done(change);
    }
    Case::of(&[1, 2, 3]).learner(4).done("demote 4");
}

#[test]
fn removing_an_unknown_server_is_refused() {
    let text = "there is no server 9 in this cluster; its members are 1, 2, 3";
    assert_eq!(Case::of(&[1, 2, 3]).refused("remove 9"), text);
    assert_eq!(Case::of(&[1, 2, 3]).refused("remove 9 force"), text);
    // The server may still be a member, because the latest membership is not committed.
    let mut stored = Case::of(&[1, 2, 3]);
    stored.is_pending = true;
    assert!(matches!(stored.plan("remove 9"), Err(Refused::NotNow(_))));
}

#[test]
fn a_change_that_is_under_way_does_not_begin_again() {
    let adding = Case::of(&[1, 2, 3]).joining(4, None);
    for change in ["add 4 h4:7", "promote 4", "rebuild 4"] {
        adding.under_way(change);
    }
    Case::of(&[1, 2, 3]).joining(4, Some(3)).under_way("replace 3 4 h4:7");
    let mut joint = Case::of(&[1, 2, 4]).joint(&[1, 2, 3]);
    joint.is(3, Health::Up);
    for change in ["add 4 h4:7", "replace 3 4 h4:7", "remove 3"] {
        joint.under_way(change);
    }
    let mut stored = Case::of(&[1, 2, 3]);
    stored.is_pending = true;
    stored.under_way("set-address 3 h3:7");
    stored.transfer = Some(id(2));
    stored.under_way("transfer 2");
}

#[test]
fn an_address_that_only_the_leader_knows_is_stored() {
    let founded = Case { unaddressed: ids(&[1, 2, 3]), ..Case::of(&[1, 2, 3]) };
    assert_eq!(founded.target("set-address 3 h3:7").0, founded.roster);
}

#[test]
fn a_second_change_is_refused_while_the_first_is_under_way() {
    let joint = Case::of(&[1, 2, 4]).joint(&[1, 2, 3]).waits(5, 5);
    assert_eq!(
        joint.refused("add 5 h5:7"),
        "another change is under way: the voters change from 1, 2, 3 to 1, 2, 4. Try again when it is complete"
    );
    let adding = Case::of(&[1, 2, 3]).joining(4, Some(3)).waits(5, 5);
    for change in ["add 5 h5:7", "remove 3", "replace 2 5 h5:7", "demote 2"] {
        assert_eq!(
            adding.refused(change),
            "another change is under way: server 4 is catching up, and will then vote instead of server 3. Wait for it, or \
             cancel it with `quorate members remove 4 --servers h1:6`",
            "{change}"
        );
    }
    let mut stored = Case::of(&[1, 2, 3]);
    stored.is_pending = true;
    assert!(matches!(stored.plan("remove 3"), Err(Refused::NotNow(_))));
    stored.is_pending = false;
    stored.transfer = Some(id(2));
    assert!(matches!(stored.plan("remove 3"), Err(Refused::NotNow(_))));
    assert!(matches!(stored.plan("transfer 3"), Err(Refused::NotNow(_))));
}

#[test]
fn a_joining_server_can_be_removed_or_rebuilt() {
    let adding = Case::of(&[1, 2, 3]).joining(4, Some(3)).waits(4, 40);
    assert_eq!(adding.target("remove 4").0, Case::of(&[1, 2, 3]).roster);
    let (target, _) = adding.target("rebuild 4");
    assert_eq!(target.joining, BTreeMap::from([(id(4), Some(id(3)))]));
    assert_eq!(target.infos[&id(4)].incarnation, Incarnation(40));
    let (target, _) = adding.target("demote 4");
    assert!(target.joining.is_empty() && target.learners.contains(&id(4)));
}

#[test]
fn a_change_that_leaves_no_living_majority_is_refused_unless_forced() {
    let two_of_three = Case::of(&[1, 2, 3]).but(3, Health::Down).waits(4, 4);
    // The dead server can be removed or replaced.
    two_of_three.target("remove 3");
    two_of_three.target("replace 3 4 h4:7");
    two_of_three.target("add 4 h4:7");
    // One that is alive cannot.
    let text = two_of_three.refused("remove 2");
    assert_eq!(
        text,
        "2 of the voters 1, 3 must be alive and caught up, but only 1 would be: server 3 is down. Bring them back first. \
         FORCE (--force) makes the change anyway: the cluster may serve no clients until they are back"
    );
    assert!(two_of_three.refused("demote 2").starts_with("2 of the voters 1, 3 must"));
    assert_eq!(two_of_three.target("remove 2 force").0.voters, ids(&[1, 3]));
    // A server that lags, or has another directory, does not count either.
    assert!(Case::of(&[1, 2, 3]).but(3, Health::Behind).refused("remove 2").contains("server 3 is behind"));
    assert!(Case::of(&[1, 2, 3]).but(3, Health::Refused).refused("remove 2").contains("server 3 is refused"));
}

#[test]
fn a_rebuild_passes_through_a_cluster_without_the_server() {
    let lost = Case::of(&[1, 2, 3]).but(3, Health::Refused).waits(3, 33);
    let (target, says) = lost.target("rebuild 3");
    assert_eq!(target.voters, ids(&[1, 2]));
    assert_eq!(target.learners, ids(&[3]));
    assert_eq!(target.joining, BTreeMap::from([(id(3), None)]));
    assert_eq!(target.infos[&id(3)], MemberInfo { incarnation: Incarnation(33), address: "h3:7".into() });
    assert!(says.ends_with("voters 1, 2, 3; quorum 2 of 3; tolerated failures 1"), "{says}");
    // Meanwhile there are two voters, and both must be alive.
    assert!(lost.but(2, Health::Down).refused("rebuild 3").starts_with("2 of the voters 1, 2 must"));
}

#[test]
fn a_rebuild_takes_a_server_that_waits() {
    let down = Case::of(&[1, 2, 3]).but(3, Health::Down);
    assert!(
        down.refused("rebuild 3")
            .starts_with("server 3 does not answer, and no server 3 waits to be rebuilt. Start it")
    );
    assert_eq!(down.refused("rebuild 9"), "there is no server 9 in this cluster; its members are 1, 2, 3");
    let other = Case::of(&[1, 2, 3]).but(3, Health::Refused).waits(3, 33);
    assert_eq!(
        other.refused("add 3 h3:7"),
        "server 3 is a member, but now runs with another data directory: run `quorate members rebuild 3 \
         --servers h1:6`"
    );
}

#[test]
fn the_last_voter_stays() {
    let alone = Case::of(&[1]).learner(2);
    for change in ["remove 1", "demote 1", "remove 1 force"] {
        assert_eq!(alone.refused(change), "server 1 is the only voter, and a cluster needs one");
    }
    assert!(Case::of(&[1]).waits(1, 11).refused("rebuild 1").contains("the only voter"));
}

#[test]
fn a_change_that_tolerates_fewer_failures_has_a_warning() {
    let (target, says) = Case::of(&[1, 2, 3]).target("remove 1");
    assert_eq!(target.voters, ids(&[2, 3]));
    assert!(!target.infos.contains_key(&id(1)));
    assert!(says.ends_with(
        "quorum 2 of 3 -> 2 of 2; tolerated failures 1 -> 0\nwarning: fewer servers may fail than before"
    ));
}

#[test]
fn only_a_voter_that_is_alive_can_take_over() {
    let three = Case::of(&[1, 2, 3]).learner(4).but(3, Health::Down);
    assert!(matches!(three.plan("transfer 2"), Ok(Planned::Transfer(Some(_), _))));
    assert!(matches!(three.plan("transfer"), Ok(Planned::Transfer(None, _))));
    assert!(three.refused("transfer 3").starts_with("server 3 is down: only a voter"));
    assert!(matches!(three.plan("transfer 3 force"), Ok(Planned::Transfer(Some(_), _))));
    assert_eq!(three.refused("transfer 4"), "server 4 does not vote, and only a voter can lead");
    assert!(Case::of(&[1]).refused("transfer").starts_with("no other voter"));
}

#[test]
fn two_members_cannot_have_the_same_address() {
    let three = Case::of(&[1, 2, 3]).waits(4, 4);
    assert!(three.refused("set-address 3 h2:7").starts_with("h2:7 is the address of server 2. "));
    assert!(three.refused("add 4 h2:7").ends_with("`quorate members rebuild 2 --servers h1:6`"));
    assert_eq!(
        three.refused("add 3 h9:7"),
        "server 3 is already a member, at h3:7. To change its address, run `quorate members set-address 3 h9:7 --servers h1:6`"
    );
    let (target, _) = three.target("set-address 3 h9:7");
    assert_eq!(&*target.infos[&id(3)].address, "h9:7");
}

#[test]
fn a_learner_takes_the_place_of_a_learner_without_a_vote() {
    let (target, _) = Case::of(&[1, 2, 3]).learner(4).waits(5, 5).target("replace 4 5 h5:7");
    assert_eq!((target.voters, target.learners), (ids(&[1, 2, 3]), ids(&[5])));
    assert!(target.joining.is_empty());
}

#[test]
fn the_number_of_voters_is_limited() {
    let seven = Case::of(&[1, 2, 3, 4, 5, 6, 7]).waits(8, 8);
    assert_eq!(seven.refused("add 8 h8:7"), "that would be 8 voters; a cluster has at most 7");
    seven.target("replace 7 8 h8:7");
}

#[test]
fn a_new_leader_refuses_only_briefly_if_servers_seem_down() {
    let mut new = Case::of(&[1, 2, 3]).but(2, Health::Behind);
    new.is_new = true;
    for change in ["add 4 h4:7", "remove 3", "rebuild 3", "transfer 2"] {
        assert!(matches!(new.plan(change), Err(Refused::NotNow(_))), "{change}: {:?}", new.plan(change));
    }
    new.done("add 3 h3:7");
    new.target("remove 3 force");
}
