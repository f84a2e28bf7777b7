//! Several hostile accounts together do not block a memory budget (`docs/design/gateway.md#bodies-and-memory`). The clients are simulated, in paused time.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::Entropy;
use cairn_core::entropy::{SeededEntropy, SystemEntropy};
use cairn_core::share::Share;
use cairn_core::units::{KIB, MIB};
use cairn_objects::budget::{MemoryBudget, Reservation};
use cairn_objects::transfer::{self, Transfer};
use futures::FutureExt;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const FOREVER: Duration = Duration::from_secs(3600);

/// The time that a request may wait for memory. This is the server's default.
const TIMEOUT: Duration = Duration::from_secs(20);
const WATCHDOG_INTERVAL: Duration = Duration::from_millis(250);

/// The longest that a request may wait for memory, if its account holds at most a sixteenth of the budget. A small request, of up
/// to 1/160 of the budget, does not wait at all.
const WAIT_MAX: Duration = Duration::from_millis(18_500);

const INNOCENT: u64 = 100;

fn start(total: u64) -> MemoryBudget {
    let budget = MemoryBudget::new(total, TIMEOUT);
    let watched = budget.clone();
    tokio::spawn(async move {
        loop {
            sleep(WATCHDOG_INTERVAL).await;
            watched.reclaim(WATCHDOG_INTERVAL);
            assert!(watched.reserved() <= total);
        }
    });
    budget
}

/// A request that waits for memory and then holds it.
#[derive(Debug, Clone, Copy)]
struct Request {
    share: Share,
    bytes: u64,
    /// The client cancels the request after waiting this long for memory.
    wait_max: Duration,
    hold: Duration,
    /// The client's transfer rate in bytes per second. `None` if the request is waiting for the server and not for its client.
    rate: Option<u64>,
    /// How long the request keeps its memory after it has noticed that it was evicted.
    release: Duration,
}

#[derive(Debug, PartialEq, Eq)]
enum End {
    Unserved,
    Evicted,
    Completed,
}

impl Request {
    /// A request that never ends, and is just fast enough not to count as slow.
    fn new(account: u64, bytes: u64) -> Self {
        let share = Share::of_account(account);
        Self { share, bytes, wait_max: FOREVER, hold: FOREVER, rate: Some(80 * KIB), release: Duration::ZERO }
    }

    async fn reserve(self, budget: &MemoryBudget, transfer: &Arc<Transfer>) -> Option<Reservation> {
        let reserving = transfer::scope(Arc::clone(transfer)).run(async {
            transfer::set_share(self.share);
            budget.reserve(self.bytes).await
        });
        timeout(self.wait_max, reserving).await.ok()?.ok()
    }

    async fn run(self, budget: MemoryBudget) -> End {
        let transfer = Arc::default();
        let Some(_memory) = self.reserve(&budget, &transfer).await else { return End::Unserved };
        transfer.set_waiting(self.rate.is_some());
        let granted = Instant::now();
        while granted.elapsed() < self.hold {
            sleep(WATCHDOG_INTERVAL).await;
            if transfer.is_cancelled() {
                sleep(self.release).await;
                return End::Evicted;
            }
            transfer.advance(self.rate.unwrap_or(0) as usize / 4);
            transfer.sample(WATCHDOG_INTERVAL, FOREVER);
        }
        End::Completed
    }

    fn repeat(self, budget: &MemoryBudget) {
        let budget = budget.clone();
        tokio::spawn(async move {
            loop {
                self.run(budget.clone()).await;
            }
        });
    }
}

/// How long a request of the innocent account waits, or `None` if it times out.
async fn wait_for(budget: &MemoryBudget, bytes: u64) -> Option<Duration> {
    let started = Instant::now();
    Request::new(INNOCENT, bytes).reserve(budget, &Arc::default()).await.map(|_| started.elapsed())
}

fn pick<T: Copy>(entropy: &dyn Entropy, choices: &[T]) -> T {
    choices[entropy.next_u64() as usize % choices.len()]
}

/// Picks a fraction of the budget at which the budget's rules change, and returns either that size or a random smaller one.
fn any_size(entropy: &dyn Entropy, total: u64) -> u64 {
    let bytes_max = total / pick(entropy, &[1, 2, 4, 8, 9, 10, 16, 40, 160]);
    pick(entropy, &[bytes_max, 1 + entropy.next_u64() % bytes_max])
}

fn any_request(entropy: &dyn Entropy, total: u64) -> Request {
    let any_time = || {
        let arbitrary = Duration::from_millis(250 + entropy.next_u64() % 20_000);
        pick(entropy, &[SECOND, 4 * SECOND, arbitrary, FOREVER, FOREVER, FOREVER])
    };
    Request {
        bytes: any_size(entropy, total),
        wait_max: any_time(),
        hold: any_time(),
        rate: pick(entropy, &[None, Some(0), Some(60 * KIB), Some(80 * KIB), Some(100 * MIB)]),
        release: pick(entropy, &[Duration::ZERO, Duration::from_millis(240)]),
        ..Request::new(0, 0)
    }
}

/// Starts hostile clients that repeat their requests forever. They use only a few kinds of request, because an attack is
/// strongest when its requests are alike.
fn attack(budget: &MemoryBudget, entropy: &dyn Entropy, total: u64) {
    let kinds = Vec::from_iter((0..pick(entropy, &[1, 2, 3, 12])).map(|_| any_request(entropy, total)));
    for account in 1..=pick(entropy, &[1, 2, 3, 5, 7, 8, 8, 8]) {
        for _ in 0..pick(entropy, &[1, 2, 4, 12]) {
            let user = Share::new(account, pick(entropy, &[1, 2, 3]));
            let share = pick(entropy, &[user, user, user, user, Share::ANONYMOUS]);
            Request { share, ..pick(entropy, &kinds) }.repeat(budget);
        }
    }
}

async fn check_waits(entropy: &dyn Entropy) {
    let total = pick(entropy, &[32, 85, 256]) * MIB;
    let budget = start(total);
    let own_bytes = pick(entropy, &[0, total / 100, total / 16]);
    tokio::spawn(Request::new(INNOCENT, own_bytes).run(budget.clone()));
    attack(&budget, entropy, total);
    let pause = || sleep(Duration::from_millis(1 + entropy.next_u64() % 8000));
    for _ in 0..3 {
        pause().await;
        let bytes_max = total / 4 * 3 - own_bytes - total / 160;
        let large = pick(entropy, &[bytes_max, any_size(entropy, total).min(bytes_max)]);
        let waited = wait_for(&budget, large).await;
        assert!(waited.is_some_and(|waited| waited <= WAIT_MAX), "{large} of {total} bytes waited {waited:?}");
        pause().await;
        let small = pick(entropy, &[1, total / 160]);
        assert_eq!(wait_for(&budget, small).await, Some(Duration::ZERO), "{small} of {total} bytes");
    }
}

#[test]
fn eight_hostile_accounts_delay_no_small_request_and_no_large_one_beyond_the_bound() {
    let (first, cases) = match std::env::var("CAIRN_SEED") {
        Ok(seed) => (seed.parse().expect("CAIRN_SEED is a number"), 1),
        Err(_) if std::env::var_os("CAIRN_LONG").is_some() => (SystemEntropy.next_u64() >> 16, 2000),
        Err(_) => (0, 100),
    };
    for seed in first..first + cases {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let entropy = SeededEntropy::new(seed);
        let checked = runtime.block_on(std::panic::AssertUnwindSafe(check_waits(&*entropy)).catch_unwind());
        assert!(checked.is_ok(), "replay with CAIRN_SEED={seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn request_that_can_neither_be_served_nor_evict_holds_up_no_smaller_one() {
    let budget = start(32 * MIB);
    (0..3).for_each(|_| Request::new(1, 7 * MIB).repeat(&budget));
    Request { share: Share::ANONYMOUS, ..Request::new(1, 4 * MIB) }.repeat(&budget);
    sleep(SECOND).await;
    (0..3).for_each(|_| Request::new(2, 8 * MIB).repeat(&budget));
    sleep(5 * SECOND).await;
    assert_eq!(budget.free(), 7 * MIB);
    for bytes in [100, 3 * MIB] {
        assert_eq!(wait_for(&budget, bytes).await, Some(Duration::ZERO), "{bytes} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn holder_that_waits_for_another_budget_is_evicted() {
    let (tables, reads) = (start(32 * MIB), start(32 * MIB));
    let (hostile, held) = (Request::new(1, 24 * MIB), tables.clone());
    hostile.repeat(&reads);
    tokio::spawn(async move {
        let transfer = Arc::default();
        let _tables = hostile.reserve(&held, &transfer).await.unwrap();
        // While it holds memory of `tables`, this request keeps waiting for memory of `reads`, which another request of its
        // account holds.
        while hostile.reserve(&reads, &transfer).await.is_none() && !transfer.is_cancelled() {}
    });
    sleep(SECOND / 2).await;
    assert!(wait_for(&tables, 24 * MIB).await.is_some_and(|waited| waited <= WAIT_MAX));
}

#[tokio::test(start_paused = true)]
async fn ordinary_overload_evicts_nothing_and_starves_no_large_request() {
    // Each case: the number of accounts, requests per account, MiB per request, and seconds that it holds them.
    for (accounts, each, mib, seconds) in
        [(1, 60, 12, 4), (4, 15, 12, 4), (60, 1, 12, 4), (200, 1, 2, 15), (2, 1, 150, 15)]
    {
        let budget = start(256 * MIB);
        let request = |at: u64| Request { hold: seconds * SECOND, ..Request::new(at % accounts, mib * MIB) };
        let requests = (0..accounts * each).map(|at| tokio::spawn(request(at).run(budget.clone())));
        let ends = futures::future::try_join_all(requests).await.unwrap();
        assert!(ends.iter().all(|end| *end == End::Completed), "{accounts} accounts with {mib} MiB: {ends:?}");
    }
    let budget = start(256 * MIB);
    for account in 1000..1200 {
        Request { hold: 2 * SECOND, ..Request::new(account, 2 * MIB) }.repeat(&budget);
        sleep(SECOND / 100).await;
    }
    assert!(wait_for(&budget, 192 * MIB).await.is_some_and(|waited| waited <= 5 * SECOND));
}
