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

/// Such a message is about as large as the state of its call. And callers without credentials must not be able to use up a share.
const UNCOUNTED_BYTES: Knob<usize> = Knob::new(
    "memory: bytes of a message that is not counted",
    ANONYMOUS_MESSAGE_SIZE_MAX,
    &[2_048],
);

/// Clones are handles of the same quota.
#[derive(Clone, Debug)]
pub struct Quota(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    capacity: AtomicUsize,
    divisor: usize,
    usage: Mutex<Usage>,
    released: Notify,
    /// Held by the tenant that has waited longest for its first reservation.
    first_tenant: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Usage {
    total: usize,
    /// The same with each reservation at its [`Shared::charge`].
    charged: usize,
    /// What others leave free for the first tenant that waits.
    promised: usize,
    tenants: BTreeMap<Arc<str>, Tenant>,
}

#[derive(Debug, Default)]
struct Tenant {
    charged: usize,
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

    /// One reservation counts as a tenant's largest share at most. Otherwise it would wait for all others, and all others for it.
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

    /// For all tenants together.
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

    /// By all tenants together.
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
            .is_some_and(|own| own.first_waiter.try_lock().is_err())
    }

    /// None if the tenant has its share, or others of its reservations wait.
    #[must_use]
    pub fn try_reserve(&self, tenant: &str, amount: usize) -> Option<Reservation> {
        let (mut reservation, first_waiter) = self.enter(tenant);
        let mut usage = lock(&self.0.usage);
        let is_granted = amount == 0
            || first_waiter.try_lock().is_ok() && reservation.try_grow(&mut usage, amount);
        drop(usage);
        is_granted.then_some(reservation)
    }

    /// Waits behind the tenant's earlier reservations. Tenants that hold nothing are served first, in order.
    pub async fn reserve(&self, tenant: &str, amount: usize) -> Reservation {
        // Declared first, so that a cancelled wait gives up its promise before the next tenant makes one.
        let mut _first_tenant = None;
        let (mut reservation, first_waiter) = self.enter(tenant);
        if amount == 0 {
            return reservation;
        }
        let _first = first_waiter.lock().await;
        loop {
            let released = self.0.released.notified();
            if reservation.try_grow(&mut lock(&self.0.usage), amount) {
                return reservation;
            }
            if reservation.has_promise || reservation.of_tenant(&lock(&self.0.usage)) > 0 {
                released.await;
            } else {
                _first_tenant = Some(self.0.first_tenant.lock().await);
                reservation.has_promise = true;
                lock(&self.0.usage).promised = self.0.charge(amount);
            }
        }
    }

    /// The same for a message, if it [counts](Self::counts).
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

    /// Counts a large buffer until its last clone is dropped. None if the tenant has its share and the buffer `may_be_shed`.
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
        (
            Reservation {
                quota: Arc::clone(&self.0),
                tenant,
                amount: 0,
                charge: 0,
                has_promise: false,
            },
            Arc::clone(&own.first_waiter),
        )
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

    fn of_tenant(&self, usage: &Usage) -> usize {
        usage.tenants.get(&self.tenant).map_or(0, |own| own.charged)
    }

    fn try_grow(&mut self, usage: &mut Usage, amount: usize) -> bool {
        let (own, charge) = (self.of_tenant(usage), self.quota.charge(amount));
        let taken = usage.charged + if self.has_promise { 0 } else { usage.promised };
        let free = self.quota.capacity().checked_sub(taken + charge);
        let fits = taken == 0
            || free.is_some_and(|free| own == 0 || own + charge <= free / self.quota.divisor);
        if fits {
            self.grow(usage, amount);
        }
        fits
    }

    fn grow(&mut self, usage: &mut Usage, amount: usize) {
        let charge = self.quota.charge(amount);
        usage
            .tenants
            .entry(Arc::clone(&self.tenant))
            .or_default()
            .charged += charge;
        (usage.total, usage.charged, self.amount) =
            (usage.total + amount, usage.charged + charge, amount);
        self.charge = charge;
        if std::mem::take(&mut self.has_promise) {
            usage.promised = 0;
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut usage = lock(&self.quota.usage);
        let charge = self.charge;
        (usage.total, usage.charged) = (usage.total - self.amount, usage.charged - charge);
        if self.has_promise {
            usage.promised = 0;
        }
        if let Some(own) = usage.tenants.get_mut(&self.tenant) {
            (own.charged, own.reservations) = (own.charged - charge, own.reservations - 1);
            if own.reservations == 0 {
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
