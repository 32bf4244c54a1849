//! The order between runs that the task graph implies, regardless of timestamps: upstream tasks, job
//! dependencies and parent runs.
//!
//! Invariant: every search terminates, even in a graph with cycles.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
};

use crate::{
    rows::NameHash,
    run::{LineageRun, Runs},
};

/// The maximum number of parent runs that are followed upwards from a run. It is twice the usual nesting
/// depth of four: workflow, task, Spark application and Spark job.
pub(crate) const MAX_ANCESTORS: usize = 8;

/// The number of task graph edges that all searches for an order between runs may follow in total.
/// [`EDGES_PER_RUN`] is added to this budget for each run.
const BASE_EDGE_BUDGET: usize = 1_000_000;
const EDGES_PER_RUN: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum OrderNode {
    Run(NameHash),
    /// All runs of a task in one run of its workflow.
    Task(NameHash, NameHash),
}

/// A graph of which runs are known to end before others start. Such runs cannot race.
pub(crate) struct RunOrder<'a> {
    runs: &'a Runs,
    /// For each node, the nodes that end before it starts.
    before: BTreeMap<OrderNode, Vec<OrderNode>>,
    edges_left: Cell<usize>,
}

impl<'a> RunOrder<'a> {
    /// Builds the task graph from the runs' job dependencies and upstream Airflow tasks.
    pub(crate) fn new(runs: &'a Runs) -> Self {
        // `before` maps each node to the nodes that must finish before it starts.
        let mut before: BTreeMap<OrderNode, Vec<OrderNode>> = BTreeMap::new();
        for (key, LineageRun { facts, .. }) in runs.iter() {
            for upstream in &facts.after {
                before.entry(OrderNode::Run(*key)).or_default().push(OrderNode::Run(*upstream));
            }
            for downstream in &facts.before {
                before.entry(OrderNode::Run(*downstream)).or_default().push(OrderNode::Run(*key));
            }
            if let Some(workflow) = facts.parent
                && let Some(task) = &facts.task
            {
                let upstream = || task.upstream.iter().map(|id| OrderNode::Task(workflow, *id)).collect();
                before.entry(OrderNode::Task(workflow, task.id)).or_insert_with(upstream);
            }
        }
        before.retain(|_, earlier| !earlier.is_empty());
        Self { runs, before, edges_left: Cell::new(BASE_EDGE_BUDGET + EDGES_PER_RUN * runs.count()) }
    }

    /// Returns the ancestors of a run, nearest first.
    pub(crate) fn ancestors(&self, run: &LineageRun) -> impl Iterator<Item = NameHash> {
        std::iter::successors(run.facts.parent, |key| self.runs.get(key)?.facts.parent).take(MAX_ANCESTORS)
    }

    /// Returns whether the task graph orders two runs, so that they cannot race. Once the limit on graph
    /// edges to search is reached, it returns true for any run with dependencies.
    pub(crate) fn rules_out_race(&self, one: &LineageRun, other: &LineageRun) -> bool {
        let one = self.run_and_ancestor_nodes(one.name.key);
        let other = self.run_and_ancestor_nodes(other.name.key);
        // The first node is the run itself.
        let is_nested = one.contains(&other[0]) || other.contains(&one[0]);
        is_nested
            || self.find_dependency_path(&one, &other) != PathSearch::NotFound
            || self.find_dependency_path(&other, &one) != PathSearch::NotFound
    }

    pub(crate) fn is_before(&self, earlier: &LineageRun, later: &LineageRun) -> bool {
        self.find_dependency_path(
            &self.run_and_ancestor_nodes(later.name.key),
            &self.run_and_ancestor_nodes(earlier.name.key),
        ) == PathSearch::Found
    }

    pub(crate) const fn is_search_budget_exhausted(&self) -> bool {
        self.edges_left.get() == 0
    }

    /// Returns the graph nodes of a run and of all tasks and runs that contain it.
    fn run_and_ancestor_nodes(&self, mut key: NameHash) -> Vec<OrderNode> {
        let mut nodes = vec![OrderNode::Run(key)];
        for _ in 0..MAX_ANCESTORS {
            let Some(LineageRun { facts, .. }) = self.runs.get(&key) else { break };
            let Some(parent) = facts.parent else { break };
            nodes.extend(facts.task.as_ref().map(|task| OrderNode::Task(parent, task.id)));
            nodes.push(OrderNode::Run(parent));
            key = parent;
        }
        nodes
    }

    /// Searches for a chain of dependencies from one of `later` back to one of `earlier`.
    fn find_dependency_path(&self, later: &[OrderNode], earlier: &[OrderNode]) -> PathSearch {
        let mut next = later.to_vec();
        let mut seen = BTreeSet::new();
        while let Some(node) = next.pop() {
            for before in self.before.get(&node).into_iter().flatten() {
                let edges_left = self.edges_left.get();
                if edges_left == 0 {
                    return PathSearch::OutOfBudget;
                }
                self.edges_left.set(edges_left - 1);
                if earlier.contains(before) {
                    return PathSearch::Found;
                }
                if seen.insert(*before) {
                    match before {
                        // A run also starts after everything that precedes the tasks and runs that contain
                        // it.
                        OrderNode::Run(key) => next.extend(self.run_and_ancestor_nodes(*key)),
                        OrderNode::Task(..) => next.push(*before),
                    }
                }
            }
        }
        PathSearch::NotFound
    }
}

/// The result of a search for a dependency between two runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PathSearch {
    Found,
    NotFound,
    /// The search stopped early, so a dependency may exist.
    OutOfBudget,
}
