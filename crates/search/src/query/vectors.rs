//! Parses `KNN` and `VECTOR_RANGE`.

use super::Parser;
use super::fields::Named;
use crate::DISTANCES_MAX;
use crate::condition::Condition;
use crate::error::{SearchError, charge, lack, refuse, shown};
use crate::field::{Field, FieldType};
use crate::text::unescaped;
use crate::vector::Probe;
use crate::words::{amount, count, upper};

impl<'a> Parser<'a, '_> {
    /// Reads `[KNN count @field $vector …]`, and returns the count.
    pub(super) fn nearest(&mut self) -> Result<usize, SearchError> {
        self.expect("[")?;
        self.expect("KNN")?;
        let count = count(self.argument()?, "KNN")?;
        self.expect("@")?;
        let field = self.field()?;
        let probe = self.probe(field)?;
        let earlier = self.distances.len();
        while !self.takes("]") {
            let (name, value) = (upper(self.name()?), self.argument()?);
            self.vector_attribute(probe, &name, value)?;
        }
        for (name, value) in self.attributes()? {
            self.vector_attribute(probe, &name, value)?;
        }
        let field = &*self.definition.at(probe.field).name;
        if self.distances.len() == earlier {
            self.name_distance(probe, [b"__", field, b"_score"].concat())?;
        }
        self.distances.rotate_left(earlier);
        Ok(count)
    }

    /// The condition after `@field:[VECTOR_RANGE`.
    pub(super) fn near(&mut self, field: Named<'a>) -> Result<Condition<'a>, SearchError> {
        let radius = amount(self.argument()?, "VECTOR_RANGE")?;
        let probe = self.probe(field)?;
        self.expect("]").map(|()| Condition::Near(probe, radius))
    }

    fn probe(&mut self, field: Named<'a>) -> Result<Probe<'a>, SearchError> {
        let Some((number, Field { field_type: FieldType::Vector(vector_type), .. })) =
            self.of_type(field, "VECTOR")?
        else {
            return self.fail("the name of a VECTOR field before this place");
        };
        self.expect("$")?;
        charge(self.meter, vector_type.distance_ns())?;
        Probe::new(number, vector_type, self.parameter()?)
    }

    pub(super) fn vector_attribute(
        &mut self,
        probe: Probe<'a>,
        name: &str,
        value: &[u8],
    ) -> Result<(), SearchError> {
        match name {
            "AS" | "YIELD_DISTANCE_AS" => {
                let name = unescaped(value).into_owned();
                if self.definition.field(&name).is_some() {
                    return refuse(format_args!(
                        "Property `{}` already exists in schema: give the distance another name",
                        shown(&name)
                    ));
                }
                self.name_distance(probe, name)
            }
            // These trade accuracy for speed in Redis, and cannot improve an exact result.
            "EF_RUNTIME" | "EPSILON" | "BATCH_SIZE" => amount(value, name).map(drop),
            "HYBRID_POLICY" => Ok(()),
            _ => lack(format_args!("the option {name} for vectors")),
        }
    }

    fn name_distance(&mut self, probe: Probe<'a>, name: Vec<u8>) -> Result<(), SearchError> {
        charge(self.meter, self.distances.len() * name.len() / 16)?;
        if self.distances.iter().any(|(_, known)| *known == name) {
            return refuse(format_args!(
                "Property `{}` specified more than once: give each distance its own name",
                shown(&name)
            ));
        }
        if self.distances.len() == DISTANCES_MAX {
            return refuse(format_args!("a query can name {DISTANCES_MAX} distances"));
        }
        self.distances.push((probe, name));
        Ok(())
    }
}
