//! A quantity that tenants share, such as bytes of memory or open files.
//!
//! A tenant may hold a fraction of what is *free* (dynamic thresholds, as in the buffers of network switches). So one that hangs never takes
//! everything, and the shares adapt to the number of tenants without being configured.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use mainstay_base::Knob;
use mainstay_base::limits::ANONYMOUS_MESSAGE_SIZE_MAX;
use mainstay_base::sync::lock;
use tokio::sync::Notify;

/// Messages up to this size need no reservation. Such a message is about as large as the state of its call, and callers without
/// credentials must not be able to use up a share.
const UNCOUNTED_BYTES: Knob<usize> = Knob::new(
    "memory: bytes of a message that is not counted",
    ANONYMOUS_MESSAGE_SIZE_MAX,
    &[2_048],
);

/// A capacity from which tenants reserve. Clones are handles of the same quota.
#[derive(Clone, Debug)]
pub struct Quota(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    capacity: AtomicUsize,
    /// A tenant may hold what is free divided by this.
    divisor: usize,
    usage: Mutex<Usage>,
    /// Wakes waiting reservations when there may be more room.
    released: Notify,
    /// Held by the tenant that has waited longest for its first reservation.
    first_tenant: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Usage {
    /// The sum of all reservations.
    total: usize,
    /// The same with each reservation at its [`Shared::charge`].
    charged: usize,
    /// What others leave free for the first tenant that waits.
    promised: usize,
    tenants: BTreeMap<Arc<str>, Tenant>,
}

#[derive(Debug, Default)]
struct Tenant {
    /// The sum of the charges of its reservations.
    charged: usize,
    /// How many reservations it has, granted or not. The tenant is removed with its last one.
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
    /// Its [`Shared::charge`] when it was granted. The capacity may have changed since.
    charge: usize,
    /// Whether [`Usage::promised`] is kept free for this reservation, which still waits.
    has_promise: bool,
}

/// A buffer with the reservation for it.
struct CountedBytes {
    bytes: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Shared {
    fn capacity(&self) -> usize {
        self.capacity.load(Ordering::Relaxed)
    }

    /// What a reservation of `amount` counts as in admission: at most a tenant's largest share. Otherwise it would wait for all others, and
    /// all others for it.
    fn charge(&self, amount: usize) -> usize {
        amount.min((self.capacity() / (self.divisor + 1)).max(1))
    }
}

impl Quota {
    /// A tenant may hold what is free divided by `divisor`. Its first reservation needs only to fit. Up to `divisor + 1` reservations that are
    /// each larger than a share may together exceed the capacity.
    #[must_use]
    pub fn new(capacity: usize, divisor: usize) -> Self {
        Self(Arc::new(Shared {
            capacity: AtomicUsize::new(capacity),
            divisor,
            usage: Mutex::default(),
            released: Notify::new(),
            first_tenant: tokio::sync::Mutex::default(),
        }))
    }

    /// Whether a message is large enough to need a reservation.
    #[must_use]
    pub fn counts(bytes: usize) -> bool {
        bytes > UNCOUNTED_BYTES.get()
    }

    /// The capacity for all tenants together.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.0.capacity()
    }

    /// Changes the capacity. What is reserved beyond a smaller one stays, and nothing more is granted until it is released.
    pub fn resize(&self, capacity: usize) {
        if self.0.capacity.swap(capacity, Ordering::Relaxed) < capacity {
            self.0.released.notify_waiters();
        }
    }

    /// The amount that all tenants together have reserved.
    #[must_use]
    pub fn used(&self) -> usize {
        lock(&self.0.usage).total
    }

    /// Whether a reservation of this tenant waits.
    #[must_use]
    pub fn has_waiters(&self, tenant: &str) -> bool {
        lock(&self.0.usage)
            .tenants
            .get(tenant)
            .is_some_and(|tenant| tenant.first_waiter.try_lock().is_err())
    }

    /// Reserves without waiting. Returns `None` if the tenant has used up its share, or if other reservations of it are waiting.
    #[must_use]
    pub fn try_reserve(&self, tenant: &str, amount: usize) -> Option<Reservation> {
        let (mut reservation, first_waiter) = self.enter(tenant);

        let mut usage = lock(&self.0.usage);
        let is_granted = amount == 0
            || (first_waiter.try_lock().is_ok() && reservation.try_grow(&mut usage, amount));
        // Unlock first: dropping a refused reservation takes the same lock.
        drop(usage);

        if is_granted { Some(reservation) } else { None }
    }

    /// Reserves, and waits for room behind the tenant's earlier reservations. Tenants that hold nothing are served first, in order.
    pub async fn reserve(&self, tenant: &str, amount: usize) -> Reservation {
        // Declared first, so that a cancelled wait gives up its promise before the next tenant makes one.
        let mut _first_tenant = None;
        let (mut reservation, first_waiter) = self.enter(tenant);
        if amount == 0 {
            return reservation;
        }

        let _first = first_waiter.lock().await;
        loop {
            // Registered before the attempt, so that a release right after it is not missed.
            let released = self.0.released.notified();
            if reservation.try_grow(&mut lock(&self.0.usage), amount) {
                return reservation;
            }

            if reservation.has_promise || reservation.charged_to_tenant(&lock(&self.0.usage)) > 0 {
                released.await;
            } else {
                // The tenant holds nothing. Once it is its turn, others must leave room for it, so that it cannot starve.
                _first_tenant = Some(self.0.first_tenant.lock().await);
                reservation.has_promise = true;
                lock(&self.0.usage).promised = self.0.charge(amount);
            }
        }
    }

    /// Like [`Self::reserve`] for a message, if it is large enough to [count](Self::counts).
    pub async fn reserve_if_large(
        &self,
        tenant: impl std::fmt::Display + Send,
        bytes: usize,
    ) -> Option<Reservation> {
        if Self::counts(bytes) {
            Some(Box::pin(self.reserve(&tenant.to_string(), bytes)).await)
        } else {
            None
        }
    }

    /// Reserves the size of a large buffer until its last clone is dropped. If the tenant has used up its share, a buffer that `may_be_shed`
    /// is dropped and `None` is returned; any other is counted all the same.
    #[must_use]
    pub fn count(&self, tenant: &str, bytes: Bytes, may_be_shed: bool) -> Option<Bytes> {
        if !Self::counts(bytes.len()) {
            return Some(bytes);
        }

        let reservation = if may_be_shed {
            self.try_reserve(tenant, bytes.len())?
        } else {
            self.force(tenant, bytes.len())
        };
        Some(reservation.attach(bytes))
    }

    /// Reserves even beyond the capacity, for what can neither wait nor be refused. Others then get less.
    #[must_use]
    pub fn force(&self, tenant: &str, amount: usize) -> Reservation {
        let (mut reservation, _) = self.enter(tenant);
        reservation.grow(&mut lock(&self.0.usage), amount);
        reservation
    }

    /// Registers an empty reservation of a tenant. Returns it with the lock at which the tenant's reservations queue.
    fn enter(&self, tenant: &str) -> (Reservation, Arc<tokio::sync::Mutex<()>>) {
        let mut usage = lock(&self.0.usage);
        let tenant = Arc::<str>::from(tenant);
        let tenant_usage = usage.tenants.entry(Arc::clone(&tenant)).or_default();
        tenant_usage.reservations += 1;

        let reservation = Reservation {
            quota: Arc::clone(&self.0),
            tenant,
            amount: 0,
            charge: 0,
            has_promise: false,
        };
        (reservation, Arc::clone(&tenant_usage.first_waiter))
    }
}

impl Reservation {
    /// The same bytes, which keep this reservation until their last clone or slice is dropped.
    #[must_use]
    pub fn attach(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(CountedBytes {
            bytes,
            _reservation: self,
        })
    }

    /// What this reservation's tenant is charged in all.
    fn charged_to_tenant(&self, usage: &Usage) -> usize {
        usage
            .tenants
            .get(&self.tenant)
            .map_or(0, |tenant| tenant.charged)
    }

    /// Grants `amount` to this empty reservation if the tenant's share allows it, and returns whether it did.
    fn try_grow(&mut self, usage: &mut Usage, amount: usize) -> bool {
        let held = self.charged_to_tenant(usage);
        let charge = self.quota.charge(amount);
        let promised_to_others = if self.has_promise { 0 } else { usage.promised };
        let taken = usage.charged + promised_to_others;
        let free_afterwards = self.quota.capacity().checked_sub(taken + charge);

        // An unused quota grants anything, and a tenant's first reservation needs only to fit.
        let fits = taken == 0
            || free_afterwards
                .is_some_and(|free| held == 0 || held + charge <= free / self.quota.divisor);
        if fits {
            self.grow(usage, amount);
        }
        fits
    }

    /// Grants `amount` to this empty reservation without any check. That fulfils its promise, if it has one.
    fn grow(&mut self, usage: &mut Usage, amount: usize) {
        let charge = self.quota.charge(amount);
        usage
            .tenants
            .entry(Arc::clone(&self.tenant))
            .or_default()
            .charged += charge;
        usage.total += amount;
        usage.charged += charge;
        self.amount = amount;
        self.charge = charge;

        if std::mem::take(&mut self.has_promise) {
            usage.promised = 0;
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut usage = lock(&self.quota.usage);
        usage.total -= self.amount;
        usage.charged -= self.charge;
        if self.has_promise {
            usage.promised = 0;
        }

        if let Some(tenant) = usage.tenants.get_mut(&self.tenant) {
            tenant.charged -= self.charge;
            tenant.reservations -= 1;
            if tenant.reservations == 0 {
                usage.tenants.remove(&self.tenant);
            }
        }

        if self.amount > 0 || self.has_promise {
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
    fn a_quota_that_shrinks_grants_nothing_until_it_fits_and_one_that_grows_wakes_waiters() {
        let quota = Quota::new(100, 1);
        let mut context = Context::from_waker(Waker::noop());
        let held = quota.try_reserve("a", 40).expect("fits");

        quota.resize(20);
        let mut waiting = Box::pin(quota.reserve("b", 5));
        assert!(waiting.as_mut().poll(&mut context).is_pending());
        quota.resize(50);
        assert!(waiting.as_mut().poll(&mut context).is_ready());

        drop((held, waiting));
        assert_eq!((quota.used(), lock(&quota.0.usage).charged), (0, 0));
    }

    #[test]
    fn tenants_that_hang_leave_room_for_the_next_and_never_exceed_the_capacity() {
        let quota = Quota::new(128, 3);
        let held: Vec<_> = (0..40)
            .map(|tenant| take_all(&quota, &tenant.to_string()))
            .collect();
        assert_eq!(
            held[..4].iter().map(Vec::len).collect::<Vec<_>>(),
            [32, 24, 18, 13]
        );
        assert_eq!(quota.used(), 128);
        drop(held);
        assert!(quota.used() == 0 && lock(&quota.0.usage).tenants.is_empty());
    }

    #[test]
    fn reservation_above_the_capacity_waits_for_its_own_tenant_and_is_not_overtaken() {
        let (quota, mut context) = (Quota::new(10, 1), Context::from_waker(Waker::noop()));
        let (small, mut large) = (quota.force("a", 1), Box::pin(quota.reserve("a", 50)));
        assert!(
            large.as_mut().poll(&mut context).is_pending() && quota.try_reserve("a", 1).is_none()
        );
        assert!(quota.has_waiters("a") && !quota.has_waiters("b"));
        drop(small);
        assert!(large.as_mut().poll(&mut context).is_ready());
    }

    #[test]
    fn cancelled_wait_leaves_nothing() {
        let quota = Quota::new(1, 1);
        let held = quota.force("a", 1);
        assert!(
            Box::pin(quota.reserve("b", 1))
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
        drop(held);
        assert!(lock(&quota.0.usage).tenants.is_empty());
        assert!(quota.try_reserve("c", 1).is_some());
    }

    #[test]
    fn reservation_above_the_capacity_neither_waits_for_other_tenants_nor_blocks_them() {
        let quota = Quota::new(16, 3);
        let held = [("a", 1), ("large", 50), ("b", 1)]
            .map(|(tenant, amount)| quota.try_reserve(tenant, amount));
        assert!(held.iter().all(Option::is_some) && quota.used() == 52);
    }

    #[test]
    fn large_reservation_is_not_starved_by_tenants_that_keep_taking_small_ones() {
        let (quota, mut context) = (Quota::new(16, 3), Context::from_waker(Waker::noop()));
        let mut held: Vec<_> = (0..16)
            .map(|tenant| quota.try_reserve(&tenant.to_string(), 1))
            .collect();
        let mut large = Box::pin(quota.reserve("large", 4));
        for (tenant, own) in held.iter_mut().enumerate().take(4) {
            assert!(large.as_mut().poll(&mut context).is_pending());
            *own = None;
            *own = quota.try_reserve(&tenant.to_string(), 1);
        }
        assert!(large.as_mut().poll(&mut context).is_ready());
    }

    #[test]
    fn counted_buffer_is_released_with_its_last_slice() {
        let (quota, bytes) = (Quota::new(1 << 20, 1), Bytes::from(vec![0; 400_000]));
        let slice = quota
            .count("a", bytes.clone(), true)
            .map(|counted| counted.slice(..1));
        assert!(
            quota.count("a", bytes.clone(), true).is_none()
                && quota.count("a", bytes, false).is_some()
        );
        drop(slice);
        assert_eq!(quota.used(), 0);
    }
}
