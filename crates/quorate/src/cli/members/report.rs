//! The leader's replies to `MEMBERS …`.

use std::collections::BTreeMap;

use quorate_basis::address::Address;
use quorate_basis::json::to_json;
use quorate_resp::Frame;
use serde_json::{Map, Value, json};

/// The reply to a change.
#[derive(Debug, Default)]
pub(crate) struct Begun {
    /// `done`, `under-way` or `begun`.
    pub(crate) state: String,
    /// The log index of the new membership.
    pub(super) index: u64,
    /// What changes, one sentence on each line.
    pub(crate) says: Vec<String>,
}

/// The reply to `MEMBERS LIST`.
#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) leader: u64,
    pub(crate) term: u64,
    pub(crate) index: u64,
    pub(crate) commit: u64,
    /// The change that is under way, as a sentence; empty if there is none.
    pub(crate) change: String,
    /// The server to which the leadership is being transferred; 0 if there is none.
    pub(crate) transfer: u64,
    pub(crate) members: Vec<Member>,
    pub(crate) voters: u64,
    pub(crate) quorum: u64,
    pub(crate) waiting: Vec<Fields>,
    pub(crate) notes: Vec<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Member {
    pub(crate) id: u64,
    /// `voter`, `learner`, `joining` or `outgoing`.
    pub(crate) vote: String,
    /// `up`, `behind`, `down` or `refused`.
    pub(crate) health: String,
    /// The last log index that is durable on the member.
    pub(crate) match_index: u64,
    /// How long ago the leader has last heard from the member.
    pub(crate) seen_ms: u64,
    pub(crate) snapshot_sent: u64,
    pub(crate) snapshot_bytes: u64,
    pub(crate) address: String,
    /// The member's version of Quorate; empty if unknown.
    pub(crate) version: String,
    pub(crate) fields: Fields,
}

/// The fields of a reply, by name.
#[derive(Debug, Default)]
pub(crate) struct Fields(BTreeMap<String, Frame>);

impl Fields {
    /// Parses a map, which RESP2 sends as a list of alternating names and values.
    fn parse(frame: &Frame) -> Result<Self, String> {
        let malformed = || format!("malformed answer to MEMBERS: {frame:?}");
        let Frame::Array(items) = frame else { return Err(malformed()) };
        let named = |pair: &[Frame]| {
            let name = pair[0].as_text().ok_or_else(malformed)?;
            Ok((String::from_utf8_lossy(name).into_owned(), pair[1].clone()))
        };
        Ok(Self(items.chunks_exact(2).map(named).collect::<Result<_, String>>()?))
    }

    pub(super) fn to_json(&self) -> Value {
        self.0.iter().map(|(name, value)| (name.clone(), to_json(value))).collect::<Map<_, _>>().into()
    }

    fn number(&self, name: &str) -> u64 {
        match self.0.get(name) {
            Some(Frame::Integer(number)) => u64::try_from(*number).unwrap_or(0),
            Some(_) | None => 0,
        }
    }

    fn text(&self, name: &str) -> String {
        let text = self.0.get(name).and_then(Frame::as_text);
        text.map_or_else(String::new, |text| String::from_utf8_lossy(text).into_owned())
    }

    fn list(&self, name: &str) -> &[Frame] {
        match self.0.get(name) {
            Some(Frame::Array(items)) => items,
            Some(_) | None => &[],
        }
    }

    fn texts(&self, name: &str) -> Vec<String> {
        let texts = self.list(name).iter().filter_map(Frame::as_text);
        texts.map(|text| String::from_utf8_lossy(text).into_owned()).collect()
    }
}

impl Begun {
    pub(crate) fn parse(frame: &Frame) -> Result<Self, String> {
        let fields = Fields::parse(frame)?;
        Ok(Self { state: fields.text("state"), index: fields.number("index"), says: fields.texts("says") })
    }
}

impl Report {
    pub(super) fn parse(frame: &Frame) -> Result<Self, String> {
        let fields = Fields::parse(frame)?;
        Ok(Self {
            leader: fields.number("leader"),
            term: fields.number("term"),
            index: fields.number("index"),
            commit: fields.number("commit"),
            change: fields.text("change"),
            transfer: fields.number("transfer"),
            members: fields.list("members").iter().map(Member::parse).collect::<Result<_, _>>()?,
            voters: fields.number("voters"),
            quorum: fields.number("quorum"),
            waiting: fields.list("waiting").iter().map(Fields::parse).collect::<Result<_, _>>()?,
            notes: fields.texts("notes"),
        })
    }

    pub(super) fn to_json(&self) -> Value {
        let members: Vec<Value> = self.members.iter().map(|member| member.fields.to_json()).collect();
        let waiting: Vec<Value> = self.waiting.iter().map(Fields::to_json).collect();
        json!({
            "leader": self.leader,
            "term": self.term,
            "commit": self.commit,
            "quorum": self.quorum,
            "change": self.change,
            "members": members,
            "waiting": waiting,
            "notes": self.notes(),
        })
    }

    pub(crate) fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The command that admits the server with this node id, if that server waits to join.
    pub(crate) fn command(&self, id: u64) -> Option<String> {
        self.waiting.iter().find(|waiting| waiting.number("id") == id).map(|waiting| waiting.text("command"))
    }

    /// The peer address of the server with this node id, as that server or the log names it.
    pub(super) fn announced(&self, id: u64) -> Option<Address> {
        let waiting =
            self.waiting.iter().find(|waiting| waiting.number("id") == id).map(|it| it.text("address"));
        waiting.or_else(|| Some(self.member(id)?.address.clone()))?.parse().ok()
    }

    /// The members' addresses for clients.
    pub(super) fn clients(&self) -> Vec<Address> {
        self.members.iter().filter_map(Member::client).collect()
    }

    /// The node ids and client addresses of all members that are not down.
    pub(super) fn clients_up(&self) -> Vec<(u64, Address)> {
        let up = self.members.iter().filter(|member| member.health != "down");
        up.filter_map(|member| Some((member.id, member.client()?))).collect()
    }

    /// The lines about the cluster as a whole: the quorum, changes under way, and waiting servers.
    pub(super) fn notes(&self) -> Vec<String> {
        let Self { term, voters, quorum, .. } = self;
        let is_up =
            |member: &&Member| member.vote == "voter" && !["down", "refused"].contains(&&*member.health);
        let faults = (self.members.iter().filter(is_up).count() as u64).saturating_sub(*quorum);
        let mut notes = vec![format!("term {term}; quorum {quorum} of {voters} voters; {faults} may fail")];
        if !self.change.is_empty() {
            notes.push(format!("under way: {}", self.change));
        }
        if self.transfer > 0 {
            notes.push(format!("under way: server {} takes over leadership", self.transfer));
        }
        for waiting in &self.waiting {
            notes.push(format!(
                "server {} waits (last heard {} ago); to let it in: `{}`",
                waiting.number("id"),
                seconds(waiting.number("seen-ms")),
                waiting.text("command")
            ));
        }
        notes.extend(self.notes.iter().cloned());
        notes
    }
}

/// The headings of [`Member::cells`].
pub(super) const HEADINGS: [&str; 10] =
    ["ID", "ROLE", "VOTE", "HEALTH", "MATCH", "LAG", "SEEN", "PEER-ADDRESS", "CLIENT-ADDRESS", "VERSION"];

impl Member {
    fn parse(frame: &Frame) -> Result<Self, String> {
        let fields = Fields::parse(frame)?;
        Ok(Self {
            id: fields.number("id"),
            vote: fields.text("standing"),
            health: fields.text("health"),
            match_index: fields.number("match"),
            seen_ms: fields.number("seen-ms"),
            snapshot_sent: fields.number("snapshot-sent"),
            snapshot_bytes: fields.number("snapshot-bytes"),
            address: fields.text("address"),
            version: fields.text("version"),
            fields,
        })
    }

    pub(crate) fn client(&self) -> Option<Address> {
        self.fields.text("client").parse().ok()
    }

    pub(super) fn cells(&self) -> Vec<String> {
        let text = |name: &str| {
            let text = self.fields.text(name);
            if text.is_empty() { "-".to_owned() } else { text }
        };
        vec![
            self.id.to_string(),
            text("role"),
            self.vote.clone(),
            self.health.clone(),
            self.match_index.to_string(),
            self.fields.number("lag").to_string(),
            seconds(self.fields.number("seen-ms")),
            text("address"),
            text("client"),
            text("version"),
        ]
    }
}

/// Formats a duration, for example as `0.3s`.
fn seconds(milliseconds: u64) -> String {
    format!("{}.{}s", milliseconds / 1_000, milliseconds % 1_000 / 100)
}
