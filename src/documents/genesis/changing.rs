//! The blast radius: which targets are changing, of all and of each template's, and whether one more may (PLAN-22, FOLD-P6).
//!
//! It does not say what makes a target changing. Invariant: no question takes a pass over the targets.

use std::collections::BTreeSet;

use super::Genesis;
use crate::policy::Policy;

/// The targets of one genesis that are changing.
#[derive(Clone, Debug)]
pub struct Changing {
    places: BTreeSet<usize>,
    /// How many of each template's targets are among them.
    by_template: Vec<usize>,
    /// How many targets there are.
    present: usize,
}

impl Changing {
    /// The targets at these places.
    pub fn new(genesis: &Genesis, places: impl IntoIterator<Item = usize>) -> Self {
        let (by_template, present) = (vec![0; genesis.templates().len()], genesis.present_targets().count());
        let mut changing = Self { places: BTreeSet::new(), by_template, present };
        places.into_iter().for_each(|place| changing.set(genesis, place, true));
        changing
    }

    /// Notes whether the target at this place is changing.
    pub fn set(&mut self, genesis: &Genesis, place: usize, is_changing: bool) {
        let is_news = if is_changing { self.places.insert(place) } else { self.places.remove(&place) };
        let name = |place: &usize| &genesis.targets[*place].id;
        for (template, count) in genesis.templates().iter().zip(&mut self.by_template) {
            if is_news && template.targets.binary_search_by_key(&name(&place), name).is_ok() {
                *count = if is_changing { *count + 1 } else { *count - 1 };
            }
        }
    }

    /// If the policy's plan for the target at this place would be one too many: how many others are changing, and how many may.
    #[must_use]
    pub fn too_many(&self, genesis: &Genesis, policy: &Policy, place: usize) -> Option<(usize, usize)> {
        let all = (self.places.len(), self.present);
        let set = genesis.set_of(policy).filter(|set| set.policy.acts_on_each()).and_then(|set| {
            let index = genesis.templates().iter().position(|template| template.places == set.places)?;
            Some((*self.by_template.get(index)?, set.targets.len()))
        });
        let own = policy.action.as_ref().and_then(|action| action.controls.changing_milli);
        let shares = [(all, Some(genesis.parameters.changing_milli)), (set.unwrap_or(all), own)];
        let limits = shares.into_iter().filter_map(|((changing, targets), milli)| {
            let others = changing.saturating_sub(usize::from(self.places.contains(&place)));
            Some((others, (targets * milli? as usize / 1000).max(1)))
        });
        limits.filter(|(others, most)| others >= most).min_by_key(|(_, most)| *most)
    }
}
