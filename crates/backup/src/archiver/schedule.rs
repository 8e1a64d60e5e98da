//! The archiver's intervals. They are an argument because a simulated run lasts about a minute.

use std::time::Duration;

/// The archiver's intervals and backoffs. The default is the server's.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    /// The interval of restore points. None is taken while nothing changes.
    pub restore_point_every: Duration,
    /// The interval of full copies, if anything has changed. Old data expires after each.
    pub copy_every: Duration,
    /// Less log than this counts as no change, since each full copy writes a record to the cluster itself.
    pub unchanged_bytes: u64,
    /// The interval after a successful preflight check. Object stores charge for each request.
    pub preflight_every: Duration,
    /// How often the node checks whether it is the archiver.
    pub poll_every: Duration,
    /// The pause before the first retry of an upload. Other pauses after failures are multiples of it.
    pub backoff: Duration,
}

impl Default for Schedule {
    fn default() -> Self {
        Self {
            restore_point_every: Duration::from_secs(10),
            copy_every: Duration::from_hours(24),
            unchanged_bytes: 64 << 10,
            preflight_every: Duration::from_secs(60),
            poll_every: Duration::from_millis(500),
            backoff: Duration::from_secs(1),
        }
    }
}

impl Schedule {
    /// The pause before the archive is opened again after an error.
    pub(super) fn reopen_after(&self) -> Duration {
        self.backoff * 5
    }

    /// The pause after a failed restore point, as during a shard split.
    pub(super) fn restore_point_again_after(&self) -> Duration {
        self.backoff * 2
    }

    /// The limit of the exponential backoff between uploads of a log part.
    pub(super) fn backoff_max(&self) -> Duration {
        self.backoff * 30
    }

    /// The pause after `tries` failed uploads of one object of a full copy.
    pub(super) fn copy_upload_again_after(&self, tries: u32) -> Duration {
        self.backoff * 5 * tries
    }

    /// The time within which every node has made a preflight check.
    pub(super) fn preflight_interval_max(&self) -> Duration {
        self.preflight_every + self.reopen_after() * 2
    }

    /// The pause after a failed full copy.
    pub(super) fn copy_again_after(&self) -> Duration {
        self.backoff * 60
    }
}
