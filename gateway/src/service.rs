//! One request, from the connection to the answer.
//!
//! ```text
//! health? preflight? -> watch the body -> entrance -+-> s3s: signature 4 -+-> access: guards -> body -> operation -> finish
//!                                                   +-> a usual one ------+
//!                                                   +-> signature 2 ------+
//!                                                   +-> form -------------+
//! ```

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::Clock;
use cairn_metadata::{Client, authorship};
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Request, StatusCode, Version, header, request};
use s3s::auth::S3Auth;
use s3s::service::S3Service;
use s3s::{Body, HttpResponse, S3Error, S3Result, s3_error};

use crate::access::Caller;
use crate::admin::diagnostics::{self, Diagnostics};
use crate::answer::{self, Asked, Remembered};
use crate::auth::{AccessKeys, Authenticator};
use crate::body::document::MaybeDocument;
use crate::body::{BodyWatch, WatchedBody};
use crate::bucket::REGION_WITHOUT_NAME;
use crate::budget::{Budgets, OutOfMemory};
use crate::buffered;
use crate::cors;
use crate::entrance::{self, Signed};
use crate::fault::Fault;
use crate::form;
use crate::host::{self, Hosts};
use crate::leaving::Leaving;
use crate::mended::{self, Texts};
use crate::query_string;
use crate::request_id::{self, RequestId, RequestIds};
use crate::shortcut::{Plain, Shortcut};
use crate::signature_v2::{Carried, with_query};
use crate::signature_v4;
use crate::signature_v4::usual::{self, Circumstances, Usual};
use crate::traffic::{self, Answered, Traffic};
use crate::transfer::{self, Transfer};
use crate::website;

/// How long the question whether the server is ready may take.
const READY_PATIENCE: Duration = Duration::from_secs(2);

/// How often a GET is executed again for lack of memory. More than once only if its result keeps growing.
const REPEATS_MAX: usize = 3;

/// Answers requests.
#[derive(Debug)]
pub struct Service {
    /// What verifies signatures of version 4 and dispatches.
    pub s3: S3Service,
    /// What dispatches requests whose caller is known.
    pub verified: S3Service,
    /// Serves diagnostics when there is no quorum.
    pub diagnostics: Diagnostics,
    /// What answers those of them that only read or write an object.
    pub shortcut: Shortcut,
    /// The keys of signatures that are verified here.
    pub keys: Arc<AccessKeys>,
    /// Whether signatures of version 2 are accepted.
    pub version_2: bool,
    /// The region that signatures must name, if they must.
    pub region: Option<String>,
    /// Names requests.
    pub ids: RequestIds,
    /// Says whether metadata can be read.
    pub client: Client,
    /// Times requests.
    pub clock: Arc<dyn Clock>,
    /// Which hosts name buckets.
    pub hosts: Hosts,
    /// Counts requests.
    pub traffic: Traffic,
    /// The memory that requests may hold.
    pub budgets: Arc<Budgets>,
    /// Whether it is about to end.
    pub leaving: Leaving,
}

/// A body as requests bring it.
pub trait RequestBody:
    http_body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + Unpin + 'static
{
}

impl<B: http_body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + Unpin + 'static> RequestBody
    for B
{
}

/// The length of an answer's body, as it says itself.
fn declared_bytes(answer: &HttpResponse) -> u64 {
    let said = answer.headers().get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
    said.unwrap_or_else(|| http_body::Body::size_hint(answer.body()).lower())
}

/// Has a request answered by s3s, whatever comes of it.
pub async fn call(s3: &S3Service, request: Request<Body>) -> HttpResponse {
    // In a box: every request is moved about with room for all that it may wait for.
    match Box::pin(s3.call(request)).await {
        Ok(answer) => answer,
        Err(error) => match error.into_std_error().downcast::<S3Error>() {
            Ok(error) => answer::of_error(*error),
            Err(error) => {
                tracing::error!(%error, "a request could not be answered");
                answer::of_error(s3_error!(InternalError))
            }
        },
    }
}

/// A short answer for people and probes.
fn in_words(status: StatusCode, text: String) -> HttpResponse {
    let mut answer = HttpResponse::new(Body::from(text));
    *answer.status_mut() = status;
    answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    answer
}

impl Service {
    /// Answers one request, from a connection or from a simulation. Whatever happens, there is an answer.
    pub fn answer<B: RequestBody>(&self, request: Request<B>, transfer: Arc<Transfer>) -> BoxFuture<'_, HttpResponse> {
        let (mut parts, incoming) = request.into_parts();
        host::name(&mut parts);
        let watch = Arc::new(BodyWatch::default());
        parts.extensions.insert(Arc::clone(&watch));
        let body = if incoming.is_end_stream() {
            watch.end();
            // s3s sees that there is nothing to read; the watch judges an empty body all the same.
            Body::http_body_unsync(WatchedBody::new(
                http_body_util::Empty::new(),
                Arc::clone(&watch),
                Arc::clone(&transfer),
            ))
        } else {
            let watched = WatchedBody::new(incoming, Arc::clone(&watch), Arc::clone(&transfer));
            Body::http_body_unsync(MaybeDocument::Streaming(watched, Arc::clone(&self.budgets)))
        };
        // From here on nothing depends on where the body comes from, so it is compiled once and not for each caller.
        self.answer_boxed(Request::from_parts(parts, body), watch, transfer)
    }

    fn answer_boxed(
        &self,
        request: Request<Body>,
        watch: Arc<BodyWatch>,
        transfer: Arc<Transfer>,
    ) -> BoxFuture<'_, HttpResponse> {
        let id = self.ids.next();
        let answering = request_id::answering(id, authorship::of_request(self.answer_watched(request, watch, id)));
        Box::pin(transfer::scope(transfer, answering))
    }

    /// The finished response to a request.
    async fn respond(&self, request: Request<Body>, watch: &Arc<BodyWatch>, asked: Asked<'_>) -> HttpResponse {
        let (head, body) = request.into_parts();
        let account = |response| {
            buffered::account(answer::finish(response, asked), &asked.request.method, watch, &self.budgets.reply, None)
        };
        // The targets `host:port` and `*` are valid HTTP. Everything below assumes a path.
        if !head.uri.path().starts_with('/') {
            let error = answer::of_error(s3_error!(InvalidURI, "The request target must have a path."));
            return account(error).expect("an error is always sent");
        }
        transfer::pace().await;
        let page = cors::Asked::of(self, &head.method, &head.uri, &head.headers);
        let page = page.filter(|_| head.method != Method::OPTIONS);
        let repeatable = buffered::repeatable(&head, watch);
        // Nothing may wait between building a response and accounting for it.
        let accounted = account(self.route(Request::from_parts(head, body), watch).await);
        let mut answered = match accounted {
            Ok(answered) => answered,
            Err(length) => match Box::pin(self.repeat(repeatable, length, watch, asked)).await {
                Ok(answered) => answered,
                Err(error) => account(answer::of_error(Fault::from(error).into())).expect("an error is always sent"),
            },
        };
        if let Some(page) = page {
            Box::pin(cors::annotate(self, &page, &mut answered)).await;
        }
        answered
    }

    /// Waits for the memory of a result of `length` bytes that had to be dropped, and executes its request again.
    async fn repeat(
        &self,
        head: Option<Box<request::Parts>>,
        mut length: u64,
        watch: &Arc<BodyWatch>,
        asked: Asked<'_>,
    ) -> Result<HttpResponse, OutOfMemory> {
        let (head, budget) = (head.ok_or(OutOfMemory)?, &self.budgets.reply);
        for _ in 0..REPEATS_MAX {
            // The result may have grown in the meantime.
            let bytes = length + length / 8;
            let memory = budget.reserve(bytes).await?;
            let response = answer::finish(self.route(buffered::repeat(&head), watch).await, asked);
            match buffered::account(response, &head.method, watch, budget, Some((bytes, memory))) {
                Ok(response) => return Ok(response),
                Err(grown) => length = grown,
            }
        }
        Err(OutOfMemory)
    }

    /// Passes a request to its handler.
    async fn route(&self, request: Request<Body>, watch: &BodyWatch) -> HttpResponse {
        match self.health(&request).await {
            Some(answer) => {
                watch.belongs_to(traffic::HEALTH);
                answer
            }
            None if *request.method() == Method::OPTIONS => {
                watch.belongs_to(traffic::PREFLIGHT);
                Box::pin(cors::preflight(self, request.uri(), request.headers())).await.unwrap_or_else(answer::of_error)
            }
            None => match self.hosts.website_of(request.headers(), request.uri()) {
                Some(bucket) => {
                    watch.belongs_to(traffic::WEBSITE);
                    Box::pin(website::serve(self, &bucket, &request.into_parts().0)).await
                }
                None => self.s3(request, watch).await,
            },
        }
    }

    async fn answer_watched(&self, request: Request<Body>, watch: Arc<BodyWatch>, id: RequestId) -> HttpResponse {
        let begun = self.clock.elapsed();
        let _under_way = self.traffic.begin();
        let remembered = Remembered::of(&request);
        let keeps_connections = request.version() < Version::HTTP_2;
        let asked = Asked { request: &remembered, hosts: &self.hosts, region: self.here(), id };
        // The panic hook has logged the message. Shared state is behind locks that tolerate poisoning.
        let routed = AssertUnwindSafe(self.respond(request, &watch, asked)).catch_unwind().await;
        let mut answered = routed.unwrap_or_else(|_| {
            self.traffic.limits.panics.inc();
            tracing::error!(operation = watch.operation().unwrap_or_default(), "a request handler panicked");
            answer::finish(answer::of_error(s3_error!(InternalError)), asked)
        });
        if keeps_connections && (!watch.has_ended() || self.leaving.has_begun()) {
            // The rest of the body stands before the next request, or there will be nobody to answer that. A client that is not told
            // would send it into a connection that is being closed.
            answered.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        let took = self.clock.elapsed().since(begun);
        self.traffic.answered(Answered {
            operation: watch.operation(),
            status: answered.status().as_u16(),
            took,
            received_bytes: watch.received_bytes(),
            sent_bytes: declared_bytes(&answered),
        });
        // Neither the query nor a header: a presigned URL's signature must not reach a log.
        tracing::debug!(
            method = %remembered.method,
            path = remembered.uri.path(),
            operation = watch.operation().unwrap_or_default(),
            status = answered.status().as_u16(),
            micros = took.as_micros() as u64,
            "answered"
        );
        answered
    }

    /// The region that clients hear of.
    fn here(&self) -> &str {
        self.region.as_deref().unwrap_or(REGION_WITHOUT_NAME)
    }

    /// How a request is signed, if what it says of that makes sense. A signature that is recognised is taken out.
    async fn judge(&self, head: &mut request::Parts, watch: &BodyWatch) -> S3Result<Signed> {
        // A query that cannot be read carries no signature that could be; s3s says what is wrong with it.
        let read = query_string::pairs(head.uri.query().unwrap_or_default()).ok();
        let pairs = read.as_deref().unwrap_or_default();
        let signed = entrance::judge(head, pairs)?;
        if signed != Signed::Version4OrNot {
            return Ok(signed);
        }
        let around =
            Circumstances { bodiless: watch.has_ended(), region: self.region.as_deref(), now: self.clock.wall() };
        if let Some(usual) = read.as_deref().and_then(|pairs| Usual::of(head, pairs, around)) {
            let bare = usual::bare_query(pairs).map_or_else(|| head.uri.clone(), |query| with_query(&head.uri, &query));
            // Routes take their callers from s3s alone.
            if !mended::is_routed(&self.hosts, &head.method, &bare, &head.headers) && self.keys.has_made(&usual).await?
            {
                let access_key = usual.access_key.to_owned();
                head.headers.remove(header::AUTHORIZATION);
                head.uri = bare;
                return Ok(Signed::Recognised(access_key));
            }
        }
        signature_v4::judge(head, pairs, self.here())?;
        Ok(signed)
    }

    async fn s3(&self, request: Request<Body>, watch: &BodyWatch) -> HttpResponse {
        let (mut head, body) = request.into_parts();
        if diagnostics::is_match(&head)
            && let Some(response) = Box::pin(diagnostics::serve(self, &head, watch)).await
        {
            return response;
        }
        let answered = match self.judge(&mut head, watch).await {
            Ok(Signed::Recognised(access_key)) => match Plain::of(&head, &self.hosts) {
                Some(plain) => Box::pin(self.shortcut.answer(plain, (&mut head, body), access_key, watch)).await,
                None => {
                    head.extensions.insert(Caller { access_key });
                    Ok(call(&self.verified, Request::from_parts(head, body)).await)
                }
            },
            Ok(Signed::Form) => Box::pin(form::post(self, Request::from_parts(head, body))).await,
            Ok(Signed::Version4OrNot) => {
                signature_v4::stamp(&mut head.headers);
                Ok(call(&self.s3, Request::from_parts(head, body)).await)
            }
            Ok(Signed::Version2) => match Box::pin(self.verified_2(head, body)).await {
                Ok(request) => Ok(call(&self.verified, request).await),
                Err(error) => Err(error),
            },
            Err(error) => Err(error),
        };
        let answered = answered.unwrap_or_else(answer::of_error);
        // s3s calls every body that it cannot read an internal error; the watch knows better.
        match watch.fault() {
            Some(fault) if answered.status().is_server_error() => answer::of_error(fault.clone().into()),
            _ => answered,
        }
    }

    /// A request of version 2 behind its verification, for the s3s that takes the caller from us.
    async fn verified_2(&self, mut head: request::Parts, body: Body) -> S3Result<Request<Body>> {
        if !self.version_2 {
            return Err(s3_error!(
                InvalidRequest,
                "The authorization mechanism you have provided is not supported. Please use AWS4-HMAC-SHA256."
            ));
        }
        let bucket = self.hosts.bucket_of(&head.headers, &head.uri);
        let carried = Carried::of(&head, bucket.as_deref(), self.clock.wall())?;
        let secret = Authenticator(Arc::clone(&self.keys)).get_secret_key(&carried.access_key).await?;
        carried.verify(secret.expose())?;
        head.extensions.insert(Caller { access_key: carried.access_key.clone() });
        carried.take_out(&mut head);
        mended::join_metadata(&mut head.headers);
        // Nothing of a read is kept, and what it says of itself is no wish for the answer.
        if !matches!(head.method, Method::GET | Method::HEAD)
            && let Some(texts) = Texts::take(&mut head.headers)
        {
            head.extensions.insert(texts);
        }
        Ok(Request::from_parts(head, body))
    }

    /// Health, for whoever comes without a signature: `/health/...` could be an object, and to a signed request it is.
    async fn health(&self, request: &Request<Body>) -> Option<HttpResponse> {
        let path = request.uri().path();
        let which = path.strip_prefix("/health/")?;
        let signed = request.headers().contains_key(header::AUTHORIZATION) || request.uri().query().is_some();
        let object = self.hosts.bucket_of(request.headers(), request.uri()).is_some();
        if signed || object || !matches!(*request.method(), Method::GET | Method::HEAD) {
            return None;
        }
        match which {
            "live" => Some(in_words(StatusCode::OK, "live\n".to_owned())),
            "ready" => Some(match self.tell_ready().await {
                Ok(()) => in_words(StatusCode::OK, "ready\n".to_owned()),
                Err(why) => in_words(StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n")),
            }),
            _ => None,
        }
    }

    /// The same as [`Self::ready`], for whoever may send requests by the answer.
    pub async fn tell_ready(&self) -> Result<(), String> {
        self.leaving.note_question();
        self.ready().await
    }

    /// Whether requests can be answered: whether the metadata can be read, as of now. Says why not.
    pub async fn ready(&self) -> Result<(), String> {
        if self.leaving.has_begun() {
            return Err("it was told to end".to_owned());
        }
        match tokio::time::timeout(READY_PATIENCE, self.client.read()).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(format!("the metadata cannot be read: {error}")),
            Err(_) => Err(format!("the metadata could not be read within {} s", READY_PATIENCE.as_secs())),
        }
    }
}
