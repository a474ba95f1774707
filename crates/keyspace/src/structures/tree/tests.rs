use proptest::prelude::*;

use super::*;

type Model = Vec<(Vec<u8>, Vec<u8>)>;

/// Checks what each node knows about the nodes below it. Returns the height.
fn check(node: &Node, is_root: bool, leaf_bytes_max: usize) -> usize {
    match node.below() {
        Below::Leaf(leaf) => {
            let mut pairs = Pairs(leaf);
            assert_eq!(pairs.by_ref().count(), node.pairs);
            assert!(pairs.0.is_empty() && (leaf.len() <= leaf_bytes_max || node.pairs == 1));
            assert_eq!(node.head, head_of(node.first_key()));
            let Content::Leaf(allocated) = &node.content else { return 0 };
            assert_eq!(allocated.len(), room_for(node.bytes));
            assert!(is_root || node.pairs > 0);
            1
        }
        Below::Branch(children) => {
            assert!(children.len() <= CHILDREN_MAX && children.len() > usize::from(is_root));
            let heights: Vec<usize> =
                children.iter().map(|child| check(child, false, leaf_bytes_max)).collect();
            assert!(heights.iter().all(|height| *height == heights[0]));
            assert_eq!(node.pairs, children.iter().map(|child| child.pairs).sum::<usize>());
            assert_eq!(node.bytes, children.iter().map(|child| child.bytes).sum::<usize>());
            assert_eq!(node.head, children[0].head);
            heights[0] + 1
        }
    }
}

fn same(tree: &Tree, model: &Model) {
    same_within(tree, model, APPENDED_BYTES_MAX);
}

fn same_within(tree: &Tree, model: &Model, leaf_bytes_max: usize) {
    check(&tree.0, true, leaf_bytes_max);
    let pairs: Vec<Pair<'_>> = model.iter().map(|(key, value)| (&key[..], &value[..])).collect();
    assert!(tree.between(0..tree.len()).eq(pairs.iter().copied()));
    let mut unvisited = pairs.iter();
    let visited = tree.try_each(&mut |pair, _| (unvisited.next() == Some(&pair)).then_some(()).ok_or(()));
    assert!(visited.is_ok() && unvisited.next().is_none());
    let mut bytes = Vec::new();
    pairs.iter().for_each(|pair| put(&mut bytes, *pair));
    let mut read = Vec::new();
    while !tree.piece_at(read.len()).is_empty() {
        read.extend_from_slice(tree.piece_at(read.len()));
    }
    assert!(read == bytes && tree.bytes() == bytes.len());
}

proptest! {
    #[test]
    fn places_work_like_those_of_a_vector(
        steps in proptest::collection::vec((any::<u16>(), 0..10u8, 0..400usize), 1..600),
        (leaf_bytes_max, scale) in prop_oneof![
            2 => Just((LEAF_BYTES_MAX, 1)),
            1 => (Just(WIDE_LEAF_BYTES_MAX), 1..40usize),
        ],
    ) {
        let (mut tree, mut model, mut clone) = (Tree::default(), Model::new(), None);
        for (number, (at, kind, size)) in steps.into_iter().enumerate() {
            // Some are larger than a leaf.
            let size = scale * if size > 390 { size * 10 } else { size / 8 };
            let (key, value) = (number.to_le_bytes().to_vec(), vec![number as u8; size]);
            let at = usize::from(at) % (model.len() + 1);
            match kind {
                0..=5 => {
                    // Often at the ends.
                    let at = [at, at, at, 0, model.len(), model.len()][usize::from(kind)];
                    tree.change(&Change { at, removes: false, put: Some((&key, &value)), leaf_bytes_max });
                    model.insert(at, (key, value));
                }
                6 if at < model.len() => {
                    tree.change(&Change { at, removes: true, put: Some((&key, &value)), leaf_bytes_max });
                    model[at] = (key, value);
                }
                7..=8 if at < model.len() => {
                    let at = if kind == 8 { 0 } else { at };
                    tree.change(&Change { at, removes: true, put: None, leaf_bytes_max });
                    model.remove(at);
                }
                _ => clone = Some((tree.clone(), model.clone())),
            }
            let expected = model.get(at).map(|(key, value)| (&key[..], &value[..]));
            prop_assert_eq!(tree.get(at), expected);
        }
        let leaf_bytes_max = leaf_bytes_max.max(APPENDED_BYTES_MAX);
        same_within(&tree, &model, leaf_bytes_max);
        same(&Tree::of(tree.between(0..tree.len())), &model);
        if let Some((tree, model)) = clone {
            same_within(&tree, &model, leaf_bytes_max);
        }
    }

    /// The keys with one head can fill several leaves and branches.
    #[test]
    fn all_keys_with_some_heads_are_found(
        counts in proptest::collection::vec(prop_oneof![0..3u8, 0..150u8], 0..20),
        heads in proptest::collection::btree_set(0..22u64, 0..12),
    ) {
        let key = |head: u64, last| [&head.to_be_bytes()[..], &[last]].concat();
        let keys = (1..).zip(counts).flat_map(|(head, count)| (0..count).map(move |last| key(head, last)));
        let (keys, value) = (Vec::from_iter(keys), [0; 400]);
        let pairs = keys.iter().map(|key| (&key[..], &value[..]));
        let tree = Tree::of(pairs.clone());
        let mut found = tree.with_heads(&Vec::from_iter(heads.clone()));
        found.sort_unstable();
        prop_assert!(pairs.filter(|(key, _)| heads.contains(&head_of(key))).eq(found));
    }

    #[test]
    fn sorted_keys_are_found(
        keys in proptest::collection::vec(proptest::collection::vec(0..3u8, 0..12), 1..800),
    ) {
        let (mut tree, mut model) = (Tree::default(), std::collections::BTreeMap::new());
        for (number, key) in keys.into_iter().enumerate() {
            let value = number.to_string();
            match tree.find(&key) {
                Ok(at) if number % 3 == 0 => {
                    tree.remove(at);
                    assert!(model.remove(&key).is_some());
                    continue;
                }
                Ok(at) => tree.replace(at, (&key, value.as_bytes())),
                Err(at) => tree.insert(at, (&key, value.as_bytes())),
            }
            model.insert(key, value.into_bytes());
        }
        same(&tree, &model.clone().into_iter().collect());
        for (key, value) in &model {
            prop_assert_eq!(tree.value(key), Some(&value[..]));
        }
    }
}

#[test]
fn sorted_input_fills_the_leaves() {
    for is_ascending in [true, false] {
        let mut tree = Tree::default();
        for number in 0..20_000u32 {
            let at = if is_ascending { tree.len() } else { 0 };
            tree.insert(at, (&number.to_be_bytes(), b"some value"));
        }
        check(&tree.0, true, APPENDED_BYTES_MAX);
        let mut leaves = 0;
        let mut offset = 0;
        while offset < tree.bytes() {
            offset += tree.piece_at(offset).len();
            leaves += 1;
        }
        assert!(tree.bytes() > leaves * LEAF_BYTES_MAX * 9 / 10, "{leaves} leaves");
    }
}

#[test]
fn leaves_that_have_shrunk_are_joined() {
    let mut tree = Tree::default();
    (0..1_000).for_each(|at| tree.insert(at, (b"", &[b'x'; 1_000])));
    (0..1_000).for_each(|at| tree.replace(at, (b"", b"")));
    let Content::Branch(children) = &tree.0.content else { return };
    assert!(children.len() < 20, "{} leaves for {} bytes", children.len(), tree.bytes());
}

#[test]
fn malformed_bytes_end_early() {
    for bytes in [&[1][..], &[1, 1, 0], &[0x80; 20], &[0xff; 20]] {
        let mut pairs = Pairs(bytes);
        assert!(pairs.next().is_none() && !pairs.0.is_empty());
    }
}

proptest! {
    #[test]
    fn a_slice_has_the_pairs_of_its_places_and_can_change(
        (count, size) in (0..3_000usize, prop_oneof![0..20usize, 600..700usize]),
        ends in [any::<prop::sample::Index>(), any::<prop::sample::Index>()],
    ) {
        let model: Model = (0..count).map(|at| (at.to_be_bytes().to_vec(), vec![7; size + at % 3])).collect();
        let tree = Tree::of(model.iter().map(|(key, value)| (&key[..], &value[..])));
        let [one, other] = ends.map(|end| end.index(count + 1));
        let places = one.min(other)..one.max(other);
        let (mut slice, mut kept) = (tree.slice(places.clone()), model[places.clone()].to_vec());
        same(&slice, &kept);
        prop_assert_eq!(slice.bytes(), tree.bytes_of(&places));
        for _ in 0..kept.len().min(40) {
            slice.remove(0);
            kept.remove(0);
            slice.insert(kept.len(), (b"last", b""));
            kept.push((b"last".to_vec(), Vec::new()));
        }
        same(&slice, &kept);
        same(&tree, &model);
    }

    #[test]
    fn pairs_are_removed_from_a_range_in_one_pass(
        (count, size) in (0..3_000usize, prop_oneof![0..20usize, 600..700usize]),
        ends in [any::<prop::sample::Index>(), any::<prop::sample::Index>()],
        kept_each in prop_oneof![1..4usize, 500..5_000usize],
    ) {
        let model: Model = (0..count).map(|at| (at.to_be_bytes().to_vec(), vec![7; size + at % 3])).collect();
        let tree = Tree::of(model.iter().map(|(key, value)| (&key[..], &value[..])));
        let [one, other] = ends.map(|end| end.index(count + 1));
        let places = one.min(other)..one.max(other);
        let is_removed = |at: usize| !(at + 1).is_multiple_of(kept_each);
        let (mut changed, mut kept, mut asked) = (tree.clone(), model.clone(), places.clone());
        changed.remove_where(places.clone(), |(key, _)| {
            let at = asked.next().unwrap();
            assert_eq!(key, at.to_be_bytes());
            is_removed(at)
        });
        let mut all = 0..count;
        kept.retain(|_| all.next().is_some_and(|at| !places.contains(&at) || !is_removed(at)));
        same(&changed, &kept);
        changed.remove_where(0..changed.len(), |_| true);
        same(&changed, &Model::new());
        same(&tree, &model);
    }
}

/// The size of the allocation of each leaf.
fn leaf_sizes(tree: &Tree) -> Vec<usize> {
    let mut offset = 0;
    let next = || {
        let bytes = tree.piece_at(offset).len();
        offset += bytes;
        (bytes > 0).then(|| room_for(bytes))
    };
    std::iter::from_fn(next).collect()
}

#[test]
fn the_copy_of_a_leaf_that_does_not_grow_has_the_same_size() {
    let mut tree = Tree::default();
    (0..2_000).for_each(|at| tree.insert(at, (b"", &[0; 60])));
    let snapshot = tree.clone();
    (0..2_000).for_each(|at| tree.replace(at, (b"", &[1; 60])));
    assert_eq!(leaf_sizes(&tree), leaf_sizes(&snapshot));
}

#[test]
fn most_leaves_of_a_loaded_tree_grow_into_the_gaps_of_others() {
    let pair = (&b""[..], &[0; 60][..]);
    let mut tree = Tree::of(std::iter::repeat_n(pair, 2_000));
    let mut gaps = leaf_sizes(&tree);
    (0..2_000).step_by(10).rev().for_each(|at| tree.insert(at, pair));
    let mut new_bytes = 0;
    for size in leaf_sizes(&tree) {
        match gaps.iter().position(|gap| *gap == size) {
            Some(at) => _ = gaps.swap_remove(at),
            None => new_bytes += size,
        }
    }
    assert!(new_bytes < tree.bytes() / 3, "{new_bytes} of {} bytes", tree.bytes());
}
