//! After a quorum loss the shards fit each other, and have all that the survivors had.
