//! The reply to `GROUP`, from which proxies and tools learn what is at an address.

use bytes::Bytes;
use quorate_resp::Frame;

use super::{Placement, Sharding};

/// What a server or a proxy says about itself. The reply of a proxy is shorter, so its last fields are empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupReply {
    /// The number of the server's group; 0 for a proxy.
    pub group: u8,
    /// The sharding as of the group's latest split. A proxy knows of all splits, but reports only the number
    /// of groups.
    pub sharding: Sharding,
    /// The cluster id of the group, or what a proxy says about itself.
    pub cluster: Bytes,
    /// Whether the server leads its group.
    pub leads: bool,
    /// The zone of the server.
    pub zone: Bytes,
}

impl GroupReply {
    /// `None` if this is an error, or the reply of another program.
    pub fn parse(reply: &Frame) -> Option<Self> {
        let Frame::Array(items) = reply else { return None };
        let number =
            |at: usize| if let Frame::Integer(number) = items.get(at)? { Some(*number) } else { None };
        // A copy, so that the reply does not keep the buffer of its connection alive.
        let text = |at: usize| items.get(at).and_then(Frame::as_text).map(|it| Bytes::copy_from_slice(it));
        Some(Self {
            group: number(0)?.try_into().ok()?,
            sharding: Sharding::of_code(number(1)?)?,
            cluster: text(2).unwrap_or_default(),
            leads: number(3) == Some(1),
            zone: text(5).unwrap_or_default(),
        })
    }

    /// Whether a proxy has answered.
    pub fn is_proxy(&self) -> bool {
        self.group == 0
    }

    /// The place of the server's group. `None` for a proxy.
    pub fn placement(&self) -> Option<Placement> {
        self.sharding.placement(self.group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_replies_of_servers_and_proxies_are_read() {
        let [group, code, leads, level] = [2, 1_002, 1, 13].map(Frame::Integer);
        let items = [group, code, Frame::bulk("c1"), leads, level, Frame::bulk("east")];
        let first = |count: usize| GroupReply::parse(&Frame::Array(items[..count].to_vec()));
        let whole = first(6).unwrap();
        assert_eq!(whole.placement().unwrap().to_string(), "group 2 of 3");
        assert!(whole.cluster == "c1" && whole.leads && whole.zone == "east");
        assert_eq!(first(3), Some(GroupReply { leads: false, zone: Bytes::new(), ..whole }));
        assert_eq!(first(1), None);
    }
}
