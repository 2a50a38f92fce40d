/* How each setting of a bucket is shown as a form: its fields, and the way from S3's document to them and back.

`read` gives rules ({field: value}) of a document's tree, `write` the document of rules. What a form cannot say, `write`
would lose: settings.js notices that, and shows the document instead. */
import { all, one, x } from "./s3.js";

const list = (text) => text.split(/[\s,]+/).filter(Boolean);
const some = (name, value) => value !== "" && value !== undefined && value !== false && x(name, value);

const yes = { true: "yes", false: "no" };
const EVENTS = { "s3:ObjectCreated:*": "created", "s3:ObjectRemoved:*": "removed" };

export const FORMS = {
  versioning: {
    title: "Versions", about: "What is overwritten or deleted stays as an older version, and can be restored.",
    operation: "BucketVersioning", keeps: true, single: true,
    fields: [{ name: "status", label: "Versions are", required: true, options: { "": "not kept", Enabled: "kept", Suspended: "kept no longer" } }],
    read: (tree) => [{ status: one(tree, "Status") }],
    write: ([rule]) => x("VersioningConfiguration", some("Status", rule.status)),
  },
  lock: {
    title: "Object lock", about: "New objects are kept from deletion for so long, unless they say otherwise. It needs versions, and once it is on it stays on.",
    operation: "ObjectLockConfiguration", keeps: true, single: true,
    fields: [
      { name: "mode", label: "Retention", options: { "": "none by default", GOVERNANCE: "governance", COMPLIANCE: "compliance" }, hint: "Governance can be lifted by who may do so; compliance by nobody." },
      { name: "days", label: "Days", type: "number", min: 1 },
    ],
    read: (tree) => {
      const kept = tree?.Rule?.[0]?.DefaultRetention?.[0];
      return [{ mode: one(kept, "Mode"), days: one(kept, "Days") }];
    },
    write: ([rule]) => x("ObjectLockConfiguration", x("ObjectLockEnabled", "Enabled"),
      rule.mode && x("Rule", x("DefaultRetention", x("Mode", rule.mode), x("Days", rule.days)))),
  },
  encryption: {
    title: "Encryption", about: "How new objects are encrypted on the drives.",
    operation: "BucketEncryption", single: true,
    fields: [
      { name: "method", label: "New objects are encrypted with", options: { AES256: "the cluster's key", "aws:kms": "a master key" } },
      { name: "key", label: "Master key", hint: "By its name; for a master key alone" },
    ],
    read: (tree) => {
      const rule = tree?.Rule?.[0]?.ApplyServerSideEncryptionByDefault?.[0];
      return [{ method: one(rule, "SSEAlgorithm") || "AES256", key: one(rule, "KMSMasterKeyID") }];
    },
    write: ([rule]) => x("ServerSideEncryptionConfiguration", x("Rule", x("ApplyServerSideEncryptionByDefault",
      x("SSEAlgorithm", rule.method), rule.method === "aws:kms" && some("KMSMasterKeyID", rule.key)))),
  },
  tags: {
    title: "Tags", about: "Names and values for policies and bills.", operation: "BucketTagging", what: "tag",
    fields: [{ name: "key", label: "Name", required: true }, { name: "value", label: "Value" }],
    read: (tree) => all(tree?.TagSet?.[0], "Tag").map((tag) => ({ key: one(tag, "Key"), value: one(tag, "Value") })),
    write: (rules) => x("Tagging", x("TagSet", rules.map((rule) => x("Tag", x("Key", rule.key), x("Value", rule.value))))),
  },
  cors: {
    title: "Other web sites", about: "Which sites' pages may read and write here from a browser (CORS).", operation: "BucketCors", what: "rule",
    fields: [
      { name: "origins", label: "Sites", required: true, hint: "As https://shop.example.com; * is any" },
      { name: "methods", label: "Methods", required: true, start: "GET", hint: "GET PUT POST DELETE HEAD" },
      { name: "headers", label: "Headers they may send", start: "*" },
      { name: "exposed", label: "Headers they may read", start: "ETag" },
      { name: "age", label: "Remembered for seconds", type: "number", min: 0 },
    ],
    read: (tree) => all(tree, "CORSRule").map((rule) => ({
      origins: all(rule, "AllowedOrigin").join(" "), methods: all(rule, "AllowedMethod").join(" "), headers: all(rule, "AllowedHeader").join(" "),
      exposed: all(rule, "ExposeHeader").join(" "), age: one(rule, "MaxAgeSeconds"),
    })),
    write: (rules) => x("CORSConfiguration", rules.map((rule) => x("CORSRule",
      list(rule.headers).map((each) => x("AllowedHeader", each)), list(rule.methods.toUpperCase()).map((each) => x("AllowedMethod", each)),
      list(rule.origins).map((each) => x("AllowedOrigin", each)), list(rule.exposed).map((each) => x("ExposeHeader", each)), some("MaxAgeSeconds", rule.age)))),
  },
  lifecycle: {
    title: "Lifecycle", about: "What is deleted by itself, and when.", operation: "BucketLifecycleConfiguration", deletes: "BucketLifecycle", what: "rule",
    fields: [
      { name: "id", label: "Name of the rule" },
      { name: "prefix", label: "Keys that begin with", hint: "Nothing: all of them" },
      { name: "days", label: "Delete after days", type: "number", min: 1 },
      { name: "older", label: "Delete older versions after days", type: "number", min: 1 },
      { name: "unfinished", label: "End unfinished uploads after days", type: "number", min: 1 },
      { name: "status", label: "The rule is", options: { Enabled: "on", Disabled: "off" } },
    ],
    read: (tree) => all(tree, "Rule").map((rule) => ({
      id: one(rule, "ID"), prefix: one(rule, "Filter", "Prefix") || one(rule, "Prefix"), days: one(rule, "Expiration", "Days"),
      older: one(rule, "NoncurrentVersionExpiration", "NoncurrentDays"), unfinished: one(rule, "AbortIncompleteMultipartUpload", "DaysAfterInitiation"), status: one(rule, "Status"),
    })),
    write: (rules) => x("LifecycleConfiguration", rules.map((rule) => x("Rule",
      some("ID", rule.id), x("Filter", x("Prefix", rule.prefix)), x("Status", rule.status), rule.days && x("Expiration", x("Days", rule.days)),
      rule.older && x("NoncurrentVersionExpiration", x("NoncurrentDays", rule.older)),
      rule.unfinished && x("AbortIncompleteMultipartUpload", x("DaysAfterInitiation", rule.unfinished))))),
  },
  events: {
    title: "Events", about: "Webhooks that hear of new and removed objects. The server has them by name, in HOLDFAST_WEBHOOKS.",
    operation: "BucketNotificationConfiguration", empties: true, what: "webhook",
    fields: [
      { name: "queue", label: "Webhook", required: true, hint: "Its name" },
      { name: "event", label: "Hears of objects that are", options: { ...EVENTS, both: "created or removed" } },
      { name: "prefix", label: "Keys that begin with" },
      { name: "suffix", label: "Keys that end with" },
    ],
    read: (tree) => all(tree, "QueueConfiguration").map((rule) => {
      const filter = (wanted) => one(all(rule.Filter?.[0]?.S3Key?.[0], "FilterRule").find((each) => one(each, "Name").toLowerCase() === wanted), "Value");
      const events = all(rule, "Event");
      return { id: one(rule, "Id"), queue: one(rule, "Queue").split(":").at(-1), event: events.length > 1 ? "both" : events[0], prefix: filter("prefix"), suffix: filter("suffix") };
    }),
    write: (rules) => x("NotificationConfiguration", rules.map((rule) => x("QueueConfiguration",
      some("Id", rule.id), x("Queue", `arn:aws:sqs:us-east-1:000000000000:${rule.queue}`),
      (rule.event === "both" ? Object.keys(EVENTS) : [rule.event]).map((each) => x("Event", each)),
      (rule.prefix || rule.suffix) && x("Filter", x("S3Key", ["prefix", "suffix"].map((each) => rule[each] && x("FilterRule", x("Name", each), x("Value", rule[each])))))))),
  },
  replication: {
    title: "Replication", about: "Copies in other clusters. The server has them by name, in HOLDFAST_REPLICATION_TARGETS. Both buckets need versions.",
    operation: "BucketReplication", what: "rule",
    fields: [
      { name: "target", label: "Cluster", required: true, hint: "Its name" },
      { name: "bucket", label: "Bucket there", required: true },
      { name: "role", label: "Role", required: true, hint: "Its ARN: copies are what it may read" },
      { name: "prefix", label: "Keys that begin with" },
      { name: "deletes", label: "Deletions, too", options: { Enabled: "yes", Disabled: "no" } },
      { name: "status", label: "The rule is", options: { Enabled: "on", Disabled: "off" } },
    ],
    read: (tree) => all(tree, "Rule").map((rule) => {
      const [target, , bucket] = one(rule, "Destination", "Bucket").split(":").slice(3);
      return {
        id: one(rule, "ID"), priority: one(rule, "Priority"), role: one(tree, "Role"), target, bucket, prefix: one(rule, "Filter", "Prefix") || one(rule, "Prefix"),
        deletes: one(rule, "DeleteMarkerReplication", "Status") || "Disabled", status: one(rule, "Status"),
      };
    }),
    write: (rules) => x("ReplicationConfiguration", x("Role", rules[0]?.role), rules.map((rule, at) => x("Rule",
      some("ID", rule.id), x("Priority", rule.priority || at + 1), x("Filter", x("Prefix", rule.prefix)), x("Status", rule.status),
      x("DeleteMarkerReplication", x("Status", rule.deletes)), x("Destination", x("Bucket", `arn:aws:s3:${rule.target}::${rule.bucket}`))))),
  },
  website: {
    title: "Web site", about: "The bucket as a web site, where the server has HOLDFAST_WEBSITE_DOMAIN.", operation: "BucketWebsite", single: true,
    fields: [
      { name: "index", label: "Page of a folder", required: true, start: "index.html" },
      { name: "error", label: "Page for what is not there", hint: "As 404.html" },
    ],
    read: (tree) => [{ index: one(tree, "IndexDocument", "Suffix"), error: one(tree, "ErrorDocument", "Key") }],
    write: ([rule]) => x("WebsiteConfiguration", x("IndexDocument", x("Suffix", rule.index)), rule.error && x("ErrorDocument", x("Key", rule.error))),
  },
  logging: {
    title: "Access logs", about: "Who did what here, as objects in another bucket.", operation: "BucketLogging", empties: true, single: true,
    fields: [{ name: "bucket", label: "Into the bucket", hint: "Nothing: none are written" }, { name: "prefix", label: "Their names begin with", start: "logs/" }],
    read: (tree) => [{ bucket: one(tree, "LoggingEnabled", "TargetBucket"), prefix: one(tree, "LoggingEnabled", "TargetPrefix") }],
    write: ([rule]) => x("BucketLoggingStatus", rule.bucket && x("LoggingEnabled", x("TargetBucket", rule.bucket), x("TargetPrefix", rule.prefix))),
  },
  block: {
    title: "Public access", about: "Whatever policies and lists say, this holds above them.", operation: "PublicAccessBlock", single: true,
    fields: [
      { name: "BlockPublicPolicy", label: "Refuse policies that let anybody in", options: yes },
      { name: "RestrictPublicBuckets", label: "Keep strangers out", options: yes },
      { name: "BlockPublicAcls", label: "Refuse lists that let anybody in", options: yes },
      { name: "IgnorePublicAcls", label: "Pass over such lists", options: yes },
    ],
    read: (tree) => [Object.fromEntries(FORMS.block.fields.map(({ name }) => [name, one(tree, name) || "false"]))],
    write: ([rule]) => x("PublicAccessBlockConfiguration", FORMS.block.fields.map(({ name }) => x(name, rule[name]))),
  },
};

/** The usual policies of a bucket. */
export const POLICIES = {
  "Anybody may read": (bucket) => [{ Effect: "Allow", Principal: "*", Action: "s3:GetObject", Resource: `arn:aws:s3:::${bucket}/*` }],
  "Anybody may read and list": (bucket) => [
    { Effect: "Allow", Principal: "*", Action: "s3:GetObject", Resource: `arn:aws:s3:::${bucket}/*` },
    { Effect: "Allow", Principal: "*", Action: "s3:ListBucket", Resource: `arn:aws:s3:::${bucket}` },
  ],
  "Only over TLS": (bucket) => [{
    Effect: "Deny", Principal: "*", Action: "s3:*", Resource: [`arn:aws:s3:::${bucket}`, `arn:aws:s3:::${bucket}/*`], Condition: { Bool: { "aws:SecureTransport": "false" } },
  }],
};
