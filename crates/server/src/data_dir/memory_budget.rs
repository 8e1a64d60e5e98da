//! The memory budget of a process: the value of `--memory-budget`, capped by its control groups and by its machine.

use bytesize::ByteSize;
use mainstay_platform::{Limits, machine_memory};

/// The smallest budget that the flag takes, and that a small machine gets.
pub const BUDGET_MIN: ByteSize = ByteSize::mib(256);
/// On a machine with less memory, the node's default of 2 GiB would be more than half of it.
const SMALL_MACHINE: u64 = 4 << 30;

/// The current budget of this process in bytes, given the value of `--memory-budget`. Returns `None` if nothing limits
/// the process, and the node's default applies.
pub fn current(flag: Option<u64>) -> Option<u64> {
    budget(
        flag,
        Limits::of(std::process::id()).memory,
        machine_memory(),
    )
}

/// Chooses the budget from the flag, the control groups' `limit` and the machine's memory.
fn budget(flag: Option<u64>, limit: Option<u64>, machine: Option<u64>) -> Option<u64> {
    // The kernel kills a process above either, whatever the flag says.
    let available = limit.into_iter().chain(machine).min();
    if let Some(wanted) = flag.or(limit) {
        return Some(available.map_or(wanted, |available| wanted.min(available)));
    }

    // The other half is for the system and the page cache.
    let small_machine = machine.filter(|bytes| *bytes < SMALL_MACHINE)?;
    Some((small_machine / 2).max(BUDGET_MIN.as_u64()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_is_within_the_flag_the_limit_and_the_machine() {
        let mib = |count: u64| (count != 0).then_some(count << 20);
        // In MiB, where 0 stands for none.
        for (flag, limit, machine, expected) in [
            (0, 0, 0, 0),
            (0, 0, 16_384, 0),
            (0, 0, 1_024, 512),
            (0, 0, 400, 256),
            (0, 8_192, 16_384, 8_192),
            (0, 8_192, 2_048, 2_048),
            (1_024, 8_192, 16_384, 1_024),
            (1_024, 512, 16_384, 512),
            (3_000, 0, 3_500, 3_000),
            (8_192, 0, 2_048, 2_048),
        ] {
            let found = budget(mib(flag), mib(limit), mib(machine));
            assert_eq!(found, mib(expected), "{flag} {limit} {machine}");
        }
    }
}
