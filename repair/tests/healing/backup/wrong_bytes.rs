//! A location that misreports intact files.

use cairn_backup::store::StoreError;
use futures::future::BoxFuture;

use super::*;

/// Truncates what it reads, except for files as small as the backup's label file and claim files.
#[derive(Debug)]
struct Truncating(Arc<DirectoryStore>);

impl BackupStore for Truncating {
    fn put<'a>(&'a self, name: &'a str, contents: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        self.0.put(name, contents)
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        Box::pin(async { self.0.get(name).await.map(|file| file.slice(..file.len().min(100))) })
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<(String, u64)>, StoreError>> {
        self.0.list()
    }

    fn delete<'a>(&'a self, names: &'a [String]) -> BoxFuture<'a, Result<(), StoreError>> {
        self.0.delete(names)
    }
}

#[test]
fn intact_files_are_kept_while_the_location_returns_wrong_bytes() {
    run(async |cluster| {
        let mut external = External::enable(cluster, 3600).await;
        let daemons = Daemons::start(cluster, &external, CONFIG).await;
        write_for(cluster, 3).await;
        daemons.stop().await;
        let names = external.names("").await;
        external.repository = Repository::new(
            Arc::new(Truncating(external.store.clone())),
            CLUSTER,
            Some(BackupKey::from_bytes([7; 32])),
        );
        external.repository.probe().await.unwrap();
        let found = external.repository.verify(&|_| ()).await.unwrap();
        external.repository.delete_damaged(&found, &*SeededEntropy::new(1)).await.unwrap_err();
        let daemons = Daemons::start(cluster, &external, CONFIG).await;
        sleep(CONFIG.interval * 3).await;
        daemons.stop().await;
        assert!(progress(cluster, BackupTarget::External).failure.unwrap().reason.contains("wrong bytes"));
        assert_eq!(external.names("").await, names);
    });
}
