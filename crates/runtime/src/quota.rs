//! A quantity that tenants share, such as bytes of memory or open files.
//!
//! A tenant may hold a fraction of what is *free* (dynamic thresholds, as in the buffers of network switches). So one that hangs never takes
//! everything, and the shares adapt to the number of tenants without being configured.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use mainstay_base::sync::lock;
use tokio::sync::Notify;

/// Clones are handles of the same quota.
#[derive(Clone, Debug)]
pub struct Quota(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    capacity: usize,
    divisor: usize,
    usage: Mutex<Usage>,
    released: Notify,
}

#[derive(Debug, Default)]
struct Usage {
    total: usize,
    tenants: BTreeMap<Arc<str>, Tenant>,
}

#[derive(Debug, Default)]
struct Tenant {
    used: usize,
    reservations: usize,
    /// Held by the reservation that has waited longest, so that a release wakes one task for each tenant.
    first_waiter: Arc<tokio::sync::Mutex<()>>,
}

/// A part of a quota, until it is dropped.
#[derive(Debug)]
pub struct Reservation {
    quota: Arc<Shared>,
    tenant: Arc<str>,
    amount: usize,
}

impl Quota {
    /// A tenant may hold what is free divided by `divisor`. Its first reservation needs only to fit, and one that is alone may be larger than
    /// the capacity.
    #[must_use]
    pub fn new(capacity: usize, divisor: usize) -> Self {
        Self(Arc::new(Shared { capacity, divisor, usage: Mutex::default(), released: Notify::new() }))
    }

    /// For all tenants together.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.0.capacity
    }

    /// By all tenants together.
    #[must_use]
    pub fn used(&self) -> usize {
        lock(&self.0.usage).total
    }

    /// None if the tenant has its share, or others of its reservations wait.
    #[must_use]
    pub fn try_reserve(&self, tenant: &str, amount: usize) -> Option<Reservation> {
        let (mut reservation, first_waiter) = self.enter(tenant);
        let mut usage = lock(&self.0.usage);
        let is_granted = first_waiter.try_lock().is_ok() && reservation.try_grow(&mut usage, amount);
        drop(usage);
        is_granted.then_some(reservation)
    }

    /// Waits behind the tenant's earlier reservations.
    pub async fn reserve(&self, tenant: &str, amount: usize) -> Reservation {
        let (mut reservation, first_waiter) = self.enter(tenant);
        let _first = first_waiter.lock().await;
        loop {
            let released = self.0.released.notified();
            if reservation.try_grow(&mut lock(&self.0.usage), amount) {
                return reservation;
            }
            released.await;
        }
    }

    /// Counts what can neither wait nor be refused, so that others get less.
    #[must_use]
    pub fn force(&self, tenant: &str, amount: usize) -> Reservation {
        let (mut reservation, _) = self.enter(tenant);
        reservation.grow(&mut lock(&self.0.usage), amount);
        reservation
    }

    fn enter(&self, tenant: &str) -> (Reservation, Arc<tokio::sync::Mutex<()>>) {
        let (mut usage, tenant) = (lock(&self.0.usage), Arc::<str>::from(tenant));
        let own = usage.tenants.entry(Arc::clone(&tenant)).or_default();
        own.reservations += 1;
        (Reservation { quota: Arc::clone(&self.0), tenant, amount: 0 }, Arc::clone(&own.first_waiter))
    }
}

impl Reservation {
    fn try_grow(&mut self, usage: &mut Usage, amount: usize) -> bool {
        let own = usage.tenants.get(&self.tenant).map_or(0, |own| own.used);
        let free = self.quota.capacity.checked_sub(usage.total + amount);
        let fits = usage.total == 0 || free.is_some_and(|free| own == 0 || own + amount <= free / self.quota.divisor);
        if fits {
            self.grow(usage, amount);
        }
        fits
    }

    fn grow(&mut self, usage: &mut Usage, amount: usize) {
        usage.tenants.entry(Arc::clone(&self.tenant)).or_default().used += amount;
        usage.total += amount;
        self.amount += amount;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut usage = lock(&self.quota.usage);
        usage.total -= self.amount;
        if let Some(own) = usage.tenants.get_mut(&self.tenant) {
            (own.used, own.reservations) = (own.used - self.amount, own.reservations - 1);
            if own.reservations == 0 {
                usage.tenants.remove(&self.tenant);
            }
        }
        if self.amount > 0 {
            self.quota.released.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    fn take_all(quota: &Quota, tenant: &str) -> Vec<Reservation> {
        std::iter::from_fn(|| quota.try_reserve(tenant, 1)).collect()
    }

    #[test]
    fn tenants_that_hang_leave_room_for_the_next_and_never_exceed_the_capacity() {
        let quota = Quota::new(128, 3);
        let held: Vec<_> = (0..40).map(|tenant| take_all(&quota, &tenant.to_string())).collect();
        assert_eq!(held[..4].iter().map(Vec::len).collect::<Vec<_>>(), [32, 24, 18, 13]);
        assert_eq!(quota.used(), 128);
        drop(held);
        assert!(quota.used() == 0 && lock(&quota.0.usage).tenants.is_empty());
    }

    #[test]
    fn reservation_above_the_capacity_waits_until_it_is_alone_and_is_not_overtaken() {
        let (quota, mut context) = (Quota::new(10, 1), Context::from_waker(Waker::noop()));
        let (small, mut large) = (quota.force("a", 1), Box::pin(quota.reserve("a", 50)));
        assert!(large.as_mut().poll(&mut context).is_pending() && quota.try_reserve("a", 1).is_none());
        drop(small);
        assert!(large.as_mut().poll(&mut context).is_ready());
    }

    #[test]
    fn cancelled_wait_leaves_nothing() {
        let quota = Quota::new(1, 1);
        let held = quota.force("a", 1);
        assert!(Box::pin(quota.reserve("b", 1)).as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        drop(held);
        assert!(lock(&quota.0.usage).tenants.is_empty());
    }
}
