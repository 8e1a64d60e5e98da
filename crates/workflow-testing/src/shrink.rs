//! Shrinks the faults of a failed run to few that still make it fail (delta debugging).

use std::collections::BTreeSet;

use mainstay_chaos::{Fault, Kind, family};

/// Runs the tests with some faults.
pub trait Trial {
    /// Runs the tests with these faults, and returns whether the symptom shows. `None` ends the search.
    fn shows(&mut self, faults: &[Fault]) -> impl Future<Output = Option<bool>>;
    /// Reports that a smaller set, of `count` faults, still shows the symptom.
    fn shrunk(&mut self, count: usize);
}

/// Returns the smallest subset of `faults` that was found to show the symptom. `workflow` names the workflow with the
/// symptom, if there is one. The faults must be sorted by workflow, so that a half keeps those of a workflow together.
pub async fn shrink(
    mut faults: Vec<Fault>,
    workflow: Option<&str>,
    trial: &mut impl Trial,
) -> Vec<Fault> {
    let _ended_early = search(&mut faults, workflow, trial).await;
    faults
}

/// Shrinks `faults` in place, from coarse steps to fine ones. Like each step, it returns `None` if the trial ended the search.
async fn search(
    faults: &mut Vec<Fault>,
    workflow: Option<&str>,
    trial: &mut impl Trial,
) -> Option<()> {
    if let Some(workflow) = workflow {
        let of_family = faults
            .iter()
            .filter(|fault| family(&fault.workflow) == family(workflow))
            .cloned()
            .collect();
        adopt(faults, of_family, trial).await?;
    }

    shrink_by_kind(faults, trial).await?;
    shrink_by_chunks(faults, trial).await
}

/// Halves the kinds of faults while one half suffices. Most bugs need one kind, and the kind alone says much about a
/// bug, should the time run out.
async fn shrink_by_kind(faults: &mut Vec<Fault>, trial: &mut impl Trial) -> Option<()> {
    loop {
        let kinds: BTreeSet<Kind> = faults.iter().map(|fault| fault.kind).collect();
        let kinds = Vec::from_iter(kinds);
        let (one, other) = faults
            .iter()
            .cloned()
            .partition(|fault| kinds[..kinds.len() / 2].contains(&fault.kind));

        if !adopt(faults, one, trial).await? && !adopt(faults, other, trial).await? {
            return Some(());
        }
    }
}

/// Shrinks `faults` by Zeller's ddmin: tries each chunk alone, then all but each chunk, and then smaller chunks.
/// `adopt` keeps a subset if the tests still fail with it. Returns `None` if the trial ended the search early.
async fn shrink_by_chunks(faults: &mut Vec<Fault>, trial: &mut impl Trial) -> Option<()> {
    let mut parts = 2;
    'smaller: while faults.len() > 1 {
        let size = faults.len().div_ceil(parts);
        let chunks: Vec<Vec<Fault>> = faults.chunks(size).map(<[Fault]>::to_vec).collect();

        for chunk in &chunks {
            if adopt(faults, chunk.clone(), trial).await? {
                parts = 2;
                continue 'smaller;
            }
        }

        // Of two chunks, each is the other's complement and was tried above.
        for chunk in chunks.iter().filter(|_| chunks.len() > 2) {
            let rest = faults
                .iter()
                .filter(|fault| !chunk.contains(fault))
                .cloned()
                .collect();
            if adopt(faults, rest, trial).await? {
                parts = (parts - 1).max(2);
                continue 'smaller;
            }
        }

        if size == 1 {
            break;
        }
        parts *= 2;
    }
    Some(())
}

/// Replaces `faults` by `fewer` if those still show the symptom, and returns whether it did.
///
/// The timing of a worker's threads differs from run to run. So a set counts only if it fails at once and again within
/// two more runs, which makes it likely that the user can reproduce the report. If the search ends before that is
/// known, a set counts that has not passed yet.
async fn adopt(faults: &mut Vec<Fault>, fewer: Vec<Fault>, trial: &mut impl Trial) -> Option<bool> {
    let is_smaller = !fewer.is_empty() && fewer.len() < faults.len();
    if !is_smaller || !trial.shows(&fewer).await? {
        return Some(false);
    }

    let second = trial.shows(&fewer).await;
    if second == Some(false) && !trial.shows(&fewer).await? {
        return Some(false);
    }

    trial.shrunk(fewer.len());
    *faults = fewer;
    second.map(|_| true)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use mainstay_chaos::Kind;

    use super::*;

    struct Needs(Vec<Fault>, usize);

    impl Trial for Needs {
        async fn shows(&mut self, faults: &[Fault]) -> Option<bool> {
            self.1 = self.1.checked_sub(1)?;
            Some(self.0.iter().all(|fault| faults.contains(fault)))
        }

        fn shrunk(&mut self, _: usize) {}
    }

    fn fault(number: usize) -> Fault {
        Fault {
            workflow: format!("w{}", number / 10),
            kind: Kind::Late,
            place: number.to_string(),
            delay_ms: 0,
        }
    }

    fn shrunk(needed: &[usize], workflow: Option<&str>, runs: usize) -> Option<Vec<Fault>> {
        let mut trial = Needs(needed.iter().copied().map(fault).collect(), runs);
        shrink((0..200).map(fault).collect(), workflow, &mut trial).now_or_never()
    }

    #[test]
    fn the_faults_that_matter_are_left() {
        assert_eq!(shrunk(&[77], Some("w7"), 14), Some(vec![fault(77)]));
        assert_eq!(
            shrunk(&[3, 177], Some("w0"), 200),
            Some(vec![fault(3), fault(177)]),
            "another family's fault is needed"
        );
    }

    #[test]
    fn shrinking_finds_the_kind_first() {
        let all: Vec<Fault> = (0..200)
            .map(|number| Fault {
                kind: Kind::GENTLE[number % 4],
                ..fault(number)
            })
            .collect();
        let left = shrink(all.clone(), None, &mut Needs(vec![all[78].clone()], 5))
            .now_or_never()
            .unwrap_or_default();
        assert!(left.len() == 50 && left.iter().all(|fault| fault.kind == Kind::Again));
    }

    #[test]
    fn a_search_that_is_ended_keeps_what_it_has() {
        assert_eq!(shrunk(&[77], None, 2).map(|faults| faults.len()), Some(100));
        assert_eq!(
            shrunk(&[77], None, 1).map(|faults| faults.len()),
            Some(100),
            "a set has failed once"
        );
    }
}
