// Common operations with minio-js: URL ACCESS_KEY SECRET_KEY.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { buffer } from "node:stream/consumers";
import { Readable } from "node:stream";

const minio = createRequire(process.cwd() + "/")("minio");
const [url, accessKey, secretKey] = process.argv.slice(2);
const { hostname: endPoint, port } = new URL(url);
const client = new minio.Client({ endPoint, port: Number(port), useSSL: false, accessKey, secretKey });
const bucket = "minio-js-bucket";
const large = Buffer.alloc(70 * 2 ** 20 + 1, "holdfast"); // more than one part of 64 MiB

assert.equal(await client.bucketExists(bucket), false);
await client.makeBucket(bucket);
assert.equal(await client.bucketExists(bucket), true);
await client.putObject(bucket, "small ü+x", "hello", 5, { "X-Amz-Meta-A": "b" });
assert.equal((await client.statObject(bucket, "small ü+x")).metaData.a, "b");
await client.putObject(bucket, "large", Readable.from([large]));
assert.ok(large.equals(await buffer(await client.getObject(bucket, "large"))));
const part = await client.getPartialObject(bucket, "large", 5, 5);
assert.equal((await buffer(part)).toString(), large.subarray(5, 10).toString());
await client.copyObject(bucket, "copied", `/${bucket}/small ü+x`);

const put = await client.presignedPutObject(bucket, "signed", 60);
assert.equal((await fetch(put, { method: "PUT", body: "xyz" })).status, 200);
const get = await client.presignedGetObject(bucket, "signed", 60);
assert.equal(await (await fetch(get)).text(), "xyz");

const policy = client.newPostPolicy();
policy.setBucket(bucket);
policy.setKey("posted");
policy.setExpires(new Date(Date.now() + 60_000));
const { postURL, formData } = await client.presignedPostPolicy(policy);
const form = new FormData();
for (const [name, value] of Object.entries(formData)) form.append(name, value);
form.append("file", new Blob(["from a form"]));
assert.ok((await fetch(postURL, { method: "POST", body: form })).ok);

await client.setObjectTagging(bucket, "posted", { colour: "blue" });
assert.deepEqual(await client.getObjectTagging(bucket, "posted"), [{ Key: "colour", Value: "blue" }]);
await assert.rejects(client.statObject(bucket, "none"), { code: "NotFound" });
const names = [];
for await (const found of client.listObjectsV2(bucket, "", true)) names.push(found.name);
assert.deepEqual(names, ["copied", "large", "posted", "signed", "small ü+x"]);
await client.putObject(bucket, "folder/a", "x");
await client.removeObject(bucket, "folder/", { forceDelete: true });
await client.removeObjects(bucket, names);
await client.removeBucket(bucket);
