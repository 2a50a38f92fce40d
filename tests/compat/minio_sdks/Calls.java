// Calls every public method of minio-java: URL ACCESS_KEY SECRET_KEY. test_minio_sdks.py describes the output.
import com.fasterxml.jackson.databind.ObjectMapper;
import io.minio.*;
import io.minio.errors.ErrorResponseException;
import io.minio.http.HttpUtils;
import io.minio.http.Method;
import io.minio.messages.*;
import java.io.ByteArrayInputStream;
import java.io.InputStream;
import java.lang.reflect.Modifier;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.MessageDigest;
import java.time.ZonedDateTime;
import java.util.*;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import javax.crypto.spec.SecretKeySpec;
import okhttp3.MultipartBody;
import okhttp3.Request;
import okhttp3.RequestBody;

public class Calls {
  static final String B = "java-plain", V = "java-versions", L = "java-locked", ODD = "dir/odd \u00fc+&=%?#";
  static final int PART = 5 << 20;
  static final String LARGE = "holdfast".repeat(PART / 8 + 1);
  static final ZonedDateTime PAST = ZonedDateTime.parse("2020-01-01T00:00Z"), FUTURE = PAST.plusYears(70);
  static final Map<String, String> TAGS = Map.of("colour", "dark blue"), METADATA = Map.of("Author", "me");
  static final Map<String, String> outcomes = new LinkedHashMap<>();
  static MinioClient client;
  static String url;

  interface Action {
    void run() throws Exception;
  }

  /** Runs the action and then the query, and records what the query returns or what either throws. */
  static void step(String name, Action action, Callable<Object> query) {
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

  static void ask(String name, Callable<Object> query) {
    step(name, () -> {}, query);
  }

  static void run(String name, Action action) {
    step(name, action, () -> null);
  }

  static String describe(Object value) throws Exception {
    if (value instanceof ObjectWriteResponse written) return written.etag() + " " + (written.versionId() != null);
    boolean isDocument = value != null && value.getClass().getPackageName().equals("io.minio.messages");
    return isDocument ? Xml.marshal(value) : String.valueOf(value);
  }

  static <A extends ObjectArgs, T extends ObjectArgs.Builder<T, A>> T at(T builder, String bucket, String key) {
    return builder.bucket(bucket).object(key);
  }

  static PutObjectArgs.Builder writing(String bucket, String key, String data) {
    return at(PutObjectArgs.builder(), bucket, key).stream(new ByteArrayInputStream(data.getBytes()), data.length(), PART);
  }

  static ObjectWriteResponse put(PutObjectArgs.Builder args) throws Exception {
    return client.putObject(args.build());
  }

  static String read(InputStream stream) throws Exception {
    try (stream) {
      byte[] data = stream.readAllBytes();
      return data.length < 40 ? new String(data) : HexFormat.of().formatHex(MessageDigest.getInstance("MD5").digest(data));
    }
  }

  static GetObjectArgs.Builder reading(String bucket, String key) {
    return at(GetObjectArgs.builder(), bucket, key);
  }

  static String get(GetObjectArgs.Builder args) throws Exception {
    return read(client.getObject(args.build()));
  }

  static List<Object> stat(String bucket, String key) throws Exception {
    var found = client.statObject(at(StatObjectArgs.builder(), bucket, key).build());
    return Arrays.asList(found.size(), found.contentType(), new TreeMap<>(found.userMetadata()), found.versionId() != null,
        found.retentionMode(), found.retentionRetainUntilDate(), found.legalHold().status(), found.headers().get("x-amz-tagging-count"));
  }

  static List<Object> list(ListObjectsArgs.Builder args) throws Exception {
    var found = new ArrayList<Object>();
    for (var result : client.listObjects(args.build())) {
      var one = result.get();
      var metadata = one.userMetadata() == null ? null : new TreeMap<>(one.userMetadata());
      found.add(Arrays.asList(one.objectName(), one.size(), one.etag(), one.isLatest(), one.isDeleteMarker(), metadata));
    }
    return found;
  }

  static ListObjectsArgs.Builder listing(String bucket) {
    return ListObjectsArgs.builder().bucket(bucket);
  }

  static CopyObjectArgs.Builder copying(String bucket, String key, CopySource.Builder source) {
    return at(CopyObjectArgs.builder(), bucket, key).source(source.build());
  }

  static CopySource.Builder source(String bucket, String key) {
    return at(CopySource.builder(), bucket, key);
  }

  static List<String> remove(String bucket, boolean bypass, List<DeleteObject> objects) throws Exception {
    var codes = new ArrayList<String>();
    var args = RemoveObjectsArgs.builder().bucket(bucket).objects(objects).bypassGovernanceMode(bypass);
    for (var error : client.removeObjects(args.build())) codes.add(error.get().code());
    return codes;
  }

  static String send(String method, String address, RequestBody body) throws Exception {
    var request = new Request.Builder().url(address).method(method, body).build();
    try (var response = HttpUtils.newDefaultHttpClient(60000, 60000, 60000).newCall(request).execute()) {
      return response.code() + " " + (response.isSuccessful() ? response.body().string() : "");
    }
  }

  static void buckets() {
    run("make a bucket", () -> client.makeBucket(MakeBucketArgs.builder().bucket(B).build()));
    run("make a bucket in a region", () -> client.makeBucket(MakeBucketArgs.builder().bucket(V).region("us-east-1").build()));
    run("make a locked bucket", () -> client.makeBucket(MakeBucketArgs.builder().bucket(L).objectLock(true).build()));
    run("refuse a second bucket", () -> client.makeBucket(MakeBucketArgs.builder().bucket(B).build()));
    for (var name : List.of(B, "missing")) ask(name + " exists", () -> client.bucketExists(BucketExistsArgs.builder().bucket(name).build()));
    ask("list buckets", () -> client.listBuckets().stream().map(Bucket::name).filter(name -> name.startsWith("java-")).toList());
  }

  static void objects() throws Exception {
    ask("put", () -> put(writing(B, "a", "0123456789").contentType("text/plain").userMetadata(METADATA).tags(TAGS)
        .headers(Map.of("X-Amz-Storage-Class", "REDUCED_REDUNDANCY"))));
    for (var key : List.of(ODD, "/up/a")) ask("put " + key, () -> put(writing(B, key, "odd")));
    ask("put parts", () -> put(writing(B, "large", LARGE).stream(new ByteArrayInputStream(LARGE.getBytes()), -1, PART)));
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
    Callable<Object> tags = () -> client.getObjectTags(at(GetObjectTagsArgs.builder(), B, ODD).build()).get();
    step("tag", () -> client.setObjectTags(at(SetObjectTagsArgs.builder(), B, ODD).tags(TAGS).build()), tags);
    step("untag", () -> client.deleteObjectTags(at(DeleteObjectTagsArgs.builder(), B, ODD).build()), tags);
  }

  static void copies() {
    ask("copy", () -> client.copyObject(copying(B, "c", source(B, "a").notMatchETag("0").modifiedSince(PAST)).build()));
    step("copy and replace", () -> client.copyObject(copying(B, "c", source(B, ODD)).userMetadata(METADATA).tags(TAGS).headers(Map.of("Content-Type", "a/b"))
        .metadataDirective(Directive.REPLACE).taggingDirective(Directive.REPLACE).build()), () -> stat(B, "c"));
    ask("refuse a copy", () -> client.copyObject(copying(B, "c", source(B, "a").matchETag("0")).build()));
    var sources = List.of(at(ComposeSource.builder(), B, "large").build(), at(ComposeSource.builder(), B, "a").offset(1L).length(4L).build());
    step("compose", () -> client.composeObject(at(ComposeObjectArgs.builder(), B, "c").sources(sources).userMetadata(METADATA).tags(TAGS).build()), () -> get(reading(B, "c")));
  }

  static void presigned() {
    for (var method : List.of(Method.PUT, Method.GET, Method.HEAD, Method.DELETE)) {
      var args = at(GetPresignedObjectUrlArgs.builder(), B, "p").method(method).expiry(1, TimeUnit.HOURS).extraQueryParams(Map.of("response-content-type", "text/x"));
      ask("presigned " + method, () -> send(method.name(), client.getPresignedObjectUrl(args.build()), method == Method.PUT ? RequestBody.create("xyz".getBytes()) : null));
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

  static void versions() throws Exception {
    Callable<Object> state = () -> client.getBucketVersioning(GetBucketVersioningArgs.builder().bucket(V).build()).status();
    ask("no versioning", state);
    var enabled = new VersioningConfiguration(VersioningConfiguration.Status.ENABLED, false);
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

  static void locks() throws Exception {
    Callable<Object> config = () -> client.getObjectLockConfiguration(GetObjectLockConfigurationArgs.builder().bucket(L).build());
    var twoDays = new ObjectLockConfiguration(RetentionMode.GOVERNANCE, new RetentionDurationDays(2));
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
    ask("bypass", () -> remove(L, true, List.of(new DeleteObject("k", version))));
  }

  static void encryption() throws Exception {
    step("SSE-S3", () -> put(writing(B, "e", "x").sse(new ServerSideEncryptionS3())), () -> get(reading(B, "e")));
    if (!url.startsWith("https")) return; // the SDK sends keys only over TLS
    step("SSE-KMS", () -> put(writing(B, "e", "x").sse(new ServerSideEncryptionKms("minio-key", Map.of("a", "b")))), () -> get(reading(B, "e")));
    var key = new ServerSideEncryptionCustomerKey(new SecretKeySpec(new byte[32], "AES"));
    step("SSE-C", () -> put(writing(B, "e", LARGE).sse(key)), () -> get(reading(B, "e").ssec(key)));
    step("SSE-C copy", () -> client.copyObject(copying(B, "c", source(B, "e").ssec(key)).build()), () -> get(reading(B, "c")));
  }

  static void settings() {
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

    var filter = new RuleFilter(new AndOperator("logs/", TAGS, 1000, 10));
    var rule = new LifecycleRule(Status.ENABLED, null, new Expiration((ZonedDateTime) null, 3, null), filter, "r", new NoncurrentVersionExpiration(2), null, null);
    Callable<Object> lifecycle = () -> client.getBucketLifecycle(GetBucketLifecycleArgs.builder().bucket(B).build());
    step("set lifecycle", () -> client.setBucketLifecycle(SetBucketLifecycleArgs.builder().bucket(B).config(new LifecycleConfiguration(List.of(rule))).build()), lifecycle);
    step("delete lifecycle", () -> client.deleteBucketLifecycle(DeleteBucketLifecycleArgs.builder().bucket(B).build()), lifecycle);

    var queue = new QueueConfiguration();
    queue.setQueue("arn:minio:sqs::primary:webhook");
    queue.setId("1");
    queue.setEvents(List.of(EventType.OBJECT_CREATED_PUT, EventType.OBJECT_REMOVED_ANY));
    queue.setPrefixRule("in/");
    queue.setSuffixRule(".jpg");
    var events = new NotificationConfiguration();
    events.setQueueConfigurationList(List.of(queue));
    Callable<Object> notification = () -> client.getBucketNotification(GetBucketNotificationArgs.builder().bucket(B).build());
    step("set notification", () -> client.setBucketNotification(SetBucketNotificationArgs.builder().bucket(B).config(events).build()), notification);
    step("delete notification", () -> client.deleteBucketNotification(DeleteBucketNotificationArgs.builder().bucket(B).build()), notification);

    var destination = new ReplicationDestination(null, null, "arn:aws:s3:::copy", null, null, null, null);
    var replicating = new ReplicationRule(new DeleteMarkerReplication(Status.DISABLED), destination, null, new RuleFilter(""), "r", null, 1, null, Status.ENABLED);
    run("refuse an unknown target", () -> client.setBucketReplication(SetBucketReplicationArgs.builder().bucket(V).config(new ReplicationConfiguration("role", List.of(replicating))).build()));
    ask("no replication", () -> client.getBucketReplication(GetBucketReplicationArgs.builder().bucket(V).build()));
    run("refuse to delete missing replication", () -> client.deleteBucketReplication(DeleteBucketReplicationArgs.builder().bucket(V).build()));
  }

  /** Writes until an event arrives, because nothing tells when the server has begun to listen. */
  static Object listen() throws Exception {
    var args = ListenBucketNotificationArgs.builder().bucket(B).prefix("he").suffix(".txt").events(new String[] {"s3:ObjectCreated:*"}).build();
    var heard = CompletableFuture.supplyAsync(() -> {
      try (var events = client.listenBucketNotification(args)) {
        var event = events.next().get().events().get(0);
        return event.eventType() + " " + event.objectName();
      } catch (Exception error) {
        throw new IllegalStateException(error);
      }
    });
    for (; !heard.isDone(); Thread.sleep(100)) put(writing(B, "heard.txt", "x"));
    return heard.get();
  }

  static void extensions() {
    ask("listen", Calls::listen);
    ask("select", () -> read(client.selectObjectContent(at(SelectObjectContentArgs.builder(), B, "a").sqlExpression("select * from s3object").requestProgress(false)
        .inputSerialization(new InputSerialization(null, false, null, null, FileHeaderInfo.NONE, null, null, null))
        .outputSerialization(new OutputSerialization(null, null, null, QuoteFields.ASNEEDED, null)).build())));
    var members = List.of(new SnowballObject("member", new ByteArrayInputStream(new byte[] {'x'}), 1, null));
    step("snowball", () -> client.uploadSnowballObjects(UploadSnowballObjectsArgs.builder().bucket(V).objects(members).build()), () -> get(reading(V, "member")));
    run("refuse to restore", () -> client.restoreObject(at(RestoreObjectArgs.builder(), B, "a").request(new RestoreRequest(1, null, null, null, null, null)).build()));
  }

  static void removal() throws Exception {
    Action removeBucket = () -> client.removeBucket(RemoveBucketArgs.builder().bucket(B).build());
    run("refuse a bucket with objects", removeBucket);
    var objects = new ArrayList<DeleteObject>();
    for (var one : client.listObjects(listing(B).recursive(true).build())) objects.add(new DeleteObject(one.get().objectName()));
    ask("remove objects", () -> remove(B, false, objects));
    run("remove a bucket", removeBucket);
  }

  public static void main(String[] arguments) throws Exception {
    url = arguments[0];
    client = MinioClient.builder().endpoint(url).credentials(arguments[1], arguments[2]).build();
    for (var group : List.<Action>of(Calls::buckets, Calls::objects, Calls::copies, Calls::presigned, Calls::versions, Calls::locks,
        Calls::encryption, Calls::settings, Calls::extensions, Calls::removal)) group.run();
    var methods = Arrays.stream(MinioClient.class.getDeclaredMethods()).filter(one -> Modifier.isPublic(one.getModifiers())).map(one -> one.getName()).toList();
    System.out.println(new ObjectMapper().writeValueAsString(Map.of("methods", methods, "outcomes", outcomes)));
    System.exit(0); // the HTTP client's threads would stay for a minute
  }
}
