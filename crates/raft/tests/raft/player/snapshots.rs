//! Commands of the scripts for snapshots, and for entries that are only on disk.

use goldenscript::ArgumentConsumer;
use quorate_raft::{Body, Index, Input, Message, Term};

use super::{Outcome, Player, last_node, nodes, number, parse_node, parse_position};

impl Player {
    /// `compact n1 keep=2`: takes a snapshot and removes all applied entries except two.
    pub(super) fn compact(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let keep: u64 = number(args, "keep", 0)?;
        for id in nodes(&self.cluster, args)? {
            let through = Index(self.cluster.node(id).applied().0.saturating_sub(keep));
            self.cluster.compact(id, through);
        }
        Ok(())
    }

    /// `forget n1 keep=2`: removes committed and durable entries from memory, except two.
    pub(super) fn forget(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let keep: u64 = number(args, "keep", 0)?;
        for id in nodes(&self.cluster, args)? {
            self.cluster.forget(id, keep);
        }
        Ok(())
    }

    /// `unreadable n1`: the disk has damaged an entry, so the node gives up those that are only on disk.
    pub(super) fn unreadable(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        for id in nodes(&self.cluster, args)? {
            self.cluster.step(id, Input::Unreadable { through: self.cluster.node(id).base().index });
        }
        Ok(())
    }

    /// `loaded n1`: answers the oldest load, with what the disk had when the node asked.
    pub(super) fn loaded(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        for id in nodes(&self.cluster, args)? {
            self.cluster.answer_load(id, 0).then_some(()).ok_or("no load waits")?;
        }
        Ok(())
    }

    /// `own n1 snapshot=2@1 through=1`: a snapshot that was started earlier is durable.
    pub(super) fn own(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let snapshot = parse_position(args.take_key("snapshot").ok_or("of what?")?)?;
        let through = Index(number(args, "through", 0)?);
        let id = last_node(args)?;
        self.cluster.step(id, Input::Compact { snapshot, through });
        Ok(())
    }

    /// `install n1`: the download of the snapshot is complete; `install n1 last=3@1`: uses this one instead.
    pub(super) fn install(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let last = args.take_key("last").map(parse_position).transpose()?;
        let id = last_node(args)?;
        let fetched = self.cluster.servers[&id].fetch.map(|fetch| fetch.last);
        let last = last.or(fetched).ok_or("it fetches nothing")?;
        self.cluster.install(id, last);
        Ok(())
    }

    /// `offer from=n1 to=n2 term=9 last=3@1`: delivers a snapshot offer that no node has sent.
    pub(super) fn offer(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let from = parse_node(args.take_key("from").ok_or("from whom?")?)?;
        let to = parse_node(args.take_key("to").ok_or("to whom?")?)?;
        let term = Term(number(args, "term", 0)?);
        let last = parse_position(args.take_key("last").ok_or("up to where?")?)?;
        args.reject_next()?;
        let message = Message { term, body: Body::InstallSnapshot { last } };
        self.cluster.step(to, Input::Message { from, message });
        Ok(())
    }
}
