//! Many reads or writes at once, each with its own outcome. They share frames, and each goes to its own leader.
use std::collections::BTreeMap;

use tokio::task::JoinSet;

use crate::{Client, ClientError};
use isx_protocol::request::{Entity, Write, Written};

impl Client {
    /// Reads entities by service and key, and returns them in the same order. Each read is linearizable; together they are no snapshot.
    pub async fn get_many(
        &self,
        entities: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Vec<Result<Option<Entity>, ClientError>> {
        let mut tasks = JoinSet::new();
        for (index, (service, key)) in entities.into_iter().enumerate() {
            let (client, service, key) = (self.clone(), service.into(), key.into());
            tasks.spawn(async move { (index, client.get(&service, &key).await) });
        }
        in_order(tasks.join_all().await)
    }

    /// Runs writes concurrently, and returns their outcomes in the same order. A batch is not atomic.
    ///
    /// The writes of one entity run in order. If one is neither applied nor refused, the later ones fail with [`ClientError::NotSent`], so
    /// that [`Client::repeat`] cannot reorder them.
    pub async fn batch(&self, writes: impl IntoIterator<Item = Write>) -> Vec<Result<Written, ClientError>> {
        let mut queues = BTreeMap::<_, Vec<_>>::new();
        for (index, write) in writes.into_iter().enumerate() {
            queues
                .entry((write.service.clone(), write.entity_key()))
                .or_default()
                .push((index, write));
        }
        let tasks: JoinSet<_> = queues
            .into_values()
            .map(|queue| self.clone().write_in_order(queue))
            .collect();
        in_order(tasks.join_all().await.into_iter().flatten())
    }

    async fn write_in_order(self, queue: Vec<(usize, Write)>) -> Vec<(usize, Result<Written, ClientError>)> {
        let (mut outcomes, mut unsettled) = (Vec::new(), None);
        for (index, write) in queue {
            let outcome = match unsettled {
                Some(earlier) => Err(ClientError::NotSent(earlier)),
                None => self.write(write).await,
            };
            if !matches!(outcome, Ok(_) | Err(ClientError::Refused(_) | ClientError::Encode(_))) {
                unsettled.get_or_insert(index);
            }
            outcomes.push((index, outcome));
        }
        outcomes
    }
}

fn in_order<T>(indexed: impl IntoIterator<Item = (usize, T)>) -> Vec<T> {
    BTreeMap::from_iter(indexed).into_values().collect()
}
