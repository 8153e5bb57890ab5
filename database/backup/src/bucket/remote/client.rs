//! The client of a remote repository, as an object store.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    Attributes, CopyOptions, Error, Extensions, GetOptions, GetRange, GetResult, GetResultPayload,
    ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMode, PutMultipartOptions, PutOptions,
    PutPayload, PutResult, Result,
};

use super::link::Link;
use super::{Message, Refusal, Request, Response};
use crate::bucket::{Listed, STALL_TIMEOUT};

#[derive(Clone, Debug)]
pub(in crate::bucket) struct Remote(Arc<Link>);

fn failed(cause: impl fmt::Display) -> Error {
    Error::Generic { store: "remote", source: cause.to_string().into() }
}

fn describe(Listed { name, bytes, modified }: Listed) -> Result<ObjectMeta> {
    Ok(ObjectMeta {
        location: Path::parse(name)?,
        last_modified: (UNIX_EPOCH + Duration::from_millis(modified.unsigned_abs())).into(),
        size: bytes,
        e_tag: None,
        version: None,
    })
}

impl Remote {
    pub(in crate::bucket) fn new(socket: &std::path::Path) -> Self {
        Self(Arc::new(Link::new(socket.into())))
    }

    /// Sends a request, and blocks until its response.
    pub(in crate::bucket) fn call(
        &self,
        request: &Request,
        object: &PutPayload,
    ) -> Result<Response> {
        let message = Message::Request(request.clone());
        let object = Vec::from_iter(object.iter().map(|chunk| &**chunk));
        let path = String::new();
        let reply = self.0.call(&message, &object, STALL_TIMEOUT, &|| true);
        reply.ok_or_else(|| failed("the supervisor does not respond"))?.map_err(|refusal| {
            match refusal {
                Refusal::NotFound => Error::NotFound { path, source: refusal.into() },
                Refusal::Exists => Error::AlreadyExists { path, source: refusal.into() },
                Refusal::Full
                | Refusal::Superseded
                | Refusal::Unavailable(_)
                | Refusal::Failed(_) => failed(refusal),
            }
        })
    }

    async fn ask(self, request: Request, object: PutPayload) -> Result<Response> {
        tokio::task::spawn_blocking(move || self.call(&request, &object)).await?
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.socket.display().fmt(out)
    }
}

#[async_trait::async_trait]
impl ObjectStore for Remote {
    async fn put_opts(
        &self,
        path: &Path,
        object: PutPayload,
        how: PutOptions,
    ) -> Result<PutResult> {
        let request = Request::Put { name: path.to_string(), is_new: how.mode == PutMode::Create };
        self.clone().ask(request, object).await?;
        Ok(PutResult { e_tag: None, version: None, extensions: Extensions::default() })
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        let name = path.to_string();
        let (start, request) = match options.range {
            None if options.head => (0, Request::Head { name }),
            None => (0, Request::Get { name, range: None }),
            Some(GetRange::Bounded(range)) => {
                (range.start, Request::Get { name, range: Some(range) })
            }
            Some(_) => return Err(failed("open ranges are not supported")),
        };
        let Response { mut objects, bytes, .. } =
            self.clone().ask(request, PutPayload::new()).await?;
        Ok(GetResult {
            meta: describe(objects.pop().ok_or_else(|| failed("no object"))?)?,
            range: start..start + bytes.len() as u64,
            payload: GetResultPayload::Stream(stream::iter([Ok(bytes.into())]).boxed()),
            attributes: Attributes::new(),
            extensions: Extensions::default(),
        })
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let own = self.clone();
        let delete = move |path: Path| {
            let done =
                own.clone().ask(Request::Delete { name: path.to_string() }, PutPayload::new());
            async { done.await.map(|_| path) }
        };
        paths.and_then(delete).boxed()
    }

    fn list(&self, directory: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let directory = directory.map(Path::to_string).unwrap_or_default();
        let response =
            stream::once(self.clone().ask(Request::List { directory }, PutPayload::new()));
        let objects = response.map_ok(|all| stream::iter(all.objects).map(describe));
        objects.try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, directory: Option<&Path>) -> Result<ListResult> {
        let directory = directory.map(Path::to_string).unwrap_or_default();
        let request = Request::Directories { directory };
        let response = self.clone().ask(request, PutPayload::new()).await?;
        let directories = response.directories.iter().map(Path::parse);
        Ok(ListResult {
            common_prefixes: directories.collect::<Result<_, _>>()?,
            objects: Vec::new(),
            extensions: Extensions::default(),
        })
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        Err(failed("multipart uploads are not supported"))
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(failed("copies are not supported"))
    }
}
