//! The node and its gRPC service on tokio, compiled once.
//!
//! `node`, `consensus`, `frontend` and the archiver are generic over their runtime, so the compiler makes their code
//! where a runtime is chosen: minutes of work. Here it is chosen by functions without type parameters, and the crates
//! that depend on this one (the server, the fuzzer, the node's tests) only link to the result.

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

/// The functions return boxed futures, since an `async fn`'s body would be compiled where it is awaited.
type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Starts a single node. See [`mainstay_node::Node::start`].
pub fn start(config: Config, stores: Stores) -> BoxFuture<Result<Node, StartError>> {
    Box::pin(Node::start(config, stores))
}

/// Waits until the node is part of a cluster. See [`JoinConfig::join`].
pub fn join(
    joining: JoinConfig,
    listener: Listener,
    config: Config,
) -> BoxFuture<Result<(Config, ClusterContext<TokioRuntime>), JoinError>> {
    Box::pin(joining.join::<TokioRuntime>(listener, config))
}

/// Starts a node of a cluster. See [`mainstay_node::Node::start_in`].
pub fn start_in(
    config: Config,
    stores: Stores,
    clustering: ClusterContext<TokioRuntime>,
) -> BoxFuture<Result<Node, StartError>> {
    Box::pin(Node::start_in(config, stores, clustering))
}

/// Serves gRPC until `stop` is ready. See [`mainstay_frontend::serve_router`].
pub fn serve(listener: Listener, router: Router, stop: BoxFuture<()>) -> BoxFuture<()> {
    Box::pin(frontend::serve_router(listener, router, stop))
}

/// Backs up everything that the cluster holds. See [`Service::back_up`].
pub fn back_up(node: Node) -> BoxFuture<Result<BackupParts, Error>> {
    // With the concrete type the compiler cannot prove that the future is `Send`. The trait's bound says so.
    fn back_up_service<S: Service>(node: S) -> BoxFuture<Result<BackupParts, Error>> {
        Box::pin(async move { node.back_up().await })
    }

    back_up_service(node)
}

/// Prepares the continuous backup (the archiver) and Temporal's archival.
///
/// After [`Archiver::check_at_start`] it returns the node's archival, and a future that runs both until it is dropped.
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
        let running: BoxFuture<()> = Box::pin(async { _ = select2(archiving, uploading).await });

        (archival, running)
    })
}
