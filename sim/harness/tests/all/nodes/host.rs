//! The runtime of these tests: one simulated machine, with all nodes on its loopback address. madsim also replaces the clock
//! behind `std::time::Instant`.

use std::net::Ipv4Addr;

use mainstay_node::{ClusterContext, Config, Node, StartError, Stores};
use mainstay_runtime::AsyncRuntime;
pub use mainstay_sim_runtime::SimRuntime as Rt;
use mainstay_sim_runtime::{Attach, Handle, Settings, run};

pub type JoinHandle<T> = <Rt as AsyncRuntime>::JoinHandle<T>;

pub async fn start(config: Config, stores: Stores) -> Result<Node<Rt>, StartError> {
    Box::pin(Node::start(config, stores)).await
}

pub async fn start_in(
    config: Config,
    stores: Stores,
    clustering: ClusterContext<Rt>,
) -> Result<Node<Rt>, StartError> {
    Box::pin(Node::start_in(config, stores, clustering)).await
}

pub fn simulate(test: impl Future<Output = ()> + Send + 'static) {
    run_boxed(Box::pin(test));
}

fn run_boxed(test: futures_util::future::BoxFuture<'static, ()>) {
    let outcome = run(&Settings::new(1), async || {
        let machine = Handle::current()
            .create_node()
            .build_at(Ipv4Addr::LOCALHOST.into());
        machine.spawn(test).await.expect("the test ends");
    });
    assert_eq!(outcome.result, Ok(()));
    assert!(outcome.fatals.is_empty(), "{:?}", outcome.fatals);
}
