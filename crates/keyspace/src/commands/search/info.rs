//! `FT.INFO` and `FT._LIST`.
//!
//! node-redis 4 reads `FT.INFO` by position, so the reply has all fields of Redis in their order. Those that
//! describe Redis's own data structures are 0.

use quorate_search::{Definition, Field, FieldType, KeyType};

use super::{Request, SearchResult, UNKNOWN_INDEX, indexes_to_read, named};
use crate::databases::indexes::index::Index;
use crate::execution::spec::Access;
use crate::execution::view::View;
use crate::values::reply::Reply;

type Fields = Vec<(&'static str, Reply)>;

/// The indexes that the user may search.
pub(super) fn list(view: &View<'_>, request: Request<'_>) -> SearchResult {
    let indexes = indexes_to_read(view)?.iter();
    let permitted =
        indexes.filter(|index| request.check_access(view, index.definition(), Access::READ).is_ok());
    Ok(Reply::Set(permitted.map(|index| Reply::bytes(&index.head.names[0])).collect()))
}

fn zeros(names: &'static str) -> Fields {
    names.split(' ').map(|name| (name, Reply::Integer(0))).collect()
}

fn texts<'a>(texts: impl IntoIterator<Item = &'a Box<[u8]>>) -> Reply {
    Reply::Array(texts.into_iter().map(|text| Reply::bytes(text)).collect())
}

pub(super) fn info(view: &View<'_>, request: Request<'_>) -> SearchResult {
    /// The cost and the memory of the fields that each reply has.
    const REPLY_WORK: u64 = 200;
    const REPLY_BYTES: u64 = 8 << 10;
    let indexes = indexes_to_read(view)?;
    let index = &indexes[request.find(view, indexes, request.args[0])?.ok_or(UNKNOWN_INDEX)?];
    view.context.data_budget().charge(REPLY_WORK, REPLY_BYTES);
    let (definition, [postings, oversized]) = (index.definition(), index.counts());
    let [documents, failures] =
        [index.totals.documents, index.totals.failures].map(|it| Reply::count(it as usize));
    let mut all = vec![
        ("index_name", Reply::bytes(&index.head.names[0])),
        ("index_options", Reply::Array(Vec::new())),
        ("index_definition", keys_of(definition)),
        ("attributes", Reply::Array(definition.fields.iter().map(attribute).collect())),
        ("num_docs", documents),
    ];
    all.extend(zeros("max_doc_id num_terms"));
    all.push(("num_records", Reply::count(postings)));
    all.extend(zeros(
        "inverted_sz_mb vector_index_sz_mb total_inverted_index_blocks offset_vectors_sz_mb doc_table_size_mb \
         sortable_values_size_mb key_table_size_mb tag_overhead_sz_mb text_overhead_sz_mb",
    ));
    all.push(("total_index_memory_sz_mb", Reply::double(index.bytes() as f64 / f64::from(1 << 20))));
    all.extend(zeros("geoshapes_sz_mb records_per_doc_avg bytes_per_record_avg offsets_per_term_avg offset_bits_per_record_avg"));
    all.push(("hash_indexing_failures", failures));
    all.extend(zeros("total_indexing_time"));
    all.push(("indexing", Reply::Integer((!index.is_built()).into())));
    all.push(("percent_indexed", Reply::double(index.progress())));
    all.extend(zeros("number_of_uses cleaning"));
    let collections = "bytes_collected total_ms_run total_cycles average_cycle_time_ms last_run_time_ms gc_numeric_trees_missed gc_blocks_denied";
    all.push(("gc_stats", named(zeros(collections))));
    all.push(("cursor_stats", named(zeros("global_idle global_total index_capacity index_total"))));
    all.extend(definition.has_own_stop_words.then(|| ("stopwords_list", texts(&definition.stop_words))));
    all.push(("dialect_stats", named(zeros("dialect_1 dialect_2 dialect_3 dialect_4"))));
    all.push(("Index Errors", errors_of(index)));
    all.push(("field statistics", Reply::Array(Vec::new())));
    all.push(("oversized_docs", Reply::count(oversized)));
    all.push(("aliases", texts(&index.head.names[1..])));
    Ok(named(all))
}

fn keys_of(definition: &Definition) -> Reply {
    let key_type = if definition.key_type == KeyType::Hash { "HASH" } else { "JSON" };
    named(vec![
        ("key_type", Reply::other_status(key_type)),
        ("prefixes", texts(&definition.prefixes)),
        ("default_score", Reply::double(definition.score)),
    ])
}

fn errors_of(index: &Index) -> Reply {
    let error = |field| [b"wrong type or size in the field ", &*index.definition().at(field).name].concat();
    let (key, error) =
        index.failure().map_or((&b"N/A"[..], b"N/A".to_vec()), |(key, field)| (key, error(field)));
    named(vec![
        ("indexing failures", Reply::count(index.totals.failures as usize)),
        ("last indexing error", Reply::bytes(&error)),
        ("last indexing error key", Reply::bytes(key)),
    ])
}

fn attribute(field: &Field) -> Reply {
    let word = |word: &str| Reply::bytes(word.as_bytes());
    let options: Fields = match &field.field_type {
        FieldType::Tag(separator) => vec![("SEPARATOR", Reply::bytes(separator.as_slice()))],
        FieldType::Numeric | FieldType::Geo => Vec::new(),
        FieldType::Text(weight) => vec![("WEIGHT", Reply::double(*weight))],
        FieldType::Vector(vector) => {
            let [element, metric] = vector.names().map(word);
            let algorithm = word(if vector.hnsw.is_some() { "HNSW" } else { "FLAT" });
            let dimensions = Reply::count(vector.dimensions);
            let mut options = vec![
                ("algorithm", algorithm),
                ("data_type", element),
                ("dim", dimensions),
                ("distance_metric", metric),
            ];
            options.extend(
                ["M", "ef_construction"].into_iter().zip(vector.hnsw.into_iter().flatten().map(Reply::count)),
            );
            options
        }
    };
    let names = [
        ("identifier", Reply::bytes(&field.source.identifier)),
        ("attribute", Reply::bytes(&field.name)),
        ("type", word(field.field_type.keyword())),
    ];
    let pairs: Vec<Reply> =
        names.into_iter().chain(options).flat_map(|(name, value)| [word(name), value]).collect();
    let flags: Vec<Reply> = field.flag_names().map(word).collect();
    let flat = Reply::Array([&pairs[..], &flags].concat());
    Reply::by_protocol(flat, Reply::Pairs([pairs, vec![word("flags"), Reply::Array(flags)]].concat()))
}
