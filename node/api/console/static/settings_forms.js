/* Defines the form of each bucket setting: its fields, and the conversion from and to S3's XML.

`read` returns the rules ({field: value}) of a document's tree; for a setting that is not configured it gets undefined.
`write` returns the document of rules, or null to delete the setting. If writing what was read would lose something,
settings.js shows the document instead of the form. Optional: `context` loads what the fields offer, `check` refuses a
new document, and `warning` returns the question to ask before an irreversible change. fields.js describes the fields. */
import { call, ApiError } from "./http.js";
import { address, all, api, one, x } from "./s3.js";

const list = (text) => text.split(/[\s,]+/).filter(Boolean);
const some = (name, value) => value !== "" && value !== undefined && value !== false && x(name, value);

const ON_OFF = { false: "Off", true: "On" };
const STATUS = { "": "Disabled", Enabled: "Enabled" };
const RULE_STATUS = { Enabled: "Enabled", Disabled: "Disabled" };
const enabled = (rule) => rule.status === "Enabled";
const ifEnabled = (status) => (status === "Enabled" ? status : "");
// A choice with several event names has them separated by spaces.
const EVENTS = {
  "s3:ObjectCreated:*": "All object create events", "s3:ObjectRemoved:*": "All object removal events",
  "s3:ObjectCreated:* s3:ObjectRemoved:*": "All create and removal events",
  "s3:LifecycleExpiration:*": "All lifecycle expiration events", "s3:ObjectTagging:*": "All object tagging events",
  "s3:ObjectCreated:* s3:ObjectRemoved:* s3:LifecycleExpiration:* s3:ObjectTagging:*": "All of these events",
};
const OTHER_KEY = "(other)";

export const ENABLE_OBJECT_LOCK = {
  title: "Enable Object Lock?", action: "Enable Object Lock",
  text: "Object Lock cannot be disabled for this bucket later, and versioning cannot be suspended.",
};
const COMPLIANCE = "In compliance mode no user, not even the root user, can delete a new object version until its retention period ends.";

const defaultRetention = (tree) => tree?.Rule?.[0]?.DefaultRetention?.[0];
const defaultEncryption = (tree) => tree?.Rule?.[0]?.ApplyServerSideEncryptionByDefault?.[0];

/** Returns the names of the cluster's and Vault's keys, and a note if either list is not available. */
async function masterKeys() {
  const [own, vault] = await Promise.all(["", "/vault"].map((path) => call("GET", `/admin/v1/master-keys${path}`).catch((error) => ({ problem: error.message }))));
  const problem = own.problem || vault.problem;
  return { keys: [...(own.master_keys ?? []).map((key) => key.name), ...(vault.keys ?? [])], note: problem && `Not all master keys could be listed: ${problem}` };
}

/** Returns the enabled lifecycle rules that delete objects, as texts to compare. */
const expirations = (tree) => all(tree, "Rule")
  .filter((rule) => one(rule, "Status") === "Enabled" && (rule.Expiration || rule.NoncurrentVersionExpiration))
  .map((rule) => JSON.stringify([rule.Prefix, rule.Filter, rule.Expiration, rule.NoncurrentVersionExpiration]));

// A target is a webhook's name, or NAME:KIND of a broker.
const eventTarget = (arn) => arn.match(/^arn:minio:sqs::(.+:(?:kafka|amqp|nats|mqtt|redis))$/)?.[1] ?? arn.split(":").at(-1);
const eventArn = (target) => (target.includes(":") ? `arn:minio:sqs::${target}` : `arn:aws:sqs:us-east-1:000000000000:${target}`);

export const FORMS = {
  versioning: {
    title: "Versioning", about: "Overwritten and deleted objects are kept as noncurrent versions. Once enabled, versioning can only be suspended.",
    operation: "BucketVersioning", keeps: true, single: true,
    fields: [{ name: "status", label: "Bucket Versioning", options: (rule) => (rule.status ? { Enabled: "Enabled", Suspended: "Suspended" } : STATUS) }],
    read: (tree) => [{ status: one(tree, "Status") }],
    write: ([rule]) => x("VersioningConfiguration", some("Status", rule.status)),
  },
  lock: {
    title: "Object Lock", about: "Protects object versions from deletion. It requires versioning and cannot be disabled later.",
    operation: "ObjectLockConfiguration", keeps: true, single: true,
    fields: [
      { name: "status", label: "Object Lock", options: (rule) => (enabled(rule) ? { Enabled: "Enabled" } : STATUS) },
      { name: "mode", label: "Default retention mode", when: enabled, options: { "": "None", GOVERNANCE: "Governance", COMPLIANCE: "Compliance" }, hint: "Users with the permission can bypass governance mode. No user can bypass compliance mode." },
      { name: "period", label: "Default retention period", when: (rule) => enabled(rule) && rule.mode, type: "number", min: 1, required: true },
      { name: "unit", label: "Unit", when: (rule) => enabled(rule) && rule.mode, options: { Days: "Days", Years: "Years" } },
    ],
    read: (tree) => {
      const retention = defaultRetention(tree);
      const unit = one(retention, "Years") ? "Years" : "Days";
      return [{ status: one(tree, "ObjectLockEnabled"), mode: one(retention, "Mode"), period: one(retention, unit), unit }];
    },
    write: ([rule]) => (enabled(rule) ? x("ObjectLockConfiguration", x("ObjectLockEnabled", "Enabled"),
      rule.mode && x("Rule", x("DefaultRetention", x("Mode", rule.mode), x(rule.unit, rule.period)))) : null),
    warning: (before, after) => {
      const compliance = one(defaultRetention(after), "Mode") === "COMPLIANCE";
      if (!before) return { ...ENABLE_OBJECT_LOCK, text: `${ENABLE_OBJECT_LOCK.text} ${compliance ? COMPLIANCE : ""}` };
      return compliance && { title: "Save the default retention?", text: COMPLIANCE, action: "Save changes" };
    },
  },
  encryption: {
    title: "Default encryption", about: "Server-side encryption that is applied to new objects.",
    operation: "BucketEncryption", single: true,
    context: masterKeys,
    fields: [
      { name: "method", label: "Encryption type", options: { "": "None", AES256: "S3 managed keys (SSE-S3)", "aws:kms": "Master key (SSE-KMS)" } },
      {
        name: "key", label: "Master key", when: (rule) => rule.method === "aws:kms",
        options: (rule, { keys }) => ({ "": "Default key", ...Object.fromEntries(keys.map((name) => [name, name])), [OTHER_KEY]: "Enter a key name…" }),
      },
      { name: "other", label: "Key name", when: (rule) => rule.method === "aws:kms" && rule.key === OTHER_KEY, required: true, hint: "For a Vault key, enter vault/NAME." },
    ],
    read: (tree) => [{
      method: one(defaultEncryption(tree), "SSEAlgorithm"), key: one(defaultEncryption(tree), "KMSMasterKeyID"), bucketKey: one(tree, "Rule", "BucketKeyEnabled"),
    }],
    write: ([rule]) => (rule.method ? x("ServerSideEncryptionConfiguration", x("Rule",
      x("ApplyServerSideEncryptionByDefault", x("SSEAlgorithm", rule.method), rule.method === "aws:kms" && some("KMSMasterKeyID", rule.key === OTHER_KEY ? rule.other : rule.key)),
      some("BucketKeyEnabled", rule.bucketKey))) : null),
    // S3 accepts any key id, and every upload fails afterwards.
    check: (tree, bucket) => {
      const key = one(defaultEncryption(tree), "KMSMasterKeyID").trim();
      return key && call("POST", address(`${api(bucket)}/check-master-key`, { key }));
    },
  },
  tags: {
    title: "Tags", about: "Key-value pairs for use in policies and cost tracking.", operation: "BucketTagging", what: "tag",
    fields: [{ name: "key", label: "Key", required: true }, { name: "value", label: "Value" }],
    read: (tree) => all(tree?.TagSet?.[0], "Tag").map((tag) => ({ key: one(tag, "Key"), value: one(tag, "Value") })),
    write: (rules) => x("Tagging", x("TagSet", rules.map((rule) => x("Tag", x("Key", rule.key), x("Value", rule.value))))),
  },
  cors: {
    title: "CORS", about: "Cross-origin resource sharing lets web pages on other origins access this bucket.", operation: "BucketCors", what: "rule",
    fields: [
      { name: "origins", label: "Allowed origins", required: true, hint: "For example https://shop.example.com, or * for any origin" },
      { name: "methods", label: "Allowed methods", required: true, start: "GET", hint: "GET PUT POST DELETE HEAD" },
      { name: "headers", label: "Allowed headers", start: "*" },
      { name: "exposed", label: "Expose headers", start: "ETag" },
      { name: "age", label: "Max age (seconds)", type: "number", min: 0 },
    ],
    read: (tree) => all(tree, "CORSRule").map((rule) => ({
      id: one(rule, "ID"), origins: all(rule, "AllowedOrigin").join(" "), methods: all(rule, "AllowedMethod").join(" "), headers: all(rule, "AllowedHeader").join(" "),
      exposed: all(rule, "ExposeHeader").join(" "), age: one(rule, "MaxAgeSeconds"),
    })),
    write: (rules) => x("CORSConfiguration", rules.map((rule) => x("CORSRule", some("ID", rule.id),
      list(rule.headers).map((each) => x("AllowedHeader", each)), list(rule.methods.toUpperCase()).map((each) => x("AllowedMethod", each)),
      list(rule.origins).map((each) => x("AllowedOrigin", each)), list(rule.exposed).map((each) => x("ExposeHeader", each)), some("MaxAgeSeconds", rule.age)))),
  },
  lifecycle: {
    title: "Lifecycle rules", about: "Automatically expire objects, noncurrent versions and incomplete multipart uploads.", operation: "BucketLifecycleConfiguration", deletes: "BucketLifecycle", what: "rule",
    fields: [
      { name: "id", label: "Rule name" },
      { name: "prefix", label: "Prefix", hint: "Leave empty to match all objects" },
      { name: "days", label: "Expire current versions after (days)", type: "number", min: 1 },
      { name: "older", label: "Delete noncurrent versions after (days)", type: "number", min: 1 },
      { name: "markers", label: "Remove delete markers that have no versions left", when: (rule) => !rule.days, options: { "": "No", true: "Yes" } },
      { name: "unfinished", label: "Delete incomplete multipart uploads after (days)", type: "number", min: 1 },
      { name: "status", label: "Status", options: RULE_STATUS },
    ],
    read: (tree) => all(tree, "Rule").map((rule) => ({
      id: one(rule, "ID"), prefix: one(rule, "Filter", "Prefix") || one(rule, "Prefix"), days: one(rule, "Expiration", "Days"), markers: one(rule, "Expiration", "ExpiredObjectDeleteMarker"),
      older: one(rule, "NoncurrentVersionExpiration", "NoncurrentDays"), unfinished: one(rule, "AbortIncompleteMultipartUpload", "DaysAfterInitiation"), status: one(rule, "Status"),
    })),
    write: (rules) => x("LifecycleConfiguration", rules.map((rule) => x("Rule",
      some("ID", rule.id), x("Filter", x("Prefix", rule.prefix)), x("Status", rule.status),
      (rule.days || rule.markers) && x("Expiration", rule.days ? x("Days", rule.days) : x("ExpiredObjectDeleteMarker", rule.markers)),
      rule.older && x("NoncurrentVersionExpiration", x("NoncurrentDays", rule.older)),
      rule.unfinished && x("AbortIncompleteMultipartUpload", x("DaysAfterInitiation", rule.unfinished))))),
    warning: (before, after) => expirations(after).some((rule) => !expirations(before).includes(rule)) && {
      title: "Save the lifecycle rules?", action: "Save rules",
      text: "A new or changed rule expires objects, including those that already exist. Unless versioning keeps them, they are permanently deleted.",
    },
  },
  events: {
    title: "Event notifications", about: "Notify a webhook or message broker when objects are created, removed, expired or tagged.",
    operation: "BucketNotificationConfiguration", empties: true, what: "rule",
    fields: [
      { name: "queue", label: "Webhook or broker", required: true, hint: "A name from HOLDFAST_WEBHOOKS, or NAME:KIND from HOLDFAST_EVENT_BROKERS, such as uploads:kafka" },
      { name: "event", label: "Event types", options: EVENTS },
      { name: "prefix", label: "Prefix" },
      { name: "suffix", label: "Suffix" },
    ],
    read: (tree) => all(tree, "QueueConfiguration").map((rule) => {
      const filter = (wanted) => one(all(rule.Filter?.[0]?.S3Key?.[0], "FilterRule").find((each) => one(each, "Name").toLowerCase() === wanted), "Value");
      return { id: one(rule, "Id"), queue: eventTarget(one(rule, "Queue")), event: all(rule, "Event").join(" "), prefix: filter("prefix"), suffix: filter("suffix") };
    }),
    write: (rules) => x("NotificationConfiguration", rules.map((rule) => x("QueueConfiguration",
      some("Id", rule.id), x("Queue", eventArn(rule.queue)),
      list(rule.event).map((each) => x("Event", each)),
      (rule.prefix || rule.suffix) && x("Filter", x("S3Key", ["prefix", "suffix"].map((each) => rule[each] && x("FilterRule", x("Name", each), x("Value", rule[each])))))))),
  },
  replication: {
    title: "Replication rules", about: "Copy objects to a bucket at another S3 endpoint. Both buckets must have versioning enabled. The command holdfast replication add prepares them and adds the rule.",
    operation: "BucketReplication", what: "rule",
    fields: [
      { name: "target", label: "Remote target", required: true, hint: "A name from HOLDFAST_REPLICATION_TARGETS" },
      { name: "bucket", label: "Destination bucket", required: true },
      { name: "role", label: "IAM role ARN", required: true, hint: "Only objects that this role can read are replicated" },
      { name: "prefix", label: "Prefix" },
      { name: "deletes", label: "Delete marker replication", options: RULE_STATUS },
      { name: "existing", label: "Existing objects", options: STATUS },
      { name: "kms", label: "Objects with SSE-KMS", options: STATUS },
      { name: "status", label: "Status", options: RULE_STATUS },
    ],
    read: (tree) => all(tree, "Rule").map((rule) => {
      const [target, , bucket] = one(rule, "Destination", "Bucket").split(":").slice(3);
      return {
        id: one(rule, "ID"), priority: one(rule, "Priority"), role: one(tree, "Role"), target, bucket, prefix: one(rule, "Filter", "Prefix") || one(rule, "Prefix"),
        deletes: one(rule, "DeleteMarkerReplication", "Status") || "Disabled", status: one(rule, "Status"),
        existing: ifEnabled(one(rule, "ExistingObjectReplication", "Status")), kms: ifEnabled(one(rule, "SourceSelectionCriteria", "SseKmsEncryptedObjects", "Status")),
      };
    }),
    write: (rules) => {
      if (rules.some((rule) => rule.role !== rules[0].role)) throw new ApiError("All replication rules of a bucket must have the same IAM role.");
      let highest = Math.max(0, ...rules.map((rule) => Number(rule.priority ?? 0)));
      return x("ReplicationConfiguration", x("Role", rules[0]?.role), rules.map((rule) => x("Rule",
        some("ID", rule.id), x("Priority", rule.priority || ++highest), x("Filter", x("Prefix", rule.prefix)), x("Status", rule.status),
        rule.kms && x("SourceSelectionCriteria", x("SseKmsEncryptedObjects", x("Status", rule.kms))),
        rule.existing && x("ExistingObjectReplication", x("Status", rule.existing)),
        x("DeleteMarkerReplication", x("Status", rule.deletes)), x("Destination", x("Bucket", `arn:aws:s3:${rule.target}::${rule.bucket}`)))));
    },
  },
  website: {
    title: "Website", about: "Serve the bucket as a static website. The nodes must have HOLDFAST_WEBSITE_DOMAIN set.", operation: "BucketWebsite", single: true,
    fields: [
      { name: "status", label: "Static website hosting", options: STATUS },
      { name: "index", label: "Index document", when: enabled, required: true, placeholder: "index.html" },
      { name: "error", label: "Error document", when: enabled, placeholder: "error.html" },
    ],
    read: (tree) => [{ status: tree ? "Enabled" : "", index: one(tree, "IndexDocument", "Suffix"), error: one(tree, "ErrorDocument", "Key") }],
    write: ([rule]) => (enabled(rule) ? x("WebsiteConfiguration", x("IndexDocument", x("Suffix", rule.index)), rule.error && x("ErrorDocument", x("Key", rule.error))) : null),
  },
  logging: {
    title: "Access logs", about: "Write a log of this bucket's requests to another bucket.", operation: "BucketLogging", empties: true, single: true,
    fields: [
      { name: "status", label: "Server access logging", options: STATUS },
      { name: "bucket", label: "Destination bucket", when: enabled, required: true },
      { name: "prefix", label: "Destination prefix", when: enabled, placeholder: "logs/" },
    ],
    read: (tree) => [{ status: tree?.LoggingEnabled ? "Enabled" : "", bucket: one(tree, "LoggingEnabled", "TargetBucket"), prefix: one(tree, "LoggingEnabled", "TargetPrefix") }],
    write: ([rule]) => x("BucketLoggingStatus", enabled(rule) && x("LoggingEnabled", x("TargetBucket", rule.bucket), x("TargetPrefix", rule.prefix))),
  },
  block: {
    title: "Block Public Access", about: "These settings override bucket policies and access control lists (ACLs).", operation: "PublicAccessBlock", single: true,
    fields: [
      { name: "BlockPublicAcls", label: "Block public access granted through new ACLs", options: ON_OFF },
      { name: "IgnorePublicAcls", label: "Block public access granted through any ACLs", options: ON_OFF },
      { name: "BlockPublicPolicy", label: "Block public access granted through new bucket policies", options: ON_OFF },
      { name: "RestrictPublicBuckets", label: "Block public and cross-account access through any public bucket policies", options: ON_OFF },
    ],
    read: (tree) => [Object.fromEntries(FORMS.block.fields.map(({ name }) => [name, one(tree, name) || "false"]))],
    write: ([rule]) => x("PublicAccessBlockConfiguration", FORMS.block.fields.map(({ name }) => x(name, rule[name]))),
  },
};

/** Elements that mean the same as their absence when they have this content. */
export const IMPLIED = { Prefix: "", Filter: "", ...Object.fromEntries(FORMS.block.fields.map(({ name }) => [name, "false"])) };

/** Bucket policy templates. */
export const POLICIES = {
  "Public read": (bucket) => [{ Effect: "Allow", Principal: "*", Action: "s3:GetObject", Resource: `arn:aws:s3:::${bucket}/*` }],
  "Public read and list": (bucket) => [
    { Effect: "Allow", Principal: "*", Action: "s3:GetObject", Resource: `arn:aws:s3:::${bucket}/*` },
    { Effect: "Allow", Principal: "*", Action: "s3:ListBucket", Resource: `arn:aws:s3:::${bucket}` },
  ],
  "Require TLS": (bucket) => [{
    Effect: "Deny", Principal: "*", Action: "s3:*", Resource: [`arn:aws:s3:::${bucket}`, `arn:aws:s3:::${bucket}/*`], Condition: { Bool: { "aws:SecureTransport": "false" } },
  }],
};
