//! [`CostBudget`]: enforces the cost, memory and nesting limits of one CEL evaluation, and caches
//! its compiled regular expressions.
//!
//! *Cost* is measured in cel-go's units. *Work* is a finer measure of the steps actually performed,
//! which bounds operations that upstream's cost tables underestimate.

use std::collections::HashMap;

use kontiki_api::pattern::{Matcher, translate_go_regex};
use kontiki_json::Value as Json;

use crate::error::EvaluationError;
use crate::pattern;

/// The maximum number of regular expressions that an evaluation caches. Further ones are compiled
/// on each use.
const PATTERNS_MAX: usize = 32;

/// The work that equals one unit of cost. For ordinary expressions, upstream's cost is higher than
/// the cost of the work.
const WORK_PER_COST_UNIT: u64 = 8;

/// What a unit of work counts in the budget of the request.
const REQUEST_WORK_PER_WORK: usize = 8;

/// The work that is free in each evaluation, so that small expressions cost exactly what they cost
/// upstream.
const FREE_WORK: u64 = 100;

/// The work of visiting a part of a value.
const PART_WORK: usize = 4;

/// Bytes of text that are read for one unit of work.
const BYTES_PER_WORK: usize = 16;

/// The work of compiling a regular expression that is not a constant.
const PATTERN_WORK: usize = 40_000;

/// The maximum total size of the values that an evaluation builds, in bytes.
const ALLOCATED_BYTES_MAX: usize = 64 << 20;

/// The size of a list item, in bytes.
const ITEM_BYTES: usize = 32;

/// The maximum nesting of visited values. It exceeds the nesting limit of JSON.
const NESTING_MAX: usize = 150;

/// The cost of an evaluation so far, and its limit.
///
/// Values share their parts, so a small expression can build a value with more parts than could
/// ever be visited. All code that visits or builds parts of values therefore charges this budget as
/// it runs.
pub(crate) struct CostBudget<'a> {
    /// The cost by upstream's tables.
    pub(crate) cost: u64,
    cost_max: u64,
    /// Counts expressions, parts of values and pieces of text that were visited.
    work: u64,
    /// The total size of the values built so far, in bytes.
    allocated_bytes: usize,
    nesting: usize,
    /// The constant patterns of the expression.
    constant_patterns: &'a HashMap<String, Matcher>,
    patterns: HashMap<String, Matcher>,
}

impl<'a> CostBudget<'a> {
    pub(crate) fn new(
        cost_max: u64,
        constant_patterns: &'a HashMap<String, Matcher>,
    ) -> CostBudget<'a> {
        CostBudget {
            cost: 0,
            cost_max,
            work: 0,
            allocated_bytes: 0,
            nesting: 0,
            constant_patterns,
            patterns: HashMap::new(),
        }
    }

    /// Adds to the cost, and stops the evaluation above the limit.
    pub(crate) fn charge_cost(&mut self, cost: u64) -> Result<(), EvaluationError> {
        self.cost = self.cost.saturating_add(cost);
        self.check_limit()
    }

    /// The cost by upstream's tables, or the cost of the work if that is higher.
    pub(crate) fn total_cost(&self) -> u64 {
        self.cost
            .max(self.work.saturating_sub(FREE_WORK) / WORK_PER_COST_UNIT)
    }

    fn check_limit(&self) -> Result<(), EvaluationError> {
        if self.total_cost() > self.cost_max {
            return Err(EvaluationError::CostLimit);
        }
        Ok(())
    }

    /// Charges for work before it is done.
    pub(crate) fn charge_work(&mut self, work: usize) -> Result<(), EvaluationError> {
        self.work = self.work.saturating_add(work as u64);
        self.check_limit()?;
        kontiki_cost::charge(work.saturating_mul(REQUEST_WORK_PER_WORK));
        Ok(())
    }

    /// Charges for text before it is read.
    pub(crate) fn charge_bytes_read(&mut self, bytes: usize) -> Result<(), EvaluationError> {
        self.charge_work(bytes / BYTES_PER_WORK)
    }

    /// Charges for text or bytes before they are built.
    pub(crate) fn charge_byte_allocation(&mut self, bytes: usize) -> Result<(), EvaluationError> {
        self.allocated_bytes = self.allocated_bytes.saturating_add(bytes);
        if self.allocated_bytes > ALLOCATED_BYTES_MAX {
            self.cost = self.cost.max(self.cost_max.saturating_add(1));
            return Err(EvaluationError::CostLimit);
        }
        self.charge_bytes_read(bytes)
    }

    /// Charges for the items of a list or a map before they are built.
    pub(crate) fn charge_item_allocation(&mut self, count: usize) -> Result<(), EvaluationError> {
        self.charge_work(count)?;
        self.charge_byte_allocation(count.saturating_mul(ITEM_BYTES))
    }

    /// Runs a visit of a nested value, one nesting level deeper.
    pub(crate) fn with_deeper_nesting<T>(
        &mut self,
        visit: impl FnOnce(&mut Self) -> Result<T, EvaluationError>,
    ) -> Result<T, EvaluationError> {
        self.charge_work(PART_WORK)?;
        if self.nesting >= NESTING_MAX {
            return Err(EvaluationError::new("the value is nested too deeply"));
        }
        self.nesting += 1;
        let result = visit(self);
        self.nesting -= 1;
        result
    }

    /// Charges for all parts of a JSON value before they are read or copied.
    pub(crate) fn charge_json_read(&mut self, json: &Json) -> Result<(), EvaluationError> {
        self.charge_work(1)?;
        match json {
            Json::String(text) => self.charge_bytes_read(text.len()),
            Json::Array(items) => items
                .iter()
                .try_for_each(|item| self.charge_json_read(item)),
            Json::Object(entries) => entries.iter().try_for_each(|(key, value)| {
                self.charge_bytes_read(key.len())?;
                self.charge_json_read(value)
            }),
            _ => Ok(()),
        }
    }

    /// Returns the compiled regular expression, from the cache if possible.
    pub(crate) fn compile_pattern(&mut self, pattern: &str) -> Result<Matcher, EvaluationError> {
        let known = (self.constant_patterns.get(pattern)).or_else(|| self.patterns.get(pattern));
        if let Some(known) = known {
            return Ok(known.clone());
        }
        self.charge_work(PATTERN_WORK)?;
        let translated =
            translate_go_regex(pattern).map_err(|e| EvaluationError::new(e.to_string()))?;
        self.charge_work(translated.parse_work / REQUEST_WORK_PER_WORK)?;
        let compiled = pattern::compile(pattern, &translated).map_err(EvaluationError::new)?;
        if self.patterns.len() < PATTERNS_MAX {
            self.patterns.insert(pattern.to_owned(), compiled.clone());
        }
        Ok(compiled)
    }
}
