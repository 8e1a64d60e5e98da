//! `join_all` and `try_join_all`, with their machinery compiled once.
//!
//! Those of `futures_util` are generic over the future, and bring a `FuturesOrdered` with some hundred functions for each type.
//! These give them futures of one type. That costs an allocation for each, which is little beside the calls that they make.

use std::future::Future;

use futures_util::future::BoxFuture;

/// Runs the futures concurrently, and returns their results in the same order.
pub fn join_all<F, I>(futures: I) -> impl Future<Output = Vec<F::Output>> + Send + use<F, I>
where
    I: IntoIterator<Item = F>,
    F: Future<Output: Send> + Send,
{
    join_collected(Vec::from_iter(futures))
}

/// Each future writes its result into its own slot, so all of them can be boxed as futures of `()`.
async fn join_collected<F>(futures: Vec<F>) -> Vec<F::Output>
where
    F: Future<Output: Send> + Send,
{
    let mut results = Vec::new();
    results.resize_with(futures.len(), || None);

    let mut erased: Vec<BoxFuture<'_, ()>> = Vec::with_capacity(futures.len());
    for (future, result) in futures.into_iter().zip(&mut results) {
        erased.push(Box::pin(async move { *result = Some(future.await) }));
    }
    futures_util::future::join_all(erased).await;

    results.into_iter().flatten().collect()
}

/// Like [`join_all`], but the first error is returned at once, and the other futures are dropped.
pub fn try_join_all<F, I, T, E>(
    futures: I,
) -> impl Future<Output = Result<Vec<T>, E>> + Send + use<F, I, T, E>
where
    I: IntoIterator<Item = F>,
    F: Future<Output = Result<T, E>> + Send,
    T: Send,
    E: Send,
{
    try_join_collected(Vec::from_iter(futures))
}

/// Like [`join_collected`], except that an error is the boxed future's own result.
async fn try_join_collected<F, T, E>(futures: Vec<F>) -> Result<Vec<T>, E>
where
    F: Future<Output = Result<T, E>> + Send,
    T: Send,
    E: Send,
{
    let mut results = Vec::new();
    results.resize_with(futures.len(), || None);

    let mut erased: Vec<BoxFuture<'_, Result<(), E>>> = Vec::with_capacity(futures.len());
    for (future, result) in futures.into_iter().zip(&mut results) {
        erased.push(Box::pin(async move {
            *result = Some(future.await?);
            Ok(())
        }));
    }
    futures_util::future::try_join_all(erased).await?;

    Ok(results.into_iter().flatten().collect())
}
