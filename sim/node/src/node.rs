//! A Mainstay node in the simulated world: a process that can die, on a disk that stays.

use std::cell::Cell;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use mainstay_base::sync::lock;
use mainstay_node::MemoryAudit;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{
    Attach, Crash, Disk, FATAL, Handle, NodeHandle, SimRuntime, delays, set_clock, set_disk_delay,
    trace,
};
use tokio::sync::{Notify, oneshot};

use crate::cluster::{Cluster, PORT, address};
use crate::directory::{Directory, SavedDirectory};
use crate::evidence::EvidenceFiles;
use crate::outbox_mistakes::OutboxMistake;
use crate::process::{self, Machine, Termination};
use crate::release::Release;

/// How long an operation of a healthy disk takes.
pub const USUAL_DISK: Range<Duration> = Duration::from_micros(200)..Duration::from_millis(2);

/// How long a supervisor waits after SIGTERM before it kills.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// The termination of the process that runs now. Each process has one of its own, so that a request to its predecessor
/// does not stop it.
#[derive(Clone, Default)]
struct CurrentTermination(Arc<Mutex<Arc<Termination>>>);

impl CurrentTermination {
    fn get(&self) -> Arc<Termination> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Creates the termination of a new process.
    fn begin(&self) -> Arc<Termination> {
        let next = Arc::<Termination>::default();
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = next.clone();
        next
    }
}

/// One node and its disk.
pub struct SimNode {
    /// Its name in traces.
    pub name: String,
    /// The simulated machine.
    pub handle: NodeHandle,
    /// What survives its crashes.
    pub disk: Arc<Disk>,
    /// Where its frontend listens.
    pub address: SocketAddr,
    /// Whether a process runs, as far as the faults decide it.
    up: Cell<bool>,
    /// The offset of its wall clock in nanoseconds, and its drift in parts per million.
    clock: Cell<(i64, i64)>,
    /// How often it has lost its disk. Each loss gives it a node id that it never had, even if an old directory was put
    /// back in between.
    disks_lost: Cell<u64>,
    termination: CurrentTermination,
    machine: Arc<Machine>,
}

impl SimNode {
    /// Boots a node with an empty disk. `clock` is the wall clock's offset from true time in nanoseconds, and the drift
    /// of both its clocks in parts per million.
    #[must_use]
    pub fn boot(number: u8, cluster: &Cluster, clock: (i64, i64)) -> Self {
        let name = format!("node{number}");
        let address = address(number, PORT);
        let disk = Disk::new();
        let machine = Arc::new(Machine {
            number,
            cluster: cluster.clone(),
            disk: disk.clone(),
            directory: Directory::new(
                number.into(),
                Release::new(cluster.level, cluster.forgets_locks),
                disk.clone(),
            ),
            has_moved: AtomicBool::new(false),
            joins_only: AtomicBool::new(false),
            has_started: false.into(),
            auditor: Mutex::default(),
            audit_asked: Notify::new(),
            ordered_mistake: Mutex::default(),
            mistake_ordered: Notify::new(),
        });

        // madsim calls `start` for the first process and for each restart.
        let termination = CurrentTermination::default();
        let process_machine = machine.clone();
        let process_termination = termination.clone();
        let start = move || {
            delays::delayed(process::run(
                process_machine.clone(),
                process_termination.begin(),
            ))
        };
        let world = Handle::current();
        let handle = world
            .create_node()
            .name(&name)
            .restart_on_panic_matching(FATAL)
            .init(start)
            .build_at(address.ip());

        let (offset_nanos, drift_ppm) = clock;
        set_clock(handle.id(), offset_nanos, drift_ppm);

        Self {
            name,
            handle,
            disk,
            address,
            up: Cell::new(true),
            clock: Cell::new(clock),
            disks_lost: Cell::new(0),
            termination,
            machine,
        }
    }

    /// Kills the process. The disk loses a random part of what was not durable, and the tasks are gone once the caller
    /// has yielded.
    pub fn crash(&self, crash: Crash) {
        trace::event(format!("{}: {crash:?} crash", self.name));
        self.up.set(false);
        Handle::current().kill(self.handle.id());
        self.disk.crash(crash);
    }

    /// Shuts the process down gracefully, as `mainstay` does at SIGTERM: it finishes the calls of its clients, hands
    /// over what it leads, flushes its state, and ends. After a timeout it is killed.
    pub async fn stop(&self) {
        trace::event(format!("{}: stop", self.name));
        let termination = self.termination.get();
        termination.asked.notify_one();
        let _late = SimRuntime::timeout(STOP_TIMEOUT, termination.done.notified()).await;
        self.crash(Crash::Process);
    }

    /// The machine dies and its disk with it: the next process has an empty one, and joins as another node of the same
    /// name.
    pub fn lose_disk(&self) {
        self.crash(Crash::Power);
        self.disk.lose();

        self.disks_lost.set(self.disks_lost.get() + 1);
        self.machine
            .directory
            .replace(u64::from(self.machine.number) + 100 * self.disks_lost.get());
    }

    /// Starts the later processes without `--bootstrap-expect`.
    pub fn omit_bootstrap_expect(&self) {
        self.machine.joins_only.store(true, Ordering::Relaxed);
    }

    /// The alarms and checkpoints in its data directory.
    #[must_use]
    pub fn evidence(&self) -> &EvidenceFiles {
        &self.machine.directory.evidence
    }

    /// A copy of its data directory, except for the stores, which are in [`Self::disk`].
    #[must_use]
    pub fn save_directory(&self) -> SavedDirectory {
        self.machine.directory.save()
    }

    /// Puts such a copy back, with the node id that it has. The process must be dead.
    pub fn restore_directory(&self, saved: &SavedDirectory) {
        assert!(
            !self.is_up(),
            "a directory is put back only while no process uses it"
        );
        trace::event(format!("{}: an old copy of its directory", self.name));
        self.machine.directory.restore(saved);
    }

    /// Where it listens for other nodes; after [`Self::change_peer_port`], where its next process will.
    #[must_use]
    pub fn peer_address(&self) -> SocketAddr {
        self.machine.peer_address()
    }

    /// An address change: the next process listens for other nodes on the other of two ports, and advertises that.
    pub fn change_peer_port(&self) {
        self.machine.has_moved.fetch_xor(true, Ordering::Relaxed);
        trace::event(format!("{}: moves to {}", self.name, self.peer_address()));
    }

    /// The cluster that its directory names. None until it has founded or joined one, and for a single node.
    #[must_use]
    pub fn cluster_id(&self) -> Option<String> {
        self.machine
            .directory
            .identity()
            .cluster
            .map(|cluster| cluster.cluster_id)
    }

    /// Puts another release in place, which the next process runs: one that knows levels up to this one.
    pub fn install(&self, newest: u32) {
        trace::event(format!(
            "{}: a release that knows level {newest}",
            self.name
        ));
        self.machine.directory.release.install(newest);
    }

    /// Makes this process and all later ones report that their logs may end with entries that another release has
    /// applied.
    pub fn change_engine(&self) {
        self.machine.directory.release.change_engine();
    }

    /// Starts a new process on the same disk.
    pub async fn restart(&self) {
        // A process that had stopped itself before the crash may have been restarted by its supervisor.
        if !self.up.get() {
            Handle::current().kill(self.handle.id());
        }

        // Tasks of the old process are dropped before time passes.
        SimRuntime::sleep(Duration::from_millis(1)).await;
        if self.up.replace(true) {
            return;
        }

        trace::event(format!("{}: restart", self.name));
        Handle::current().restart(self.handle.id());
    }

    /// Whether a process runs, or will after it stopped itself.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.up.get()
    }

    /// Whether a process runs that does not serve yet.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        self.is_up() && !self.machine.has_started.load(Ordering::Relaxed)
    }

    /// Has the process compare its memory with its rows, and set its gauges.
    ///
    /// Returns `None` if the process does not serve, or cannot read the rows.
    pub async fn audit_memory(&self) -> Option<MemoryAudit> {
        let (auditor, audit) = oneshot::channel();
        *lock(&self.machine.auditor) = Some(auditor);
        self.machine.audit_asked.notify_one();
        SimRuntime::timeout(Duration::from_millis(1), audit)
            .await
            .ok()?
            .ok()
    }

    /// Has the process make a mistake in an outbox, if it gets the chance in time.
    pub fn order_mistake(&self, mistake: OutboxMistake) {
        *lock(&self.machine.ordered_mistake) = Some(mistake);
        self.machine.mistake_ordered.notify_one();
    }

    /// Freezes the process, as when a virtual machine is paused.
    pub fn pause(&self) {
        trace::event(format!("{}: pause", self.name));
        Handle::current().pause(self.handle.id());
    }

    /// Ends the freeze.
    pub fn resume(&self) {
        trace::event(format!("{}: resume", self.name));
        Handle::current().resume(self.handle.id());
    }

    /// Returns its current node id, which changes when it loses its disk.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.machine.directory.identity().node_id
    }

    /// Sets the latency of its disk.
    pub fn slow(&self, delay: Range<Duration>) {
        set_disk_delay(self.handle.id(), delay);
    }

    /// Moves its wall clock forwards or backwards.
    pub fn jump(&self, millis: i64) {
        let (offset, drift) = self.clock.get();
        let offset = offset + millis * 1_000_000;
        self.clock.set((offset, drift));
        set_clock(self.handle.id(), offset, drift);
    }
}
