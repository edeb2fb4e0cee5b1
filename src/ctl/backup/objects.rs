//! Reads, writes and lists the objects of a destination. A read or a listing that fails continues where it stopped.
use std::cell::RefCell;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::path::Path;
use object_store::{Error, GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutPayload};

use super::Repository;
use super::destination::failure;
use super::retries::{Progress, status};
use crate::error::CtlError;

/// How often a conditional write is sent while the store reports another write of the same object that has not finished.
const CONFLICTS_MAX: u32 = 8;

impl Repository {
    pub(super) async fn get(&self, path: &str) -> Result<Option<Bytes>, CtlError> {
        if let Some(bytes) = self.scratch.borrow().as_ref().and_then(|scratch| scratch.get(path)) {
            return bytes.map(|bytes| Some(bytes.into()));
        }
        if self.dir.is_some() {
            return self.found(path, async { self.store.get(&path.into()).await?.bytes().await }.await);
        }
        // The bytes so far, with the object's size and ETag.
        let read = RefCell::new((Vec::new(), 0, None));
        let get = async |progress: &Progress| {
            let (mut options, (offset, size, tag)) = (GetOptions::default(), {
                let read = read.borrow();
                (read.0.len() as u64, read.1, read.2.clone())
            });
            if offset > 0 && offset < size && tag.is_some() {
                (options.range, options.if_match) = (Some(GetRange::Offset(offset)), tag);
            }
            let object = match self.store.get_opts(&path.into(), options).await {
                // It was replaced meanwhile.
                Err(Error::Precondition { .. }) => self.store.get(&path.into()).await?,
                object => object?,
            };
            let mut bytes = read.take().0;
            bytes.truncate(object.range.start as usize);
            read.replace((bytes, object.meta.size, object.meta.e_tag.clone()));
            let mut parts = object.into_stream();
            while let Some(part) = parts.try_next().await? {
                let bytes = &mut read.borrow_mut().0;
                bytes.extend_from_slice(&part);
                progress.reach(bytes.len());
            }
            Ok(Bytes::from(read.take().0))
        };
        self.found(path, self.retries.run(&self.name, 0, get).await)
    }

    fn found<T>(&self, path: &str, result: object_store::Result<T>) -> Result<Option<T>, CtlError> {
        match result {
            Err(Error::NotFound { .. }) => Ok(None),
            other => other
                .map(Some)
                .map_err(|error| failure("read", &self.url(path), &error)),
        }
    }

    pub(super) async fn exists(&self, path: &str) -> Result<bool, CtlError> {
        let head = async |_: &Progress| self.store.head(&path.into()).await;
        Ok(self.found(path, self.retries.run(&self.name, 0, head).await)?.is_some())
    }

    async fn write(&self, path: &str, bytes: &Bytes, mode: PutMode) -> object_store::Result<()> {
        let put = async |_: &Progress| {
            let payload = PutPayload::from(bytes.clone());
            self.store.put_opts(&path.into(), payload, mode.clone().into()).await
        };
        self.retries.run(&self.name, bytes.len(), put).await.map(drop)
    }

    /// The object appears whole and durable, or not at all.
    pub(super) async fn put(&self, path: &str, bytes: Vec<u8>) -> Result<(), CtlError> {
        if let Some(scratch) = self.scratch.borrow_mut().as_mut() {
            return scratch.put(path, &bytes);
        }
        let written = self.write(path, &bytes.into(), PutMode::Overwrite).await;
        written.map_err(|error| failure("write", &self.url(path), &error))
    }

    /// Writes an object unless it exists. Returns its content if that is another.
    ///
    /// A store without conditional writes gets a read and then a write, so there two writers in the same moment can both succeed.
    pub(super) async fn create(&self, path: &str, bytes: Vec<u8>) -> Result<Option<Bytes>, CtlError> {
        let (bytes, mut conflicts) = (Bytes::from(bytes), 0);
        loop {
            let (is_plain, mut conflict) = (self.lacks_conditions.get(), None);
            if !is_plain || !self.exists(path).await? {
                match self
                    .write(
                        path,
                        &bytes,
                        if is_plain { PutMode::Overwrite } else { PutMode::Create },
                    )
                    .await
                {
                    Ok(()) => return Ok(None),
                    Err(error @ Error::AlreadyExists { .. }) => conflict = Some(error),
                    Err(error) if !is_plain && is_unsupported(&error) => {
                        self.lacks_conditions.set(true);
                        continue;
                    }
                    Err(error) => return Err(failure("write", &self.url(path), &error)),
                }
            }
            match (self.get(path).await?, conflict) {
                // The answer to an earlier attempt may have been lost.
                (Some(found), _) => return Ok((found != bytes).then_some(found)),
                (None, Some(error)) if conflicts == CONFLICTS_MAX => {
                    return Err(failure("write", &self.url(path), &error));
                }
                // S3 answers 409 while another write is under way, and that write may fail.
                (None, _) => {
                    tokio::time::sleep(std::time::Duration::from_millis(50 << conflicts.min(CONFLICTS_MAX))).await
                }
            }
            conflicts += 1;
        }
    }

    pub(super) async fn delete(&self, path: &str) -> Result<(), CtlError> {
        let delete = async |_: &Progress| self.store.delete(&path.into()).await;
        match self.retries.run(&self.name, 0, delete).await {
            Err(Error::NotFound { .. }) => Ok(()),
            other => other.map_err(|error| failure("delete", &self.url(path), &error)),
        }
    }

    /// What `select` makes of each object in a folder, given its file name.
    pub(super) async fn list<T>(
        &self,
        folder: &str,
        select: impl Fn(&str, &ObjectMeta) -> Option<T>,
    ) -> Result<Vec<T>, CtlError> {
        // S3 lists in the order of the paths. A directory does not, and is never retried.
        let (selected, last) = (RefCell::new(Vec::new()), RefCell::new((0, None::<Path>)));
        let list = async |progress: &Progress| {
            let (prefix, after) = (folder.into(), last.borrow().1.clone());
            let mut objects = match &after {
                Some(after) => self.store.list_with_offset(Some(&prefix), after),
                None => self.store.list(Some(&prefix)),
            };
            while let Some(object) = objects.try_next().await? {
                let item = object.location.filename().and_then(|name| select(name, &object));
                selected.borrow_mut().extend(item);
                let count = last.borrow().0 + 1;
                last.replace((count, Some(object.location)));
                progress.reach(count);
            }
            Ok(())
        };
        let listed = self.retries.run(&self.name, 0, list).await;
        listed.map_err(|error| failure("list", &self.url(folder), &error))?;
        Ok(selected.into_inner())
    }
}

/// Backblaze B2 answers a condition with 501. On a directory, the condition needs hard links.
fn is_unsupported(error: &Error) -> bool {
    use std::io::ErrorKind::{PermissionDenied, Unsupported};
    let io_kind = super::retries::chain(error).find_map(|cause| cause.downcast_ref().map(std::io::Error::kind));
    matches!(error, Error::NotImplemented { .. })
        || matches!(io_kind, Some(Unsupported | PermissionDenied))
        || status(error) == Some(501)
        || super::retries::root_cause(error).contains("<Code>NotImplemented</Code>")
}
