//! The state of a migration, as the cluster stores it.
//!
//! A *run* is one execution of `quorate import` or `quorate export`.

/// The phase of a migration. The phase decides which side may accept writes.
///
/// | phase | the source accepts writes | the cluster accepts writes |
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
    /// The copy is complete, and the import applies the changes of the source.
    Following = 2,
    /// The cutover has begun, so the source may already refuse writes.
    Switching = 3,
    /// The cluster has taken over from the source.
    TakenOver = 4,
    /// Migrating back has begun: the source receives the last changes of the cluster.
    Returning = 5,
    /// The source has taken over from the cluster.
    GivenBack = 6,
}

impl Phase {
    /// All phases, in order.
    pub const ALL: [Self; 6] =
        [Self::Copying, Self::Following, Self::Switching, Self::TakenOver, Self::Returning, Self::GivenBack];

    /// The name of the phase in commands and replies.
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

    /// Whether the databases of the migration refuse all writes except those of the run.
    pub fn is_closed(self) -> bool {
        self != Self::TakenOver
    }
}

/// What the cluster stores about a migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Migration {
    /// Identifies the migration. Each run has a random number, and this is the number of the first run.
    pub number: u64,
    /// The current phase.
    pub phase: Phase,
    /// When the phase began, in milliseconds since 1970.
    pub since_ms: u64,
    /// The run that may take the next step.
    pub run: u64,
    /// The command, process id and host name of the current run.
    pub by: String,
    /// When the current run last wrote something, in milliseconds since 1970.
    pub heard_ms: u64,
    /// The databases that belong to the migration, one bit for each. After the cutover, other migrations can
    /// claim the databases that are empty, so the value can become 0.
    pub databases: u16,
    /// The database in which the import stores its position in the replication stream.
    pub home: u8,
    /// Whether the copy has ever been complete. If so, the cluster can take over without the source.
    pub was_complete: bool,
    /// The names that identify the source, as [`Migration::is_from`] compares them.
    pub source: String,
    /// The settings of the source that must be restored to make it accept writes again.
    pub note: String,
}

impl Migration {
    /// Whether a step may lead from the current phase to `next`. `None` ends the migration and deletes the
    /// copy.
    pub fn may_become(&self, next: Option<Phase>) -> bool {
        use Phase::{Copying, Following, GivenBack, Returning, Switching, TakenOver};
        match next {
            None => !matches!(self.phase, TakenOver | Returning),
            // Without a database of its own, an import cannot store its position.
            Some(Copying | Following | Switching) if self.databases == 0 => false,
            Some(Copying) => matches!(self.phase, Following | GivenBack),
            Some(Following) => matches!(self.phase, Copying | Switching),
            // If the source is lost, the cutover can begin in any of these phases, provided that the copy was
            // complete once.
            Some(Switching) => self.was_complete && matches!(self.phase, Copying | Following | GivenBack),
            Some(TakenOver) => matches!(self.phase, Switching | Returning),
            Some(Returning) => self.phase == TakenOver,
            Some(GivenBack) => self.phase == Returning,
        }
    }

    /// Whether the source of this migration has one of these names. The names are separated by spaces: a
    /// server's replication ids, its run id, and its address. One match is enough, because a restart changes
    /// the ids, and a replica that takes over keeps only the replication id.
    pub fn is_from(&self, names: &str) -> bool {
        self.source.split(' ').any(|name| names.split(' ').any(|other| other == name))
    }

    /// The address of the source.
    pub fn address(&self) -> &str {
        let last = self.source.rsplit(' ').next().unwrap_or_default();
        if last.is_empty() { "another server" } else { last.split('@').next().unwrap_or_default() }
    }

    /// The names and values of all fields, as text.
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

    /// Parses the output of [`Self::fields`]. `None` if a field is missing or invalid.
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

    /// Each name and each number must lead back to its own phase.
    #[test]
    fn phases_have_names_and_numbers() {
        for phase in Phase::ALL {
            assert_eq!(Phase::named(phase.name()), Some(phase));
            assert_eq!(Phase::numbered(phase as u8), Some(phase));
        }
    }
}
