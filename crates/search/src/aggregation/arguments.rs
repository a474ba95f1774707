//! Divides the arguments of `FT.AGGREGATE`. Options can follow the clauses whose meaning they change, so
//! names and expressions are read later.

use std::ops::Range;

use crate::error::{SearchError, lack, refuse};
use crate::query::QueryOptions;
use crate::search::check_scorer;
use crate::words::{Words, upper};

/// The most clauses of an aggregation.
const CLAUSES_MAX: usize = 1_024;

pub(super) type List<'a> = &'a [&'a [u8]];

#[derive(Default)]
pub(super) struct Arguments<'a> {
    pub(super) query: QueryOptions<'a>,
    pub(super) clauses: Vec<Clause<'a>>,
    pub(super) has_scores: bool,
    pub(super) has_cursor: bool,
    scorer: Option<&'a [u8]>,
}

pub(super) enum Clause<'a> {
    LoadAll,
    Load(List<'a>),
    Apply {
        expression: &'a [u8],
        name: &'a [u8],
    },
    Filter(&'a [u8]),
    Group(List<'a>, Vec<ReduceClause<'a>>),
    /// `SORTBY`, `LIMIT`, or both.
    Arrange(List<'a>, Range<usize>),
}

pub(super) struct ReduceClause<'a> {
    /// In upper case.
    pub(super) function: String,
    pub(super) arguments: List<'a>,
    pub(super) name: Option<&'a [u8]>,
}

pub(super) fn alias<'a>(words: &mut Words<'a, '_>) -> Result<Option<&'a [u8]>, SearchError> {
    words.takes("AS").then(|| words.value("AS")).transpose()
}

impl<'a> Arguments<'a> {
    pub(super) fn parse(mut words: Words<'a, 'a>) -> Result<Self, SearchError> {
        let mut arguments = Self::default();
        while let Some(option) = words.keyword() {
            arguments.read(&option, &mut words)?;
            if arguments.clauses.len() > CLAUSES_MAX {
                return refuse(format_args!("an aggregation can have {CLAUSES_MAX} steps"));
            }
        }
        // redis-py names TFIDF in every aggregation, but a scorer has an effect only with `ADDSCORES`.
        arguments.scorer.filter(|_| arguments.has_scores).map(check_scorer).transpose()?;
        Ok(arguments)
    }

    fn read(&mut self, option: &str, words: &mut Words<'a, 'a>) -> Result<(), SearchError> {
        match option {
            "LOAD" if words.takes("*") => self.clauses.push(Clause::LoadAll),
            "LOAD" => self.clauses.push(Clause::Load(words.list(option)?)),
            "APPLY" => {
                let expression = words.value(option)?;
                self.clauses.push(Clause::Apply { expression, name: alias(words)?.unwrap_or(expression) });
            }
            "FILTER" => self.clauses.push(Clause::Filter(words.value(option)?)),
            "GROUPBY" => {
                let names = words.list(option)?;
                let mut reducers = Vec::new();
                while words.takes("REDUCE") {
                    let function = upper(words.value("REDUCE")?);
                    reducers.push(ReduceClause {
                        arguments: words.list(&function)?,
                        name: alias(words)?,
                        function,
                    });
                }
                self.clauses.push(Clause::Group(names, reducers));
            }
            "SORTBY" => self.read_sorting(words)?,
            "LIMIT" => {
                let offset = words.count(option)?;
                let page = offset..offset.saturating_add(words.count(option)?);
                match self.open_arrangement() {
                    Some((_, known)) => *known = page,
                    None => self.clauses.push(Clause::Arrange(&[], page)),
                }
            }
            "SCORER" => self.scorer = Some(words.value(option)?),
            "ADDSCORES" => self.has_scores = true,
            "WITHCURSOR" => {
                self.has_cursor = true;
                while words.takes("COUNT") || words.takes("MAXIDLE") {
                    words.count(option)?;
                }
            }
            // The count is always exact.
            "WITHOUTCOUNT" => {}
            "WITHSCHEMA" | "WITHSCORES" | "WITHSORTKEYS" | "NOCONTENT" | "INKEYS" | "RETURN" => {
                return lack(format_args!("the option {option} in an aggregation"));
            }
            _ => self.query.read(option, words)?,
        }
        Ok(())
    }

    fn read_sorting(&mut self, words: &mut Words<'a, 'a>) -> Result<(), SearchError> {
        let names = words.list("SORTBY")?;
        let mut page = 0..usize::MAX;
        if let Some(([], earlier)) = self.open_arrangement() {
            std::mem::swap(&mut page, earlier);
        }
        if words.takes("MAX")
            && let count @ 1.. = words.count("MAX")?
        {
            page.end = page.start.saturating_add(count);
        }
        self.clauses.push(Clause::Arrange(names, page));
        Ok(())
    }

    /// As in Redis, `LIMIT` and `SORTBY` are one step in either order, unless rows are filtered or grouped
    /// between them.
    fn open_arrangement(&mut self) -> Option<(List<'a>, &mut Range<usize>)> {
        let mut open = self
            .clauses
            .iter_mut()
            .rev()
            .take_while(|it| !matches!(it, Clause::Filter(_) | Clause::Group(..)));
        open.find_map(
            |clause| if let Clause::Arrange(names, page) = clause { Some((*names, page)) } else { None },
        )
    }
}
