//! Records over time which server led, and which servers were down or cut off. The timeline is only for
//! people; no check reads it.

use quorate_raft::Role;

use crate::invariants::View;
use crate::world::World;
use crate::world::network::HostIndex;
use crate::world::schedule::Micros;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Leader,
    Down,
    Paused,
    /// The server cannot exchange messages with a majority.
    CutOff,
    SlowDisk,
    Partition,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Down => "down",
            Self::Paused => "paused",
            Self::CutOff => "cut off",
            Self::SlowDisk => "slow disk",
            Self::Partition => "partition",
        }
    }
}

/// A state that lasts for a while, such as leadership or a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Band {
    pub kind: Kind,
    /// The server; `None` for the network.
    pub host: Option<HostIndex>,
    pub text: String,
    pub from: Micros,
    /// The end; `None` while the band lasts.
    pub to: Option<Micros>,
}

/// An event at one point in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark {
    pub host: Option<HostIndex>,
    pub text: String,
    pub at: Micros,
}

#[derive(Clone, Debug, Default)]
pub struct Timeline {
    /// All bands, in the order in which they begin.
    pub bands: Vec<Band>,
    pub marks: Vec<Mark>,
}

impl Timeline {
    /// Begins a band, with or without a known end. Ends the previous band of this kind on this server.
    pub fn begin(
        &mut self,
        kind: Kind,
        host: Option<HostIndex>,
        text: String,
        from: Micros,
        to: Option<Micros>,
    ) {
        self.end(kind, host, from);
        self.bands.push(Band { kind, host, text, from, to });
    }

    /// Ends the band of this kind on this server, if it still lasts.
    pub fn end(&mut self, kind: Kind, host: Option<HostIndex>, now: Micros) {
        // Only the latest band of each kind on a server can still last.
        let latest = self.bands.iter_mut().rev().find(|band| band.kind == kind && band.host == host);
        if let Some(band) = latest
            && band.to.is_none_or(|to| to > now)
        {
            band.to = Some(now);
        }
    }

    pub fn lasts(&self, kind: Kind, host: HostIndex, now: Micros) -> bool {
        let latest = self.bands.iter().rev().find(|band| band.kind == kind && band.host == Some(host));
        latest.is_some_and(|band| band.to.is_none_or(|to| to > now))
    }
}

impl World {
    /// Records an instant fault: a line in the trace and a mark.
    pub(crate) fn mark(&mut self, host: Option<HostIndex>, text: String) {
        self.line(format_args!("‼ {text}"));
        let at = self.now();
        self.timeline.marks.push(Mark { host, text, at });
    }

    /// Records a lasting fault: a line in the trace and a band. Without `until`, the band lasts until it is
    /// ended explicitly.
    pub(crate) fn band(&mut self, kind: Kind, host: Option<HostIndex>, text: String, until: Option<Micros>) {
        self.line(format_args!("‼ {text}"));
        let now = self.now();
        self.timeline.begin(kind, host, text, now, until);
    }

    /// Records that a server has a new role or term.
    pub(crate) fn note_role(&mut self, view: View) {
        let (host, now) = (Some(view.host), self.now());
        if view.role == Role::Leader {
            let text = format!("n{} leads term {}", view.host + 1, view.term);
            self.timeline.begin(Kind::Leader, host, text, now, None);
        } else {
            self.timeline.end(Kind::Leader, host, now);
        }
    }

    pub(crate) fn end_partition_bands(&mut self) {
        let now = self.now();
        self.timeline.end(Kind::Partition, None, now);
        for host in 0..self.hosts.len() {
            self.timeline.end(Kind::CutOff, Some(host), now);
        }
    }

    /// Marks the servers that cannot exchange messages with a majority. A server counts towards its own
    /// majority.
    pub(crate) fn note_cut_off(&mut self, cut: &[bool]) {
        let (count, now) = (self.hosts.len(), self.now());
        for host in 0..count {
            let reaches =
                |peer: &HostIndex| *peer == host || !cut[host * count + peer] && !cut[peer * count + host];
            if (0..count).filter(reaches).count() * 2 <= count {
                let text = format!("n{} is cut off from a majority", host + 1);
                self.timeline.begin(Kind::CutOff, Some(host), text, now, None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_band_ends_only_once() {
        let mut timeline = Timeline::default();
        timeline.begin(Kind::Paused, Some(1), "n2 is paused".to_owned(), 10, Some(50));
        assert!(timeline.lasts(Kind::Paused, 1, 49) && !timeline.lasts(Kind::Paused, 1, 50));
        timeline.end(Kind::Paused, Some(0), 20);
        timeline.end(Kind::Paused, Some(1), 30);
        timeline.end(Kind::Paused, Some(1), 40);
        assert_eq!(
            timeline.bands[0].to,
            Some(30),
            "a crash ends a pause early, and later events do not extend it"
        );
        timeline.begin(Kind::Leader, Some(1), "term 3".to_owned(), 60, None);
        timeline.begin(Kind::Leader, Some(1), "term 5".to_owned(), 70, None);
        assert_eq!(timeline.bands[1].to, Some(70));
        assert_eq!(timeline.bands[2].to, None);
    }
}
