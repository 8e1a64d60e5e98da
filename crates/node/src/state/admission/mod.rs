//! Lets new work in: starts, signals, lists. If the server has more to do than it can, they wait here for their turn, and are refused when
//! that takes too long. What has begun is never held up: answers of workers, starts of tasks, timers and messages pass by.

mod lag;
mod line;
mod lobby;
mod window;

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use mainstay_base::{Duration, Timestamp};
use tokio::sync::oneshot;

use crate::lock;
use crate::state::admission::line::{Line, Place};
use crate::state::admission::lobby::{Lobbies, Lobby};
use crate::state::admission::window::Window;

pub(crate) use window::{Answered, Workers};

/// Bytes of new commands that may be under way. A group takes twice as many together, so there is always room for answers.
const BYTES_MAX: usize = 32 << 20;
/// Lists that may be read at a time. They keep processors busy, of which no machine has many.
const LISTS_MAX: usize = 64;
/// So many calls of a namespace stand in the line before the next wait in its lobby. The gate must not run dry while those are decoded.
const IN_LINE: usize = 32;
/// The same while new work is paced. A call that leaves the lobby late must still come through in its caller's time.
const IN_PACED_LINE: usize = 4;

/// Where new work waits until it is let in.
pub(crate) struct Gate(Mutex<Inner>);

struct Inner {
    window: Window,
    /// How many calls may be under way.
    size: usize,
    under_way: usize,
    bytes: usize,
    line: Line<Called>,
    lobbies: Lobbies,
}

/// Tells a waiting call that it is let in. If this is dropped, the call is refused.
struct Called {
    sender: oneshot::Sender<Pass>,
    bytes: usize,
}

/// New work that was let in. It is over when this is dropped.
pub(crate) struct Pass {
    gate: Arc<Gate>,
    bytes: usize,
    pace: Option<Duration>,
}

/// What a call meets at a gate.
pub(crate) enum Met {
    /// It may go on.
    Open(Pass),
    /// It has to wait.
    Closed(Waiting),
}

/// A call that waits. It gives its pass, or none if too many wait.
pub(crate) struct Waiting {
    gate: Arc<Gate>,
    place: Place,
    receiver: oneshot::Receiver<Pass>,
}

impl Gate {
    /// The gate of new commands.
    pub(crate) fn for_commands() -> Arc<Self> {
        Self::new(Window::default().size())
    }

    /// The gate of lists and counts.
    pub(crate) fn for_lists() -> Arc<Self> {
        Self::new(LISTS_MAX)
    }

    fn new(size: usize) -> Arc<Self> {
        let (line, lobbies) = (Line::default(), Lobbies::default());
        Arc::new(Self(Mutex::new(Inner { window: Window::default(), size, under_way: 0, bytes: 0, line, lobbies })))
    }

    /// The lobby in which a call has to wait before it is decoded, if any.
    pub(crate) fn lobby(&self, namespace: &str) -> Option<Arc<Lobby>> {
        let mut inner = lock(&self.0);
        let is_line_short = inner.is_line_short(namespace);
        inner.lobbies.enter(namespace, is_line_short)
    }

    /// Returns when a call may leave the lobby of its namespace.
    pub(crate) async fn turn_in(&self, lobby: &Lobby, namespace: &str) {
        lobby.turn(|| lock(&self.0).is_line_short(namespace)).await;
    }

    /// A call of so many bytes wants to be let in.
    pub(crate) fn meet(self: &Arc<Self>, namespace: &str, bytes: usize) -> Met {
        let mut inner = lock(&self.0);
        if inner.line.is_empty() && inner.has_room(bytes) {
            return Met::Open(inner.let_in(self, bytes));
        }
        let (sender, receiver) = oneshot::channel();
        let place = inner.line.push(namespace, bytes, Called { sender, bytes });
        let surplus: Vec<Called> = std::iter::from_fn(|| inner.line.pop_surplus()).collect();
        drop(inner);
        drop(surplus);
        Met::Closed(Waiting { gate: Arc::clone(self), place, receiver })
    }

    /// A command was answered.
    pub(crate) fn answered(self: &Arc<Self>, answered: Answered, now: Timestamp, workers: impl FnOnce() -> Workers) {
        let mut inner = lock(&self.0);
        inner.window.answered(answered, now, workers);
        inner.size = inner.window.size();
        if !inner.line.is_empty() {
            self.call_next(inner);
        }
    }

    /// A task has run so long after it was due.
    pub(crate) fn woke(&self, after: Duration) {
        lock(&self.0).window.woke(after);
    }

    /// How many calls wait, and how many may be under way.
    pub(crate) fn figures(&self) -> (usize, usize) {
        let inner = lock(&self.0);
        (inner.line.len() + inner.lobbies.len(), inner.size)
    }

    /// The gate of lists becomes as narrow as that of commands.
    pub(crate) fn follow(&self, commands: &Self) {
        let share = lock(&commands.0).window.share();
        lock(&self.0).size = ((LISTS_MAX as f64 * share) as usize).max(1);
    }

    /// Lets in as many as there is room for.
    fn call_next(self: &Arc<Self>, mut inner: std::sync::MutexGuard<'_, Inner>) {
        let mut called = Vec::new();
        while inner.line.next_bytes().is_some_and(|bytes| inner.has_room(bytes)) {
            let Some(next) = inner.line.pop() else { break };
            if !next.sender.is_closed() {
                let pass = inner.let_in(self, next.bytes);
                called.push((next.sender, pass));
            }
        }
        drop(inner);
        for (sender, pass) in called {
            // Whoever has gone meanwhile gives the pass back, which takes the lock again.
            drop(sender.send(pass));
        }
    }
}

impl Inner {
    fn is_line_short(&self, namespace: &str) -> bool {
        self.line.len_of(namespace) < if self.window.pace().is_some() { IN_PACED_LINE } else { IN_LINE }
    }

    /// One that is larger than the limit may go alone.
    fn has_room(&self, bytes: usize) -> bool {
        self.under_way < self.size && (self.bytes == 0 || self.bytes + bytes <= BYTES_MAX)
    }

    fn let_in(&mut self, gate: &Arc<Gate>, bytes: usize) -> Pass {
        self.under_way += 1;
        self.bytes += bytes;
        self.window.reached(self.under_way);
        Pass { gate: Arc::clone(gate), bytes, pace: self.window.pace() }
    }
}

impl Pass {
    /// How long it is to be kept at least, however soon its work is done.
    pub(crate) fn pace(&self) -> Option<Duration> {
        self.pace
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        let mut inner = lock(&self.gate.0);
        inner.under_way -= 1;
        inner.bytes -= self.bytes;
        if !inner.line.is_empty() {
            self.gate.call_next(inner);
        }
    }
}

impl Future for Waiting {
    type Output = Option<Pass>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Pass>> {
        Pin::new(&mut self.receiver).poll(context).map(Result::ok)
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let mut inner = lock(&self.gate.0);
        let gone = inner.line.remove(&self.place);
        inner.lobbies.move_up(&self.place.namespace);
        drop(inner);
        drop(gone);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn open(gate: &Arc<Gate>, namespace: &str) -> Pass {
        match gate.meet(namespace, 10) {
            Met::Open(pass) => pass,
            Met::Closed(_) => panic!("the gate is closed"),
        }
    }

    fn closed(gate: &Arc<Gate>, namespace: &str, bytes: usize) -> Waiting {
        match gate.meet(namespace, bytes) {
            Met::Open(_) => panic!("the gate is open"),
            Met::Closed(waiting) => waiting,
        }
    }

    #[test]
    fn calls_wait_for_their_turn_and_others_take_it_if_they_go() {
        let gate = Gate::new(2);
        let (first, second) = (open(&gate, "greedy"), open(&gate, "greedy"));
        let mut gone = closed(&gate, "greedy", 10);
        let mut greedy = closed(&gate, "greedy", 10);
        let mut modest = closed(&gate, "modest", 10);
        assert_eq!(gate.figures(), (3, 2));
        assert!((&mut gone).now_or_never().is_none());
        drop(gone);
        drop(first);
        let let_in = (&mut greedy).now_or_never().flatten().expect("it waited longest");
        assert!((&mut modest).now_or_never().is_none());
        drop(second);
        // Let in, and gone before it hears of it.
        drop(modest);
        drop(let_in);
        assert_eq!(lock(&gate.0).under_way, 0);
        drop((open(&gate, "greedy"), open(&gate, "greedy")));
    }

    #[test]
    fn large_calls_wait_for_each_other_and_too_many_are_refused() {
        let gate = Gate::new(1_000);
        let Met::Open(large) = gate.meet("a", 2 * BYTES_MAX) else { panic!("it is alone") };
        let mut waiting = closed(&gate, "a", BYTES_MAX);
        let mut refused = closed(&gate, "a", 2 * BYTES_MAX);
        assert!(matches!((&mut refused).now_or_never(), Some(None)), "more than can be kept");
        drop(large);
        assert!(matches!((&mut waiting).now_or_never(), Some(Some(_))));
    }

    #[test]
    fn a_long_line_is_fed_from_the_lobby_one_by_one() {
        let gate = Gate::new(1);
        let _pass = open(&gate, "greedy");
        let mut line: Vec<Waiting> = (1..IN_LINE).map(|_| closed(&gate, "greedy", 10)).collect();
        assert!(gate.lobby("greedy").is_none());
        // The line stays long, as it does when other nodes pass calls on.
        line.extend((0..10).map(|_| closed(&gate, "greedy", 10)));
        let lobbies = [(); 3].map(|()| gate.lobby("greedy").expect("the line is long"));
        assert!(gate.lobby("modest").is_none());
        assert_eq!(gate.figures().0, line.len() + 3);
        let mut turns = lobbies.each_ref().map(|lobby| Box::pin(gate.turn_in(lobby, "greedy").fuse()));
        let mut have_turn = || turns.each_mut().map(|turn| turn.now_or_never().is_some());
        assert_eq!(have_turn(), [false; 3]);
        drop(closed(&gate, "modest", 10));
        assert_eq!(have_turn(), [false; 3]);
        line.pop();
        assert_eq!(have_turn(), [false; 3], "the line is to become shorter");
        line.pop();
        assert_eq!(have_turn(), [true, false, false]);
        line.clear();
        assert!(gate.lobby("greedy").is_some(), "nobody passes those who wait");
        assert_eq!(have_turn(), [false, true, true], "also if the first of them never comes to the line");
        drop(turns);
        drop(lobbies);
        assert!(gate.lobby("greedy").is_none());
        assert_eq!(gate.figures().0, 0);
    }

    #[test]
    fn lists_wait_when_commands_do() {
        let (lists, commands) = (Gate::for_lists(), Gate::for_commands());
        lists.follow(&commands);
        assert_eq!(lists.figures().1, LISTS_MAX);
        drop(open(&commands, "a"));
        answers(&commands, 300, 10_000..20_000);
        lists.follow(&commands);
        assert!(lists.figures().1 < LISTS_MAX / 4);
    }

    #[test]
    fn a_window_that_grows_lets_calls_in() {
        let gate = Gate::for_commands();
        let passes: Vec<Pass> = (0..10).map(|_| open(&gate, "a")).collect();
        answers(&gate, 300, 10_000..20_000);
        let mut waiting = closed(&gate, "a", 10);
        assert!(gate.figures().1 < 10 && (&mut waiting).now_or_never().is_none());
        answers(&gate, 1, 20_000..30_000);
        assert!(matches!((&mut waiting).now_or_never(), Some(Some(_))));
        drop(passes);
    }

    #[test]
    fn while_workers_are_behind_passes_are_paced_and_the_line_is_short() {
        let gate = Gate::for_commands();
        assert_eq!(open(&gate, "a").pace(), None);
        for ms in (10_000..11_000).step_by(10) {
            let answered = Answered { took: Duration::from_millis(40), is_new_work: false, was_alone: false };
            gate.answered(answered, Timestamp::from_nanos(ms * 1_000_000), || Workers::AreBehind);
        }
        let pass = open(&gate, "a");
        assert_eq!(pass.pace(), Some(Duration::from_millis(160)), "one for sixteen answers");
        let _line: Vec<Waiting> = (0..IN_PACED_LINE).map(|_| closed(&gate, "a", 10)).collect();
        assert!(gate.lobby("a").is_some());
    }

    /// A worker's command is answered every ten milliseconds, and tasks wait for workers.
    fn answers(gate: &Arc<Gate>, took_ms: i64, during_ms: std::ops::Range<i64>) {
        for ms in during_ms.step_by(10) {
            let answered = Answered { took: Duration::from_millis(took_ms), is_new_work: false, was_alone: false };
            gate.answered(answered, Timestamp::from_nanos(ms * 1_000_000), || Workers::HaveTasks);
        }
    }
}
