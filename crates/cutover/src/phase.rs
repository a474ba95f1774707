//! How far a move has come, as the cluster knows it.

/// The phase of a move. It says which side may accept writes.
///
/// | phase | the old server accepts writes | the cluster accepts writes |
/// |---|---|---|
/// | copying, following | yes | only from the run |
/// | switching | perhaps | only from the run |
/// | taken over | no | yes |
/// | returning | no, it is a replica | only from the run |
/// | given back | perhaps | no |
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The copy is not complete.
    Copying = 1,
    /// The copy is complete, and changes follow.
    Following = 2,
    /// The old server may refuse writes.
    Switching = 3,
    /// The cluster has taken the place of the old server.
    TakenOver = 4,
    /// The old server gets the last changes of the cluster.
    Returning = 5,
    /// The old server has taken the place of the cluster.
    GivenBack = 6,
}

impl Phase {
    /// All of them, in their order.
    pub const ALL: [Self; 6] =
        [Self::Copying, Self::Following, Self::Switching, Self::TakenOver, Self::Returning, Self::GivenBack];

    /// Its name in commands and replies.
    pub fn name(self) -> &'static str {
        match self {
            Self::Copying => "copying",
            Self::Following => "following",
            Self::Switching => "switching",
            Self::TakenOver => "taken-over",
            Self::Returning => "returning",
            Self::GivenBack => "given-back",
        }
    }

    /// The phase with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|phase| phase.name() == name)
    }

    /// The phase with this number.
    pub fn numbered(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|phase| *phase as u8 == number)
    }

    /// Whether only the run may change the databases of the move.
    pub fn is_closed(self) -> bool {
        self != Self::TakenOver
    }
}

/// What the cluster knows of a move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Migration {
    /// The number of its first run.
    pub number: u64,
    /// How far it has come.
    pub phase: Phase,
    /// Since when, in milliseconds since 1970.
    pub since_ms: u64,
    /// The run that may take the next step.
    pub run: u64,
    /// The command, process and machine of that run.
    pub by: String,
    /// When it has last written something.
    pub heard_ms: u64,
    /// The databases that belong to the move, one bit for each. After the switch, other moves can take the empty ones, even all of them.
    pub databases: u16,
    /// The database with the record of the position.
    pub home: u8,
    /// Whether there was a complete copy at some time. Then the cluster can go on without the old server.
    pub was_complete: bool,
    /// What identifies the old server: see [`Migration::is_from`].
    pub source: String,
    /// The settings with which the old server accepts writes again.
    pub note: String,
}

impl Migration {
    /// Whether a step may lead from here to another phase, or to the end of the move (`None`), which deletes the copy.
    pub fn may_become(&self, next: Option<Phase>) -> bool {
        use Phase::{Copying, Following, GivenBack, Returning, Switching, TakenOver};
        match next {
            None => !matches!(self.phase, TakenOver | Returning),
            // Without a database of its own, an import has no place for its position.
            Some(Copying | Following | Switching) if self.databases == 0 => false,
            Some(Copying) => matches!(self.phase, Following | GivenBack),
            Some(Following) => matches!(self.phase, Copying | Switching),
            // If the old server is lost, the last complete copy is all that is left.
            Some(Switching) => self.was_complete && matches!(self.phase, Copying | Following | GivenBack),
            Some(TakenOver) => matches!(self.phase, Switching | Returning),
            Some(Returning) => self.phase == TakenOver,
            Some(GivenBack) => self.phase == Returning,
        }
    }

    /// Whether this is the move of the server with one of these names, which are separated by spaces: the names of its history, of its process, and
    /// its address. A restart changes the first two, and another server that takes its place has the same history.
    pub fn is_from(&self, names: &str) -> bool {
        self.source.split(' ').any(|name| names.split(' ').any(|other| other == name))
    }

    /// The address of the old server.
    pub fn address(&self) -> &str {
        let last = self.source.rsplit(' ').next().unwrap_or_default();
        if last.is_empty() { "another server" } else { last.split('@').next().unwrap_or_default() }
    }

    /// Its fields as text.
    pub fn fields(&self) -> [(&'static str, String); 11] {
        [
            ("move", self.number.to_string()),
            ("phase", self.phase.name().to_owned()),
            ("since-ms", self.since_ms.to_string()),
            ("run", self.run.to_string()),
            ("by", self.by.clone()),
            ("heard-ms", self.heard_ms.to_string()),
            ("databases", self.databases.to_string()),
            ("home", self.home.to_string()),
            ("was-complete", u8::from(self.was_complete).to_string()),
            ("source", self.source.clone()),
            ("note", self.note.clone()),
        ]
    }

    /// Reads them again. `None` if one is missing or wrong.
    pub fn of_fields(field: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let number = |name| field(name)?.parse::<u64>().ok();
        Some(Self {
            number: number("move")?,
            phase: Phase::named(&field("phase")?)?,
            since_ms: number("since-ms")?,
            run: number("run")?,
            by: field("by")?,
            heard_ms: number("heard-ms")?,
            databases: number("databases")?.try_into().ok()?,
            home: number("home")?.try_into().ok()?,
            was_complete: number("was-complete")? == 1,
            source: field("source")?,
            note: field("note")?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_survives_its_way_as_text() {
        let phase = Phase::TakenOver;
        let (by, source, note) = ("switch 7 host".to_owned(), "a b at:h:1".to_owned(), "{}".to_owned());
        let one = Migration {
            number: 3,
            phase,
            since_ms: 5,
            run: u64::MAX,
            by,
            heard_ms: 6,
            databases: 0x8001,
            home: 15,
            was_complete: true,
            source,
            note,
        };
        let fields = one.fields();
        let field =
            |name: &str| fields.iter().find(|(known, _)| *known == name).map(|(_, text)| text.clone());
        assert_eq!(Migration::of_fields(field), Some(one.clone()));
        assert_eq!(Migration::of_fields(|name| field(name).filter(|_| name != "run")), None);
        assert!(one.is_from("x b") && !one.is_from("x at:h"));
    }

    /// Otherwise a name would change its meaning.
    #[test]
    fn phases_have_names_and_numbers() {
        for phase in Phase::ALL {
            assert_eq!(Phase::named(phase.name()), Some(phase));
            assert_eq!(Phase::numbered(phase as u8), Some(phase));
        }
    }
}
