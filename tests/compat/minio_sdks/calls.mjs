// Calls every public method of minio-js: URL ACCESS_KEY SECRET_KEY. test_minio_sdks.py describes the output.
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { createRequire } from "node:module";
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

const minio = createRequire(process.cwd() + "/")("minio");
const [url, accessKey, secretKey] = process.argv.slice(2);
const { hostname: endPoint, port, protocol } = new URL(url);
const PART = 5 * 2 ** 20;
// MinIO may close a connection after a refusal, and the SDK would not repeat the next request.
const transportAgent = new (protocol === "https:" ? https : http).Agent({ keepAlive: false });
const client = new minio.Client({ endPoint, port: Number(port), useSSL: protocol === "https:", accessKey, secretKey, partSize: PART, transportAgent });
const [B, V, L] = ["js-plain", "js-versions", "js-locked"];
const LARGE = Buffer.alloc(PART + 8, "holdfast");
const ODD = "dir/odd ü+&=%";
const [PAST, FUTURE] = [new Date("2020-01-01"), new Date("2090-01-01")];
const file = `${process.env.HOME}/file`;
const outcomes = {};

// Each server chooses version ids, times and owners, so only their presence is compared.
const mask = (name, value) => (/^(versionid|sourceversionid|lastmodified|initiated|uploadid|initiator|owner)$/i.test(name) ? Boolean(value) : value);
const sorted = (value) => (value?.constructor === Object ? Object.fromEntries(Object.entries(value).filter(([name]) => name !== "?xml").sort()) : value);

/** Runs the calls in order, and records what the last one returns or what one throws. */
async function step(name, ...calls) {
  assert.ok(!(name in outcomes), name);
  try {
    let result;
    for (const call of calls) result = await call();
    outcomes[name] = JSON.stringify(result ?? null, (key, value) => sorted(mask(key, value)));
  } catch (error) {
    outcomes[name] = `error ${error.code ?? error.message}`;
  }
}

const digest = (data) => (data.length < 40 ? data.toString() : createHash("md5").update(data).digest("hex"));
const read = async (stream) => digest(await buffer(await stream));
const get = (...names) => read(client.getObject(...names));
const each = (values, call) => Promise.all(values.map(call));
const listed = async (stream) => (await stream.toArray()).map((one) => ({ ...one, size: one.size || 0 }));
const names = async (bucket) => (await client.listObjects(bucket, "", true, { IncludeVersion: true }).toArray()).map((one) => one.name);
const source = (Bucket, Object, more) => new minio.CopySourceOptions({ Bucket, Object, ...more });
const target = (Bucket, Object, more) => new minio.CopyDestinationOptions({ Bucket, Object, ...more });
async function send(address, options) {
  const response = await fetch(await address, options);
  return [response.status, response.ok ? await response.text() : ""];
}

// Buckets
await step("make buckets", () => client.makeBucket(B), () => client.makeBucket(V, "us-east-1"), () => client.makeBucket(L, "", { ObjectLocking: true }));
await step("refuse a second bucket", () => client.makeBucket(B));
await step("exists", () => each([B, "missing"], (name) => client.bucketExists(name)));
await step("region", () => client.getBucketRegionAsync(B));
await step("list buckets", async () => (await client.listBuckets()).map((one) => one.name).filter((name) => name.startsWith("js-")));

// Objects
await step("put", () => client.putObject(B, "a", "0123456789", 10, { "Content-Type": "text/plain", Author: "me", "Cache-Control": "no-cache", "x-amz-acl": "private" }));
await step("put odd keys", () => each([ODD, "/up/a", "folder/"], (key) => client.putObject(B, key, key.endsWith("/") ? "" : "odd")));
await step("put a stream", () => client.putObject(B, "large", Readable.from([LARGE])));
writeFileSync(file, "from a file");
await step("put a file", () => client.fPutObject(B, "file", file, { a: "b" }));
await step("stat", () => each(["a", ODD, "/up/a", "large", "file"], (key) => client.statObject(B, key)));
await step("get", () => each(["a", ODD, "/up/a", "up/a", "large"], (key) => get(B, key)));
await step("get ranges", () => each([3, 0], (length) => read(client.getPartialObject(B, "a", 2, length))));
await step("get a file", () => client.fGetObject(B, "a", file), () => readFileSync(file, "utf8"));
await step("refuse a missing key", () => get(B, "missing"));
await step("refuse to stat a missing key", () => client.statObject(B, "missing"));
await step("refuse to overwrite", () => client.putObject(B, "a", "x", 1, { "If-None-Match": "*" }));
await step("list", () => each([false, true], (recursive) => listed(client.listObjects(B, "", recursive))));
await step("list v2", () => each(["", "file"], (after) => listed(client.listObjectsV2(B, "", true, after))));
await step("list metadata", () => listed(client.extensions.listObjectsV2WithMetadata(B, "file", true, "")));
await step("tag", () => client.setObjectTagging(B, ODD, { colour: "dark blue" }), () => client.getObjectTagging(B, ODD));
await step("untag", () => client.removeObjectTagging(B, ODD), () => client.getObjectTagging(B, ODD));

// Copies
const { etag } = await client.statObject(B, "a");
const conditions = new minio.CopyConditions();
conditions.setMatchETag(etag);
conditions.setMatchETagExcept("0");
conditions.setModified(PAST);
conditions.setUnmodified(FUTURE);
await step("copy by name", () => client.copyObject(B, "c", `/${B}/a`, conditions));
await step("copy", () => client.copyObject(source(B, "a", { MatchETag: etag }), target(B, "c")));
await step("copy and replace", () => client.copyObject(source(B, ODD), target(B, "c", { UserMetadata: { n: 1 }, UserTags: { a: "b" }, MetadataDirective: "REPLACE", Headers: { "Content-Type": "a/b" } })),
  () => Promise.all([client.statObject(B, "c"), client.getObjectTagging(B, "c")]));
await step("refuse a copy", () => client.copyObject(source(B, "a", { MatchETag: "0" }), target(B, "c")));
await step("compose", () => client.composeObject(target(B, "c", { UserMetadata: { a: "b" } }), [source(B, "large"), source(B, "a", { MatchRange: true, Start: 1, End: 4 })]), () => get(B, "c"));

// Multipart uploads
const uploadID = await client.initiateNewMultipartUpload(B, "parts", {});
const uploads = async (key) => (await client.listIncompleteUploads(B, key, true).toArray()).map((one) => [one.key, one.size]);
let part;
await step("upload a part", async () => (part = await client.uploadPart({ bucketName: B, objectName: "parts", uploadID, partNumber: 1, headers: { "x-amz-copy-source": `${B}/a` } })));
await step("list parts", () => client.listParts(B, "parts", uploadID));
await step("find an upload", async () => (await client.findUploadId(B, "parts")) === uploadID);
await step("list uploads", () => uploads("parts"));
await step("complete", () => client.completeMultipartUpload(B, "parts", uploadID, [part]));
await step("abort", async () => client.abortMultipartUpload(B, "parts", await client.initiateNewMultipartUpload(B, "parts", {})));
for (const key of ["left", "/left"]) {
  await step(`remove the upload ${key}`, () => client.initiateNewMultipartUpload(B, key, {}), () => client.removeIncompleteUpload(B, key), () => uploads("left"));
}

// Presigned requests
await step("presigned put", () => send(client.presignedPutObject(B, "p", 60), { method: "PUT", body: "xyz" }));
await step("presigned get", () => send(client.presignedGetObject(B, "p", 60, { "response-content-type": "text/x" }, new Date())));
await step("presigned delete", () => send(client.presignedUrl("DELETE", B, "p", 60), { method: "DELETE" }));
for (const content of ["abc", "too long"]) {
  await step(`post ${content}`, async () => {
    const policy = client.newPostPolicy();
    policy.setBucket(B);
    policy.setKeyStartsWith("form");
    policy.setExpires(new Date(Date.now() + 600_000));
    policy.setContentType("text/x");
    policy.setContentDisposition("inline");
    policy.setContentLengthRange(2, 5);
    policy.setUserMetaData({ a: "b" });
    const { postURL, formData } = await client.presignedPostPolicy(policy);
    const body = new FormData();
    for (const [name, value] of Object.entries(formData)) body.append(name, value);
    body.append("file", new Blob([content]));
    return [await send(postURL, { method: "POST", body }), await client.statObject(B, "form")];
  });
}

// Versions
await step("no versioning", () => client.getBucketVersioning(V));
await step("versioning", () => client.setBucketVersioning(V, { Status: "Enabled" }), () => client.getBucketVersioning(V));
const first = { versionId: (await client.putObject(V, "k", "first")).versionId };
for (const key of ["k", "f/a", "f/a", "f/b", "kept"]) await client.putObject(V, key, "second");
await step("read a version", () => Promise.all([get(V, "k", first), client.statObject(V, "k", first), read(client.getPartialObject(V, "k", 1, 2, first))]));
await step("copy a version", () => client.copyObject(source(V, "k", { VersionID: first.versionId }), target(V, "c")));
await step("tag a version", () => client.setObjectTagging(V, "k", { a: "b" }, first), () => client.getObjectTagging(V, "k", first));
await step("untag a version", () => client.removeObjectTagging(V, "k", first), () => client.getObjectTagging(V, "k", first));
await step("add a marker", () => client.removeObject(V, "k"), () => listed(client.listObjects(V, "k", true, { IncludeVersion: true })));
await step("remove a version", () => client.removeObject(V, "k", first), () => names(V));
await step("force", () => each(["k", "f/"], (key) => client.removeObject(V, key, { forceDelete: true })), () => names(V));
await step("exclude prefixes", () => client.setBucketVersioning(V, { Status: "Enabled", ExcludedPrefixes: [{ Prefix: "tmp/" }], ExcludeFolders: true }));

// Object Lock
await step("default retention", () => client.setObjectLockConfig(L, { mode: "GOVERNANCE", unit: "Days", validity: 2 }), () => client.getObjectLockConfig(L));
await step("no default retention", () => client.setObjectLockConfig(L, {}), () => client.getObjectLockConfig(L));
const locked = { versionId: (await client.putObject(L, "k", "x")).versionId };
await step("retention", () => client.putObjectRetention(L, "k", { mode: "GOVERNANCE", retainUntilDate: FUTURE.toISOString(), ...locked }), () => client.getObjectRetention(L, "k", locked));
for (const status of ["ON", "OFF"]) await step(`hold ${status}`, () => client.setObjectLegalHold(L, "k", { status, ...locked }), () => client.getObjectLegalHold(L, "k", locked));
await step("copy locked", () => client.copyObject(source(L, "k"), target(L, "c", { Mode: "GOVERNANCE", RetainUntilDate: FUTURE.toISOString(), LegalHold: "ON" })), () => client.getObjectRetention(L, "c"));
await step("clear a retention", () => client.putObjectRetention(L, "c", { governanceBypass: true }));
await step("refuse a locked version", () => client.removeObject(L, "k", locked));
await step("refuse to force under a lock", () => client.removeObject(L, "k", { forceDelete: true }));
await step("bypass", () => client.removeObject(L, "k", { ...locked, governanceBypass: true }), () => names(L));

// Encryption
await step("SSE-S3", () => client.putObject(B, "e", "x", 1, { "x-amz-server-side-encryption": "AES256" }), () => get(B, "e"));
if (protocol === "https:") {
  const key = Buffer.alloc(32, "k");
  const sse = { SSECustomerAlgorithm: "AES256", SSECustomerKey: key.toString("base64"), SSECustomerKeyMD5: createHash("md5").update(key).digest("base64") };
  const headers = Object.fromEntries(["algorithm", "key", "key-md5"].map((name, index) => [`x-amz-server-side-encryption-customer-${name}`, Object.values(sse)[index]]));
  await step("SSE-C", () => client.putObject(B, "e", "x", 1, headers), () => get(B, "e", sse));
}

// Settings
await step("set tags", () => client.setBucketTagging(B, { team: "a b" }), () => client.getBucketTagging(B));
await step("refuse deleted tags", () => client.removeBucketTagging(B), () => client.getBucketTagging(B));
const statement = { Effect: "Allow", Principal: { AWS: ["*"] }, Action: ["s3:GetObject"], Resource: [`arn:aws:s3:::${B}/*`] };
await step("set policy", () => client.setBucketPolicy(B, JSON.stringify({ Version: "2012-10-17", Statement: [statement] })), async () => JSON.parse(await client.getBucketPolicy(B)));
await step("refuse a deleted policy", () => client.setBucketPolicy(B, ""), () => client.getBucketPolicy(B));
await step("set SSE-S3", () => client.setBucketEncryption(B), () => client.getBucketEncryption(B));
await step("set SSE-KMS", () => client.setBucketEncryption(B, { Rule: [{ ApplyServerSideEncryptionByDefault: { SSEAlgorithm: "aws:kms", KMSMasterKeyID: "minio-key" } }] }), () => client.getBucketEncryption(B));
await step("refuse deleted encryption", () => client.removeBucketEncryption(B), () => client.getBucketEncryption(B));
const rule = { ID: "r", Status: "Enabled", Filter: { Prefix: "logs/" }, Expiration: { Days: 3 }, NoncurrentVersionExpiration: { NoncurrentDays: 2 } };
await step("set lifecycle", () => client.setBucketLifecycle(B, { Rule: [rule] }), () => client.getBucketLifecycle(B));
await step("refuse a deleted lifecycle", () => client.removeBucketLifecycle(B), () => client.getBucketLifecycle(B));
const queue = new minio.QueueConfig(minio.buildARN("minio", "sqs", "", "primary", "webhook"));
queue.setId("1");
queue.addFilterPrefix("in/");
queue.addFilterSuffix(".jpg");
queue.addEvent(minio.ObjectCreatedAll);
const notification = new minio.NotificationConfig();
notification.add(queue);
await step("set notification", () => client.setBucketNotification(B, notification), () => client.getBucketNotification(B));
await step("delete notification", () => client.removeAllBucketNotification(B), () => client.getBucketNotification(B));
const replicating = { ID: "r", Status: "Enabled", Priority: 1, DeleteMarkerReplication: { Status: "Disabled" }, DeleteReplication: { Status: "Disabled" }, Destination: { Bucket: "arn:aws:s3:::copy" }, Filter: { Prefix: "" } };
await step("refuse an unknown target", () => client.setBucketReplication(V, { role: "role", rules: [replicating] }));
await step("refuse missing replication", () => client.getBucketReplication(V));
await step("refuse to delete missing replication", () => client.removeBucketReplication(V));

// Extensions
await step("listen", async () => {
  const poller = client.listenBucketNotification(B, "he", ".txt", [minio.ObjectCreatedAll]);
  let heard;
  poller.on("notification", (record) => (heard = [record.eventName, record.s3.object.key]));
  poller.on("error", (error) => (heard = error.message));
  while (!heard) await sleep(100, await client.putObject(B, "heard.txt", "x")); // nothing tells when the server listens
  poller.stop();
  return heard;
});
const query = { expression: "select * from s3object", inputSerialization: { CSV: { FileHeaderInfo: "NONE" } }, outputSerialization: { CSV: { RecordDelimiter: "\n" } } };
await step("select", async () => (await client.selectObjectContent(B, "a", query)).getRecords().toString());

await step("refuse a bucket with objects", () => client.removeBucket(B));
await step("remove objects", async () => client.removeObjects(B, [...(await names(B)), { name: "missing" }]), () => names(B));
await step("remove a bucket", () => client.removeBucket(B));

const methods = new Set(Object.getOwnPropertyNames(Object.getPrototypeOf(client.extensions)));
for (let kind = minio.Client.prototype; kind !== Object.prototype; kind = Object.getPrototypeOf(kind)) {
  for (const [name, { value }] of Object.entries(Object.getOwnPropertyDescriptors(kind))) if (value) methods.add(name);
}
methods.delete("constructor");
process.stdout.write(JSON.stringify({ methods: [...methods], outcomes }), () => process.exit()); // the poller's request stays open
