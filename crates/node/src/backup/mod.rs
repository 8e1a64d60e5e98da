//! Backup and disaster recovery: restore points, the log for the archive, and the first node of a restored cluster.

pub(crate) mod archive_lease;
pub(crate) mod archived_log;
pub(crate) mod backup_rows;
pub(crate) mod expired_runs;
pub(crate) mod fence;
pub(crate) mod first_node;
pub(crate) mod release;
pub(crate) mod remote_checkpoints;
pub(crate) mod replay;
pub(crate) mod restore_point;
pub(crate) mod surviving_logs;
pub(crate) mod surviving_replicas;
pub(crate) mod write_barrier;
