// Calls every public method of minio-java: URL ACCESS_KEY SECRET_KEY. test_minio_sdks.py describes the output.
import com.fasterxml.jackson.databind.ObjectMapper;
import io.minio.*;
import io.minio.errors.ErrorResponseException;
import io.minio.messages.*;
import okhttp3.MultipartBody;
import okhttp3.Request;
import okhttp3.RequestBody;

final String B = "java-plain", V = "java-versions", L = "java-locked", ODD = "dir/odd \u00fc+&=%?#";
final long PART = 5 << 20;
final String LARGE = "holdfast".repeat((int) PART / 8 + 1);
final ZonedDateTime PAST = ZonedDateTime.parse("2020-01-01T00:00Z"), FUTURE = PAST.plusYears(70);
final Map<String, String> TAGS = Map.of("colour", "dark blue"), METADATA = Map.of("Author", "me");
final Map<String, String> outcomes = new LinkedHashMap<>();
MinioClient client;
String url;

interface Action {
  void run() throws Exception;
}

/** Runs the action and then the query, and records what the query returns or what either throws. */
void step(String name, Action action, Callable<Object> query) {
  String outcome;
  try {
    action.run();
    outcome = describe(query.call());
  } catch (ErrorResponseException error) {
    outcome = "error " + error.errorResponse().code();
  } catch (Exception error) {
    outcome = "error " + error;
  }
  if (outcomes.put(name, outcome) != null) throw new IllegalStateException(name);
}

void ask(String name, Callable<Object> query) {
  step(name, () -> {}, query);
}

void run(String name, Action action) {
  step(name, action, () -> null);
}

String describe(Object value) throws Exception {
  if (value instanceof ObjectWriteResponse written) return written.etag() + " " + (written.versionId() != null);
  boolean isDocument = value != null && value.getClass().getPackageName().equals("io.minio.messages");
  return isDocument ? Xml.marshal(value) : String.valueOf(value);
}

<A extends ObjectArgs, T extends ObjectArgs.Builder<T, A>> T at(T builder, String bucket, String key) {
  return builder.bucket(bucket).object(key);
}

PutObjectArgs.Builder writing(String bucket, String key, String data) {
  return at(PutObjectArgs.builder(), bucket, key).stream(new ByteArrayInputStream(data.getBytes()), (long) data.length(), PART);
}

ObjectWriteResponse put(PutObjectArgs.Builder args) throws Exception {
  return client.putObject(args.build());
}

String read(InputStream stream) throws Exception {
  try (stream) {
    byte[] data = stream.readAllBytes();
    return data.length < 40 ? new String(data) : HexFormat.of().formatHex(MessageDigest.getInstance("MD5").digest(data));
  }
}

GetObjectArgs.Builder reading(String bucket, String key) {
  return at(GetObjectArgs.builder(), bucket, key);
}

String get(GetObjectArgs.Builder args) throws Exception {
  return read(client.getObject(args.build()));
}

List<Object> stat(String bucket, String key) throws Exception {
  var found = client.statObject(at(StatObjectArgs.builder(), bucket, key).build());
  return Arrays.asList(found.size(), found.contentType(), found.userMetadata().entries().stream().map(String::valueOf).sorted().toList(), found.versionId() != null,
      found.lockMode(), found.lockRetainUntilDate(), found.lockLegalHold().status(), found.headers().get("x-amz-tagging-count"));
}

List<Object> list(ListObjectsArgs.Builder args) throws Exception {
  var found = new ArrayList<Object>();
  for (var result : client.listObjects(args.build())) {
    var one = result.get();
    var metadata = one.userMetadata() == null ? null : new TreeMap<>(one.userMetadata());
    found.add(Arrays.asList(one.objectName(), one.size(), one.etag(), one.isLatest(), one.isDeleteMarker(), metadata));
  }
  return found;
}

ListObjectsArgs.Builder listing(String bucket) {
  return ListObjectsArgs.builder().bucket(bucket);
}

CopyObjectArgs.Builder copying(String bucket, String key, SourceObject.Builder source) {
  return at(CopyObjectArgs.builder(), bucket, key).source(source.build());
}

SourceObject.Builder source(String bucket, String key) {
  return at(SourceObject.builder(), bucket, key);
}

List<String> remove(String bucket, boolean bypass, List<DeleteRequest.Object> objects) throws Exception {
  var codes = new ArrayList<String>();
  var args = RemoveObjectsArgs.builder().bucket(bucket).objects(objects).bypassGovernanceMode(bypass);
  for (var error : client.removeObjects(args.build())) codes.add(error.get().code());
  return codes;
}

String send(String method, String address, RequestBody body) throws Exception {
  var request = new Request.Builder().url(address).method(method, body).build();
  try (var response = Http.newDefaultClient().newCall(request).execute()) {
    return response.code() + " " + (response.isSuccessful() ? response.body().string() : "");
  }
}

void buckets() {
  run("make a bucket", () -> client.makeBucket(MakeBucketArgs.builder().bucket(B).build()));
  run("make a bucket in a region", () -> client.makeBucket(MakeBucketArgs.builder().bucket(V).region("us-east-1").build()));
  run("make a locked bucket", () -> client.makeBucket(MakeBucketArgs.builder().bucket(L).objectLock(true).build()));
  run("refuse a second bucket", () -> client.makeBucket(MakeBucketArgs.builder().bucket(B).build()));
  for (var name : List.of(B, "missing")) ask(name + " exists", () -> client.bucketExists(BucketExistsArgs.builder().bucket(name).build()));
  ask("list buckets", () -> client.listBuckets().stream().map(ListAllMyBucketsResult.Bucket::name).filter(name -> name.startsWith("java-")).toList());
}

void objects() throws Exception {
  ask("put", () -> put(writing(B, "a", "0123456789").contentType("text/plain").userMetadata(METADATA).tags(TAGS)
      .headers(Map.of("X-Amz-Storage-Class", "REDUCED_REDUNDANCY"))));
  for (var key : List.of(ODD, "/up/a")) ask("put " + key, () -> put(writing(B, key, "odd")));
  ask("put parts", () -> put(writing(B, "large", LARGE).stream(new ByteArrayInputStream(LARGE.getBytes()), null, PART)));
  Files.writeString(Path.of("file"), "from a file");
  ask("put a file", () -> client.uploadObject(at(UploadObjectArgs.builder(), B, "file").filename("file").contentType("text/x").userMetadata(METADATA).build()));
  for (var key : List.of("a", ODD, "/up/a", "up/a", "large")) ask("read " + key, () -> List.of(get(reading(B, key)), stat(B, key)));
  ask("get a range", () -> get(reading(B, "a").offset(2L).length(3L).notMatchETag("0").modifiedSince(PAST).unmodifiedSince(FUTURE)));
  step("get a file", () -> client.downloadObject(at(DownloadObjectArgs.builder(), B, "a").filename("file").overwrite(true).build()), () -> Files.readString(Path.of("file")));
  ask("refuse a condition", () -> get(reading(B, "a").matchETag("0")));
  ask("refuse a missing key", () -> get(reading(B, "missing")));
  ask("refuse to stat a missing key", () -> stat(B, "missing"));
  ask("list", () -> list(listing(B)));
  ask("list in pages", () -> list(listing(B).recursive(true).maxKeys(2).fetchOwner(true).startAfter("a")));
  ask("list v1", () -> list(listing(B).useApiVersion1(true).delimiter("/").maxKeys(2).useUrlEncodingType(false)));
  ask("list metadata", () -> list(listing(B).prefix("file").includeUserMetadata(true)));
  ask("ACL", () -> client.getObjectAcl(at(GetObjectAclArgs.builder(), B, "a").build()).accessControlList().grants().stream()
      .map(one -> one.grantee().type() + " " + one.permission()).toList());
  for (var key : List.of("a", "large")) {
    var args = at(GetObjectAttributesArgs.builder(), B, key).objectAttributes(List.of("ETag", "ObjectSize", "StorageClass", "Checksum", "ObjectParts")).build();
    ask("attributes of " + key, () -> {
      var found = client.getObjectAttributes(args).result();
      return List.of(found.etag(), found.objectSize(), found.storageClass(), found.checksum().checksumCRC32C());
    });
    ask("parts of " + key, () -> {
      var found = client.getObjectAttributes(args).result();
      var parts = found.objectParts();
      return Arrays.asList(found.checksum().checksumType(), parts == null ? null : parts.parts().stream().map(Part::partSize).toList());
    });
  }
  Callable<Object> tags = () -> client.getObjectTags(at(GetObjectTagsArgs.builder(), B, ODD).build()).get();
  step("tag", () -> client.setObjectTags(at(SetObjectTagsArgs.builder(), B, ODD).tags(TAGS).build()), tags);
  step("untag", () -> client.deleteObjectTags(at(DeleteObjectTagsArgs.builder(), B, ODD).build()), tags);
}

void copies() {
  ask("copy", () -> client.copyObject(copying(B, "c", source(B, "a").notMatchETag("0").modifiedSince(PAST)).build()));
  step("copy and replace", () -> client.copyObject(copying(B, "c", source(B, ODD)).userMetadata(METADATA).tags(TAGS).headers(Map.of("Content-Type", "a/b"))
      .metadataDirective(Directive.REPLACE).taggingDirective(Directive.REPLACE).build()), () -> stat(B, "c"));
  ask("refuse a copy", () -> client.copyObject(copying(B, "c", source(B, "a").matchETag("0")).build()));
  // The SDK writes to this list.
  var sources = Arrays.asList(source(B, "large").build(), source(B, "a").offset(1L).length(4L).build());
  step("compose", () -> client.composeObject(at(ComposeObjectArgs.builder(), B, "c").sources(sources).userMetadata(METADATA).tags(TAGS).build()), () -> get(reading(B, "c")));
}

void presigned() {
  for (var method : List.of(Http.Method.PUT, Http.Method.GET, Http.Method.HEAD, Http.Method.DELETE)) {
    var args = at(GetPresignedObjectUrlArgs.builder(), B, "p").method(method).expiry(1, TimeUnit.HOURS).extraQueryParams(Map.of("response-content-type", "text/x"));
    ask("presigned " + method, () -> send(method.name(), client.getPresignedObjectUrl(args.build()), method == Http.Method.PUT ? RequestBody.create("xyz".getBytes()) : null));
  }
  var policy = new PostPolicy(B, ZonedDateTime.now().plusHours(1));
  policy.addStartsWithCondition("key", "form/");
  policy.addContentLengthRangeCondition(2, 5);
  for (var content : List.of("abc", "too long")) {
    ask("post " + content, () -> {
      var form = new MultipartBody.Builder().setType(MultipartBody.FORM).addFormDataPart("key", "form/a");
      client.getPresignedPostFormData(policy).forEach(form::addFormDataPart);
      return send("POST", url + "/" + B, form.addFormDataPart("file", "name", RequestBody.create(content.getBytes())).build());
    });
  }
}

void versions() throws Exception {
  Callable<Object> state = () -> client.getBucketVersioning(GetBucketVersioningArgs.builder().bucket(V).build()).status();
  ask("no versioning", state);
  var enabled = new VersioningConfiguration(VersioningConfiguration.Status.ENABLED, null, null, null);
  step("versioning", () -> client.setBucketVersioning(SetBucketVersioningArgs.builder().bucket(V).config(enabled).build()), state);
  var first = put(writing(V, "k", "first")).versionId();
  put(writing(V, "k", "second"));
  Callable<Object> all = () -> list(listing(V).includeVersions(true).maxKeys(1));
  ask("read a version", () -> get(reading(V, "k").versionId(first)));
  ask("copy a version", () -> client.copyObject(copying(V, "c", source(V, "k").versionId(first)).build()));
  step("add a marker", () -> client.removeObject(at(RemoveObjectArgs.builder(), V, "k").build()), all);
  step("remove a version", () -> client.removeObject(at(RemoveObjectArgs.builder(), V, "k").versionId(first).build()), all);
  step("force", () -> client.removeObject(at(RemoveObjectArgs.builder(), V, "k").extraHeaders(Map.of("x-minio-force-delete", "true")).build()), all);
}

void locks() throws Exception {
  Callable<Object> config = () -> client.getObjectLockConfiguration(GetObjectLockConfigurationArgs.builder().bucket(L).build());
  var twoDays = new ObjectLockConfiguration(RetentionMode.GOVERNANCE, new ObjectLockConfiguration.RetentionDurationDays(2));
  step("default retention", () -> client.setObjectLockConfiguration(SetObjectLockConfigurationArgs.builder().bucket(L).config(twoDays).build()), config);
  step("no default retention", () -> client.deleteObjectLockConfiguration(DeleteObjectLockConfigurationArgs.builder().bucket(L).build()), config);
  var version = put(writing(L, "k", "x")).versionId();
  Callable<Object> retention = () -> client.getObjectRetention(at(GetObjectRetentionArgs.builder(), L, "k").versionId(version).build());
  Callable<Object> hold = () -> client.isObjectLegalHoldEnabled(at(IsObjectLegalHoldEnabledArgs.builder(), L, "k").versionId(version).build());
  ask("no retention", retention);
  ask("no hold", hold);
  var governed = new Retention(RetentionMode.GOVERNANCE, FUTURE);
  step("retention", () -> client.setObjectRetention(at(SetObjectRetentionArgs.builder(), L, "k").versionId(version).config(governed).bypassGovernanceMode(true).build()), retention);
  step("hold", () -> client.enableObjectLegalHold(at(EnableObjectLegalHoldArgs.builder(), L, "k").versionId(version).build()), hold);
  step("release", () -> client.disableObjectLegalHold(at(DisableObjectLegalHoldArgs.builder(), L, "k").versionId(version).build()), hold);
  step("put locked", () -> put(writing(L, "p", "x").retention(governed).legalHold(true)), () -> stat(L, "p"));
  run("refuse a locked version", () -> client.removeObject(at(RemoveObjectArgs.builder(), L, "k").versionId(version).build()));
  ask("bypass", () -> remove(L, true, List.of(new DeleteRequest.Object("k", version))));
}

void encryption() throws Exception {
  step("SSE-S3", () -> put(writing(B, "e", "x").sse(new ServerSideEncryption.S3())), () -> get(reading(B, "e")));
  if (!url.startsWith("https")) return; // the SDK sends keys only over TLS
  step("SSE-KMS", () -> put(writing(B, "e", "x").sse(new ServerSideEncryption.KMS("minio-key", Map.of("a", "b")))), () -> get(reading(B, "e")));
  var key = new ServerSideEncryption.CustomerKey(new SecretKeySpec(new byte[32], "AES"));
  step("SSE-C", () -> put(writing(B, "e", LARGE).sse(key)), () -> get(reading(B, "e").ssec(key)));
  step("SSE-C copy", () -> client.copyObject(copying(B, "c", source(B, "e").ssec(key)).build()), () -> get(reading(B, "c")));
}

void settings() {
  Callable<Object> tags = () -> client.getBucketTags(GetBucketTagsArgs.builder().bucket(B).build()).get();
  step("set tags", () -> client.setBucketTags(SetBucketTagsArgs.builder().bucket(B).tags(TAGS).build()), tags);
  step("delete tags", () -> client.deleteBucketTags(DeleteBucketTagsArgs.builder().bucket(B).build()), tags);

  var text = """
      {"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":{"AWS":["*"]},"Action":["s3:GetObject"],\
      "Resource":["arn:aws:s3:::java-plain/*"]}]}""";
  Callable<Object> policy = () -> client.getBucketPolicy(GetBucketPolicyArgs.builder().bucket(B).build());
  step("set policy", () -> client.setBucketPolicy(SetBucketPolicyArgs.builder().bucket(B).config(text).build()), policy);
  step("delete policy", () -> client.deleteBucketPolicy(DeleteBucketPolicyArgs.builder().bucket(B).build()), policy);

  Callable<Object> encryption = () -> client.getBucketEncryption(GetBucketEncryptionArgs.builder().bucket(B).build());
  step("set SSE-S3", () -> client.setBucketEncryption(SetBucketEncryptionArgs.builder().bucket(B).config(SseConfiguration.newConfigWithSseS3Rule()).build()), encryption);
  step("set SSE-KMS", () -> client.setBucketEncryption(SetBucketEncryptionArgs.builder().bucket(B).config(SseConfiguration.newConfigWithSseKmsRule("minio-key")).build()), encryption);
  step("delete encryption", () -> client.deleteBucketEncryption(DeleteBucketEncryptionArgs.builder().bucket(B).build()), encryption);

  var origins = new CORSConfiguration(List.of(new CORSConfiguration.CORSRule(null, List.of("GET"), List.of("*"), null, null, null)));
  Callable<Object> cors = () -> client.getBucketCors(GetBucketCorsArgs.builder().bucket(B).build()).rules().stream()
      .map(one -> one.allowedMethods() + " " + one.allowedOrigins()).toList();
  ask("no CORS", cors);
  step("refuse to set CORS", () -> client.setBucketCors(SetBucketCorsArgs.builder().bucket(B).config(origins).build()), cors);
  step("refuse to delete CORS", () -> client.deleteBucketCors(DeleteBucketCorsArgs.builder().bucket(B).build()), cors);

  var filter = new Filter(new Filter.And("logs/", TAGS, 1000L, 10L));
  var expiration = new LifecycleConfiguration.Expiration((ZonedDateTime) null, 3, null, null);
  var rule = new LifecycleConfiguration.Rule(Status.ENABLED, null, expiration, filter, "r", new LifecycleConfiguration.NoncurrentVersionExpiration(2, null), null, null);
  Callable<Object> lifecycle = () -> client.getBucketLifecycle(GetBucketLifecycleArgs.builder().bucket(B).build());
  step("set lifecycle", () -> client.setBucketLifecycle(SetBucketLifecycleArgs.builder().bucket(B).config(new LifecycleConfiguration(List.of(rule))).build()), lifecycle);
  step("delete lifecycle", () -> client.deleteBucketLifecycle(DeleteBucketLifecycleArgs.builder().bucket(B).build()), lifecycle);

  var queue = new NotificationConfiguration.QueueConfiguration("arn:minio:sqs::primary:webhook", "1",
      List.of("s3:ObjectCreated:Put", "s3:ObjectRemoved:*"), new NotificationConfiguration.Filter("in/", ".jpg"));
  var events = new NotificationConfiguration(null, List.of(queue), null, null);
  Callable<Object> notification = () -> client.getBucketNotification(GetBucketNotificationArgs.builder().bucket(B).build());
  step("set notification", () -> client.setBucketNotification(SetBucketNotificationArgs.builder().bucket(B).config(events).build()), notification);
  step("delete notification", () -> client.deleteBucketNotification(DeleteBucketNotificationArgs.builder().bucket(B).build()), notification);

  var destination = new ReplicationConfiguration.Destination(null, null, "arn:aws:s3:::copy", null, null, null, null);
  var replicating = new ReplicationConfiguration.Rule(Status.ENABLED, destination, new ReplicationConfiguration.DeleteMarkerReplication(Status.DISABLED),
      null, new Filter(""), "r", null, 1, null, null);
  run("refuse an unknown target", () -> client.setBucketReplication(SetBucketReplicationArgs.builder().bucket(V).config(new ReplicationConfiguration("role", List.of(replicating))).build()));
  ask("no replication", () -> client.getBucketReplication(GetBucketReplicationArgs.builder().bucket(V).build()));
  run("refuse to delete missing replication", () -> client.deleteBucketReplication(DeleteBucketReplicationArgs.builder().bucket(V).build()));
}

/** Writes until an event arrives, because nothing tells when the server has begun to listen. */
Object listen() throws Exception {
  var args = ListenBucketNotificationArgs.builder().bucket(B).prefix("he").suffix(".txt").events(new String[] {"s3:ObjectCreated:*"}).build();
  var heard = CompletableFuture.supplyAsync(() -> {
    try (var events = client.listenBucketNotification(args)) {
      var event = events.next().get().events().getFirst();
      return event.eventName() + " " + event.object().key();
    } catch (Exception error) {
      throw new IllegalStateException(error);
    }
  });
  for (; !heard.isDone(); Thread.sleep(100)) put(writing(B, "heard.txt", "x"));
  return heard.get();
}

void extensions() {
  ask("listen", this::listen);
  ask("select", () -> read(client.selectObjectContent(at(SelectObjectContentArgs.builder(), B, "a").sqlExpression("select * from s3object").requestProgress(false)
      .inputSerialization(InputSerialization.newCSV(null, false, null, null, InputSerialization.FileHeaderInfo.NONE, null, null, null))
      .outputSerialization(OutputSerialization.newCSV(null, null, null, OutputSerialization.QuoteFields.ASNEEDED, null)).build())));
  var members = List.of(new SnowballObject("member", new ByteArrayInputStream(new byte[] {'x'}), 1, null));
  step("snowball", () -> client.uploadSnowballObjects(UploadSnowballObjectsArgs.builder().bucket(V).objects(members).build()), () -> get(reading(V, "member")));
  var entries = Stream.of("fan/1", "fan/2").map(key -> PutObjectFanOutEntry.builder().key(key).build()).toList();
  step("fan out", () -> client.putObjectFanOut(PutObjectFanOutArgs.builder().bucket(B).stream(new ByteArrayInputStream(new byte[] {'x'}), 1).entries(entries).build()),
      () -> list(listing(B).prefix("fan").recursive(true)).stream().map(one -> ((List<?>) one).getFirst()).toList());
  step("append", () -> client.appendObject(at(AppendObjectArgs.builder(), B, "file").data(new byte[] {'x'}, 1).build()), () -> get(reading(B, "file")));
  run("refuse to restore", () -> client.restoreObject(at(RestoreObjectArgs.builder(), B, "a").request(new RestoreRequest(1, null, null, null, null, null)).build()));
  if (!url.startsWith("https")) return; // the SDK cannot sign a prompt without TLS
  run("refuse a prompt", () -> client.promptObject(at(PromptObjectArgs.builder(), B, "a").prompt("what is this?").promptArgs(new HashMap<>())
      .lambdaArn("arn:minio:s3-object-lambda::none:webhook").build()));
}

void removal() throws Exception {
  Action removeBucket = () -> client.removeBucket(RemoveBucketArgs.builder().bucket(B).build());
  run("refuse a bucket with objects", removeBucket);
  var objects = new ArrayList<DeleteRequest.Object>();
  for (var one : client.listObjects(listing(B).recursive(true).build())) objects.add(new DeleteRequest.Object(one.get().objectName()));
  ask("remove objects", () -> remove(B, false, objects));
  run("remove a bucket", removeBucket);
}

void main(String[] arguments) throws Exception {
  url = arguments[0];
  client = MinioClient.builder().endpoint(url).credentials(arguments[1], arguments[2]).build();
  for (var group : List.<Action>of(this::buckets, this::objects, this::copies, this::presigned, this::versions, this::locks,
      this::encryption, this::settings, this::extensions, this::removal)) group.run();
  var methods = Arrays.stream(MinioClient.class.getDeclaredMethods()).filter(one -> Modifier.isPublic(one.getModifiers())).map(one -> one.getName()).toList();
  IO.println(new ObjectMapper().writeValueAsString(Map.of("methods", methods, "outcomes", outcomes)));
  System.exit(0); // the HTTP client's threads would stay for a minute
}
