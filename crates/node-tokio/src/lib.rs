//! The node and its gRPC service on tokio, compiled once.
//!
//! `node`, `consensus`, `frontend` and the archiver are generic over their runtime, so the compiler makes their code
//! where a runtime is chosen: minutes of work. Here it is chosen by functions without type parameters, and whoever
//! depends on this crate (the server, the fuzzer, the node's tests) links to what was made for it.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use mainstay_backup::archival::Archival;
use mainstay_backup::archiver::{Archiver, OpenStore, Schedule};
use mainstay_engine::Error;
use mainstay_frontend as frontend;
use mainstay_node::service::BackupParts;
use mainstay_node::{ClusterContext, Config, JoinConfig, JoinError, Service, StartError, Stores};
use mainstay_runtime::{Runtime, select2};
use mainstay_runtime_tokio::TokioRuntime;

pub type Node = mainstay_node::Node<TokioRuntime>;
pub type Router = frontend::Router<TokioRuntime, Node>;
pub type Listener = <TokioRuntime as Runtime>::Listener;

/// A type of its own, since an `async fn`'s body would be compiled where it is awaited.
type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// [`mainstay_node::Node::start`]: a node that is alone.
#[must_use]
pub fn start(config: Config, stores: Stores) -> BoxFuture<Result<Node, StartError>> {
    Box::pin(Node::start(config, stores))
}

/// [`JoinConfig::join`]: until the node is part of a cluster.
#[must_use]
pub fn join(
    joining: JoinConfig,
    listener: Listener,
    config: Config,
) -> BoxFuture<Result<(Config, ClusterContext<TokioRuntime>), JoinError>> {
    Box::pin(joining.join::<TokioRuntime>(listener, config))
}

/// [`mainstay_node::Node::start_in`]: a node of a cluster.
#[must_use]
pub fn start_in(
    config: Config,
    stores: Stores,
    clustering: ClusterContext<TokioRuntime>,
) -> BoxFuture<Result<Node, StartError>> {
    Box::pin(Node::start_in(config, stores, clustering))
}

/// [`mainstay_frontend::serve_router`]: until `stop` is ready.
#[must_use]
pub fn serve(listener: Listener, router: Router, stop: BoxFuture<()>) -> BoxFuture<()> {
    Box::pin(frontend::serve_router(listener, router, stop))
}

/// [`Service::back_up`]: everything that the cluster holds.
#[must_use]
pub fn back_up(node: Node) -> BoxFuture<Result<BackupParts, Error>> {
    // Of any service: what is known of this one hides from the compiler that its future may be spawned.
    fn of<S: Service>(node: S) -> BoxFuture<Result<BackupParts, Error>> {
        Box::pin(async move { node.back_up().await })
    }
    of(node)
}

/// After [`Archiver::check_at_start`]: the node's archival, and the future that runs it and the archiver until it is dropped.
#[must_use]
pub fn archive(node: Node, open_store: OpenStore) -> BoxFuture<(Arc<Archival>, BoxFuture<()>)> {
    let node = Arc::new(node);
    let archival = Arc::new(Archival::new(node.clone(), Arc::clone(&open_store)));
    let archiver = Archiver {
        node,
        open_store,
        schedule: Schedule::default(),
    };
    Box::pin(async move {
        archiver.check_at_start::<TokioRuntime>().await;
        let uploading: BoxFuture<()> = Box::pin(Arc::clone(&archival).run::<TokioRuntime>());
        let archiving: BoxFuture<()> = Box::pin(archiver.run::<TokioRuntime>());
        (
            archival,
            Box::pin(async { _ = select2(archiving, uploading).await }) as _,
        )
    })
}
