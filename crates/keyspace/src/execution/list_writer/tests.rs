use bytes::BytesMut;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::basics::data_budget::DataBudget;
use crate::commands::scripts::replies::{cost_ns, reply_for_script};
use crate::execution::command::Command;
use crate::execution::view::Limits;
use crate::structures::geohash::NO_DISTANCE;

fn context() -> Context {
    Context::new(Limits { key_bytes_max: 9, value_bytes_max: 9, memory_bytes_max: 0, other_bytes: 0 }, 0, 0)
}

/// The result of `run`, and the nanoseconds and bytes that it was charged.
fn charged<R>(run: impl FnOnce() -> R) -> (R, (u64, u64)) {
    let budget = DataBudget::of_write();
    let lit = budget.light();
    let (result, work_ns) = (run(), crate::basics::data_budget::charged_ns());
    drop(lit);
    (result, (work_ns, budget.charged().1))
}

/// Checks that no script, session or budget can tell the two replies apart.
fn check(list: impl Fn(&Context) -> Reply, tree: impl FnOnce() -> Reply) {
    let unused_context = context().without_reply(&Command::of(&[b"get", b"k"]).unwrap());
    let (unused, unused_charges) = charged(|| list(&unused_context));
    let (list, list_charges) = charged(|| list(&context()));
    assert_eq!((unused.value_bytes(), unused_charges), (list.value_bytes(), list_charges));
    assert!(
        matches!(unused.expanded(), Reply::Array(it) | Reply::Set(it) | Reply::Pairs(it) | Reply::Couples(it) if it.is_empty())
    );
    let (tree, tree_charges) = charged(tree);
    assert_eq!(list_charges, tree_charges);
    assert_eq!(list.clone().expanded(), tree);
    assert_eq!(list.stored(), tree);
    let figures = |reply: &Reply| (reply.value_bytes(), cost_ns(reply), reply.digest());
    assert_eq!(figures(&list), figures(&tree));
    let mut stored = BytesMut::new();
    list.encode(&mut stored);
    assert_eq!(Reply::decode(&stored).as_ref(), Some(&tree));
    for protocol in [2, 3] {
        let in_script =
            |reply: &Reply| charged(|| format!("{:?}", reply_for_script(reply.clone(), protocol)));
        assert_eq!(in_script(&list), in_script(&tree));
    }
}

/// Texts that look like the protocol, and whose lengths have one to five digits.
fn text() -> impl Strategy<Value = Vec<u8>> {
    let length =
        prop_oneof![8 => 0..12usize, 4 => 95..105usize, 1 => 995..1_005usize, 1 => 32_760..32_790usize];
    (length, 0..9usize).prop_map(|(length, start)| {
        b"*2\r\n$1\r\n\xff".iter().copied().cycle().skip(start).take(length).collect()
    })
}

fn score() -> impl Strategy<Value = f64> {
    let any_number =
        any::<u64>().prop_map(f64::from_bits).prop_filter("only one NaN is a score", |it| !it.is_nan());
    let whole = any::<i64>().prop_map(|number| (number >> (number & 63)) as f64);
    let special = proptest::sample::select(&[f64::INFINITY, f64::NEG_INFINITY, NO_DISTANCE, 0.0, -0.0][..]);
    prop_oneof![any_number, whole, special]
}

fn values(texts: &[Vec<u8>]) -> Vec<Reply> {
    texts.iter().map(|text| Reply::bytes(text)).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn texts_equal_their_tree(texts in vec(text(), 0..12)) {
        for kind in [ListKind::Array, ListKind::Set, ListKind::Pairs] {
            check(|context| ListWriter::of(context, kind, texts.iter().map(Vec::as_slice)), || kind.with(values(&texts)));
        }
    }

    #[test]
    fn scored_members_equal_their_tree(members in vec((text(), score()), 0..12)) {
        let list = |context: &Context| {
            let mut list = ListWriter::new(context, ListKind::Scored, 0, 0);
            members.iter().for_each(|(member, score)| list.push_scored(member, *score));
            list.finish()
        };
        let couples = members.iter().flat_map(|(member, score)| [Reply::bytes(member), Reply::double(*score)]);
        check(list, || Reply::Couples(couples.collect()));
    }

    #[test]
    fn entries_equal_their_tree(entries in vec((text(), vec(text(), 0..12)), 0..4)) {
        let list = |context: &Context| {
            let mut list = ListWriter::new(context, ListKind::Array, 0, 0);
            entries.iter().for_each(|(id, fields)| list.push_entry(id, fields));
            list.finish()
        };
        let tree =
            entries.iter().map(|(id, fields)| Reply::Array(vec![Reply::bytes(id), Reply::Array(values(fields))]));
        check(list, || Reply::Array(tree.collect()));
    }
}

#[test]
fn resp3_pairs_each_member_with_its_score() {
    let mut list = ListWriter::new(&context(), ListKind::Scored, 0, 0);
    list.push_scored(b"a", 1.5);
    list.push_scored(b"", f64::NEG_INFINITY);
    let Reply::Encoded(mut list) = list.finish() else { panic!("the list is not empty") };
    assert_eq!(list.clone().into_items(), "$1\r\na\r\n$3\r\n1.5\r\n$0\r\n\r\n$4\r\n-inf\r\n");
    assert_eq!(list.take_scored(1), "*2\r\n$1\r\na\r\n,1.5\r\n");
    assert_eq!(list.take_scored(100), "*2\r\n$0\r\n\r\n,-inf\r\n");
    assert_eq!(list.encoded_bytes(), 0);
}
