// Common operations with the AWS SDK for JavaScript, version 3: URL ACCESS_KEY SECRET_KEY.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { Readable } from "node:stream";

const load = createRequire(process.cwd() + "/");
const s3 = load("@aws-sdk/client-s3");
const { Upload } = load("@aws-sdk/lib-storage");
const { getSignedUrl } = load("@aws-sdk/s3-request-presigner");

const [endpoint, accessKeyId, secretAccessKey] = process.argv.slice(2);
const client = new s3.S3({
  endpoint,
  region: "us-east-1",
  forcePathStyle: true,
  credentials: { accessKeyId, secretAccessKey },
});
const Bucket = "js-bucket";
const large = Buffer.alloc(12 * 2 ** 20 + 1, "holdfast");

await client.createBucket({ Bucket });
await client.putObject({ Bucket, Key: "small ü", Body: "hello", Metadata: { a: "b" } });
const small = await client.getObject({ Bucket, Key: "small ü", ChecksumMode: "ENABLED" });
assert.equal(await small.Body.transformToString(), "hello");
assert.equal(small.Metadata.a, "b");
assert.ok(small.ChecksumCRC32);

const upload = new Upload({ client, params: { Bucket, Key: "large", Body: Readable.from([large]) } });
await upload.done();
const back = await client.getObject({ Bucket, Key: "large", ChecksumMode: "ENABLED" });
assert.ok(large.equals(Buffer.from(await back.Body.transformToByteArray())));
const range = await client.getObject({ Bucket, Key: "large", Range: "bytes=5-9" });
assert.equal(await range.Body.transformToString(), large.subarray(5, 10).toString());

// A stream of known length goes out in chunks with a trailing checksum.
const Body = Readable.from([large.subarray(0, 100_000)], { objectMode: false });
await client.putObject({ Bucket, Key: "streamed", Body, ContentLength: 100_000 });
await client.copyObject({ Bucket, Key: "copied", CopySource: `${Bucket}/large` });

const put = await getSignedUrl(client, new s3.PutObjectCommand({ Bucket, Key: "signed" }));
assert.equal((await fetch(put, { method: "PUT", body: "xyz" })).status, 200);
const get = await getSignedUrl(client, new s3.GetObjectCommand({ Bucket, Key: "signed" }));
assert.equal(await (await fetch(get)).text(), "xyz");

await assert.rejects(client.getObject({ Bucket, Key: "none" }), s3.NoSuchKey);
await assert.rejects(client.headObject({ Bucket, Key: "none" }), s3.NotFound);
await assert.rejects(client.deleteBucket({ Bucket }), { name: "BucketNotEmpty" });

const names = [];
for await (const page of s3.paginateListObjectsV2({ client, pageSize: 2 }, { Bucket }))
  names.push(...page.Contents.map((found) => found.Key));
assert.deepEqual(names, ["copied", "large", "signed", "small ü", "streamed"]);
const Delete = { Objects: names.map((Key) => ({ Key })) };
assert.equal((await client.deleteObjects({ Bucket, Delete })).Deleted.length, 5);
await client.deleteBucket({ Bucket });
