//! The four roles, and the rights that each grants.

use std::fmt;
use std::ops::BitOr;

/// A role in a namespace or in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Reads everything, and runs queries.
    Read,
    /// Polls for tasks and responds to them. Reads only what that needs.
    Worker,
    /// Read and worker, plus changing workflows, schedules, batch jobs and task queues.
    Write,
    /// Everything, the namespace itself included.
    Admin,
}

impl Role {
    /// All roles and their names.
    pub const ALL: [(Self, &'static str); 4] = [
        (Self::Read, "read"),
        (Self::Worker, "worker"),
        (Self::Write, "write"),
        (Self::Admin, "admin"),
    ];

    /// Parses a role; `reader` and `writer` are aliases.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let name = match name {
            "reader" => "read",
            "writer" => "write",
            name => name,
        };
        Self::ALL
            .iter()
            .find(|(_, known)| *known == name)
            .map(|(role, _)| *role)
    }

    /// Its name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Worker => "worker",
            Self::Write => "write",
            Self::Admin => "admin",
        }
    }

    /// The rights that it grants.
    #[must_use]
    pub const fn rights(self) -> Rights {
        match self {
            Self::Read => Rights::READ,
            Self::Worker => Rights::WORK,
            Self::Write => Rights(Rights::READ.0 | Rights::WORK.0 | Rights::WRITE.0),
            Self::Admin => Rights(Self::Write.rights().0 | Rights::ADMIN.0),
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A set of rights.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rights(u8);

impl Rights {
    /// None.
    pub const NONE: Self = Self(0);
    /// To read.
    pub const READ: Self = Self(0b0001);
    /// To poll for tasks and respond to them.
    pub const WORK: Self = Self(0b0010);
    /// To change what is in a namespace.
    pub const WRITE: Self = Self(0b0100);
    /// To change the namespace itself, or the cluster.
    pub const ADMIN: Self = Self(0b1000);
    /// To read, or to work.
    pub const READ_OR_WORK: Self = Self(0b0011);

    /// Whether the two sets share a right.
    #[must_use]
    pub const fn intersects(self, any_of: Self) -> bool {
        self.0 & any_of.0 != 0
    }

    /// Whether it is empty.
    #[must_use]
    pub const fn is_none(self) -> bool {
        self.0 == 0
    }

    /// The lowest role that has one of these rights.
    #[must_use]
    pub fn least_role(self) -> Option<Role> {
        Role::ALL
            .iter()
            .map(|(role, _)| *role)
            .find(|role| role.rights().intersects(self))
    }

    /// The highest role whose rights are all in this set.
    #[must_use]
    pub fn role(self) -> Option<Role> {
        Role::ALL
            .iter()
            .rev()
            .map(|(role, _)| *role)
            .find(|role| role.rights().0 & !self.0 == 0)
    }
}

impl BitOr for Rights {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_and_rights_fit_each_other() {
        for (role, name) in Role::ALL {
            assert_eq!((Role::parse(name), role.name()), (Some(role), name));
            assert_eq!(role.rights().role(), Some(role));
        }
        assert!(
            !Role::Worker.rights().intersects(Rights::READ)
                && !Role::Read.rights().intersects(Rights::WORK)
        );
        assert!(
            Role::Write.rights().intersects(Rights::WORK)
                && !Role::Write.rights().intersects(Rights::ADMIN)
        );
        assert_eq!(Rights::READ_OR_WORK.least_role(), Some(Role::Read));
        assert_eq!(Rights::NONE.role(), None);
        assert_eq!(Role::parse("owner"), None);
    }
}
