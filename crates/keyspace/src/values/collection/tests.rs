use proptest::prelude::*;

use super::*;

/// The bytes that a snapshot stores for the collection.
pub(super) fn saved(collection: &Collection) -> Vec<u8> {
    let mut bytes = Vec::new();
    while !collection.piece_at(bytes.len()).is_empty() {
        bytes.extend_from_slice(collection.piece_at(bytes.len()));
    }
    bytes
}

/// A copy of the collection, as a snapshot restores it.
fn reloaded(collection: &Collection) -> Collection {
    let bytes = saved(collection);
    let loaded = Collection::load(collection.kind(), 7, &bytes).unwrap();
    assert_eq!(loaded.digest(), collection.digest());
    assert_eq!((loaded.len(), loaded.overhead_bytes()), (collection.len(), collection.overhead_bytes()));
    loaded
}

proptest! {
    #[test]
    fn a_list_and_its_digest(steps in proptest::collection::vec((0..9u8, any::<u16>(), 0..5u8), 1..200)) {
        let (mut list, mut model) = (Collection::new(Kind::List, 7), Vec::new());
        for (kind, at, element) in steps {
            let at = usize::from(at) % (model.len() + 1);
            match kind {
                0..=4 => {
                    list.insert_element(at, &[element]);
                    model.insert(at, element);
                }
                5 if at < model.len() => {
                    list.replace_element(at, &[element]);
                    model[at] = element;
                }
                6 if at < model.len() => {
                    list.remove_element(at);
                    model.remove(at);
                }
                7 if at < model.len() => {
                    let kept = at..model.len() - at / 2;
                    if kept.start < kept.end {
                        list.keep(kept.clone());
                        model = model[kept].to_vec();
                    }
                }
                _ => {
                    let places: Vec<usize> = (0..model.len()).filter(|at| model[*at] == element).collect();
                    list.remove_elements(&places);
                    model.retain(|other| *other != element);
                }
            }
        }
        let elements: Vec<u8> = reloaded(&list).elements(0..list.len()).flatten().copied().collect();
        prop_assert_eq!(&elements, &model);
        // Another order has another digest.
        model.reverse();
        let mut reversed = Collection::new(Kind::List, 7);
        model.iter().for_each(|element| reversed.insert_element(reversed.len(), &[*element]));
        prop_assert_eq!(reversed.digest() == list.digest(), elements == model);
    }

    #[test]
    fn many_changes_at_once_have_the_results_of_single_ones(
        members in proptest::collection::btree_map(any::<u16>(), 0..50u8, 1..400),
        places in [any::<prop::sample::Index>(), any::<prop::sample::Index>()],
    ) {
        let members: Vec<(Vec<u8>, f64)> =
            members.iter().map(|(member, score)| (member.to_string().into(), f64::from(*score))).collect();
        let names: Vec<&[u8]> = members.iter().map(|(member, _)| &member[..]).collect();
        let [mut filled, mut single] = [Kind::Set; 2].map(|kind| Collection::new(kind, 7));
        filled.fill(&names);
        prop_assert!(names.iter().all(|name| single.set(name, b"")));
        prop_assert_eq!(reloaded(&filled).digest(), single.digest());
        let [mut filled, mut single] = [Kind::SortedSet; 2].map(|kind| Collection::new(kind, 7));
        filled.fill_scored(&members);
        prop_assert!(members.iter().all(|(member, score)| single.set_score(member, *score).is_none()));
        prop_assert_eq!(reloaded(&filled).digest(), single.digest());
        let [one, other] = places.map(|place| place.index(members.len()));
        let places = one.min(other)..one.max(other) + 1;
        let removed: Vec<Vec<u8>> = single.scored(places.clone()).map(|(member, _)| member.to_vec()).collect();
        prop_assert!(removed.iter().all(|member| single.remove(member)));
        filled.remove_places(places);
        prop_assert_eq!(reloaded(&filled).digest(), single.digest());
        prop_assert!(members.iter().all(|(member, _)| filled.score(member) == single.score(member)));
    }

    #[test]
    fn a_sorted_set_has_the_order_of_its_scores(
        (members, steps) in (1..60u8, proptest::collection::vec((0..60u8, -5..5i8, any::<bool>()), 1..200)),
    ) {
        let (mut set, mut model) = (Collection::new(Kind::SortedSet, 7), std::collections::BTreeMap::new());
        for (member, score, removes) in steps {
            let member = member % members;
            if removes {
                prop_assert_eq!(set.remove(&[member]), model.remove(&member).is_some());
            } else {
                let score = f64::from(score) / 2.0;
                prop_assert_eq!(set.set_score(&[member], score), model.insert(member, score));
            }
        }
        let mut sorted: Vec<(f64, u8)> = model.iter().map(|(member, score)| (*score, *member)).collect();
        sorted.sort_by(|a, b| a.partial_cmp(b).unwrap());
        let set = reloaded(&set);
        // With and without the second tree, the order of the names is the same.
        let names = set.small_set_by_hash();
        if !names.is_empty() {
            let mut large = set.clone();
            large.scores = Some(Box::new(Tree::of(names.iter().map(|(name, _, score)| (&name[..], *score)))));
            prop_assert_eq!(large.overhead_bytes(), set.overhead_bytes());
            prop_assert!(large.names(1..9).eq(set.names(1..9)));
            prop_assert_eq!(large.scan(0, 3), set.scan(0, 3));
        }
        let found: Vec<(f64, u8)> = set.scored(0..set.len()).map(|(member, score)| (score, member[0])).collect();
        prop_assert_eq!(found, sorted.clone());
        for (place, (score, member)) in sorted.iter().enumerate() {
            prop_assert_eq!((set.rank(&[*member]), set.score(&[*member])), (Some((place, *score)), Some(*score)));
            prop_assert_eq!(set.place_after(*score), sorted.iter().filter(|(other, _)| other <= score).count());
        }
    }
}

#[test]
fn a_scan_returns_all_that_stays() {
    let mut hash = Collection::new(Kind::Hash, 7);
    let names: Vec<String> = (0..5_000).map(|number| format!("field{number}")).collect();
    names.iter().for_each(|name| assert!(hash.set(name.as_bytes(), b"v")));
    let (mut cursor, mut found) = (0, Vec::new());
    loop {
        let (next, places) = hash.scan(cursor, 10);
        let names: Vec<Vec<u8>> = hash.names(places).map(|(name, _)| name.to_vec()).collect();
        // Like a client that deletes each name that the scan has returned.
        names.iter().for_each(|name| assert!(hash.remove(name)));
        found.extend(names);
        cursor = next;
        if next == 0 {
            break;
        }
    }
    assert_eq!((found.len(), hash.len(), hash.digest), (names.len(), 0, 0));
}

#[test]
fn scores_are_sorted_as_numbers() {
    let scores = [f64::NEG_INFINITY, -2.0, -1e-9, 0.0, 1e-9, 1.5, 1e300, f64::INFINITY];
    let bytes = scores.map(score_to_bytes);
    assert!(bytes.is_sorted());
    assert_eq!(bytes.map(|bytes| score_from_bytes(&bytes)), scores);
    assert_eq!(score_to_bytes(-0.0), score_to_bytes(0.0));
}

#[test]
fn malformed_content_is_refused() {
    for (kind, bytes) in [
        (Kind::Hash, &[1, 0, 7][..]),
        (Kind::SortedSet, &[4, 0, 1, 2, 3, 4]),
        (Kind::List, &[1, 0, 7]),
        (Kind::List, &[0, 9]),
    ] {
        assert!(Collection::load(kind, 7, bytes).is_none());
    }
}

/// A collection of this type with `count` items, and with a second tree if the type can have one.
fn filled(kind: Kind, count: usize) -> Collection {
    let mut collection = Collection::new(kind, 7);
    for number in 0..count {
        let (name, value) = (number.to_string().into_bytes(), vec![b'v'; number * 37 % 300]);
        match kind {
            Kind::List => collection.insert_element(number, &value),
            Kind::Set => assert!(collection.set(&name, b"")),
            Kind::SortedSet => assert!(collection.set_score(&name, (number % 9) as f64).is_none()),
            Kind::Stream => collection.add_entry(Id { ms: number as u64, seq: 1 }, &[&name, &value]),
            Kind::Json | Kind::Bloom => unreachable!("no collections"),
            Kind::Hash => {
                collection.set(&name, &value);
                collection.set_deadline(&name, Some(number as u64).filter(|ms| ms % 3 == 1));
            }
        }
    }
    collection
}

fn snapshot_bytes(collection: &Collection) -> Vec<u8> {
    let mut bytes = Vec::new();
    collection.pairs.write_to(&mut bytes);
    collection.more.iter().for_each(|more| more.write_to(&mut bytes));
    bytes
}

proptest! {
    #[test]
    fn a_collection_is_built_from_pieces_of_any_length(
        kind in prop::sample::select(&Kind::ALL[..]).prop_filter("no collection", |it| it.is_collection()),
        count in 1..400usize, piece_bytes in 1..700usize,
    ) {
        let collection = filled(kind, count);
        let bytes = snapshot_bytes(&collection);
        let build = |bytes: &[u8], keeps_items| {
            let mut builder = CollectionBuilder::new(kind, 7, keeps_items);
            bytes.chunks(piece_bytes).try_for_each(|piece| builder.add(piece))?;
            builder.finish()
        };
        let (built, counted) = (build(&bytes, true).unwrap().collection.unwrap(), build(&bytes, false).unwrap());
        prop_assert!(snapshot_bytes(&built) == bytes && built.digest() == collection.digest());
        prop_assert!(kind != Kind::SortedSet || built.names(0..count).eq(collection.names(0..count)));
        prop_assert_eq!((counted.digest, counted.bytes), (collection.digest(), bytes.len()));
        prop_assert!(counted.collection.is_none() && build(&bytes[..bytes.len() - 1], true).is_none());
    }

    #[test]
    fn trimming_a_large_collection_has_the_result_of_single_removals(
        is_list in any::<bool>(),
        count in 1..300usize,
        ends in [any::<prop::sample::Index>(), any::<prop::sample::Index>()],
    ) {
        let mut single = filled(if is_list { Kind::List } else { Kind::Stream }, count);
        let [one, other] = ends.map(|end| end.index(count + 1));
        let kept = one.min(other)..one.max(other);
        let mut trimmed = single.clone();
        drop(trimmed.trim_large(kept.clone()));
        let remove = if is_list { Collection::remove_element } else { Collection::remove_entry };
        (0..count).rev().filter(|place| !kept.contains(place)).for_each(|place| remove(&mut single, place));
        prop_assert!(snapshot_bytes(&trimmed) == snapshot_bytes(&single));
        prop_assert_eq!(trimmed.digest(), single.digest());
    }

    #[test]
    fn a_search_finds_an_element_from_both_ends(elements in prop::collection::vec(0..9u8, 1..4_000), start in 0..9usize) {
        let list = Collection::list(7, elements.chunks(1));
        let places = start.min(elements.len())..elements.len();
        let expected = places.clone().filter(|place| elements[*place] == 3);
        prop_assert!(list.places_of_element(&[3], places.clone(), false).eq(expected.clone()));
        prop_assert!(list.places_of_element(&[3], places, true).eq(expected.rev()));
    }
}

/// A list with more than 2^32 elements needs 8 GiB, so the test uses only the last element of such a list.
#[test]
fn the_digest_of_a_list_has_no_limit_for_places() {
    let at = |place| Collection::digest_of_elements(place, [&b"element"[..]].into_iter());
    assert_ne!(at(1 << 32), at(0));
    assert_eq!(Collection::digest_moved_back(at(1 << 32), (1 << 32) - 1), at(1));
}
