// The dialog that makes a bucket or a folder public or private. It writes the statements of `holdfast bucket public`.
import { button, h } from "./dom.js";
import { call, checkCurrent, ApiError } from "./http.js";
import { dialog, formDialog, toast } from "./messages.js";
import { showPublicBadge } from "./public.js";
import { address, fetchSetting, ifSet, one, s3 } from "./s3.js";

const VERSION = "2012-10-17"; // the first in which ${*} is a plain asterisk
const escaped = (prefix) => prefix.replace(/[*?$]/g, (found) => `\${${found}}`);
const single = (value) => (Array.isArray(value) && value.length === 1 ? value[0] : value);
const hasOnly = (object, names) => Object.keys(object).every((name) => names.includes(name));

/** Returns the escaped folder that a statement of ours lets everyone read or list, or undefined for any other. */
function publicFolderOf(statement, arn) {
  const { Effect, Principal, Action, Resource, Condition } = statement;
  const everyone = Principal === "*" || (single(Principal?.AWS) === "*" && hasOnly(Principal, ["AWS"]));
  if (Effect !== "Allow" || !everyone || !hasOnly(statement, ["Sid", "Effect", "Principal", "Action", "Resource", "Condition"])) return undefined;
  const [action, resource] = [single(Action), single(Resource)];
  let pattern;
  if (action === "s3:GetObject" && !Condition && resource?.startsWith?.(`${arn}/`)) pattern = resource.slice(arn.length + 1);
  if (action === "s3:ListBucket" && resource === arn) {
    const byPrefix = Condition?.StringLike && hasOnly(Condition, ["StringLike"]) && hasOnly(Condition.StringLike, ["s3:prefix"]);
    pattern = Condition ? byPrefix && single(Condition.StringLike["s3:prefix"]) : "*";
  }
  return typeof pattern === "string" && /^((\$\{[*?$]\}|[^*?$])*\/)?\*$/.test(pattern) ? pattern.slice(0, -1) : undefined;
}

async function mayBePublic(bucket, prefix) {
  const found = await call("GET", address("/api/permissions", { bucket, prefix, operation: "GetObject", anonymous: true }));
  return found.operations.length > 0;
}

export async function changePublicAccess(bucket, prefix) {
  const [arn, folder] = [`arn:aws:s3:::${bucket}`, escaped(prefix)];
  const what = prefix ? `the folder ${prefix}` : `the bucket ${bucket}`;
  const read = () => fetchSetting(bucket, "BucketPolicy");
  const found = await read();
  const policy = found.content ?? { Version: VERSION, Statement: [] };
  const statements = [policy.Statement].flat();
  const readable = statements.filter((each) => single(each.Action) === "s3:GetObject").map((each) => publicFolderOf(each, arn)).filter((each) => each !== undefined);
  const others = statements.filter((each) => !publicFolderOf(each, arn)?.startsWith(folder));
  const above = readable.find((each) => each !== folder && folder.startsWith(each));

  const store = async (wanted) => {
    await checkCurrent(read, found);
    if (wanted.length) await s3(bucket, "PutBucketPolicy", {}, JSON.stringify({ ...policy, Statement: wanted }), { type: "application/json" });
    else await s3(bucket, "DeleteBucketPolicy");
    await showPublicBadge(bucket);
  };
  const explain = (title, text) => {
    const shown = dialog(title, [h("p", {}, text), h("div", { class: "choices" }, button("Done", () => shown.close(), { kind: "" }))]);
  };
  const makePublic = async () => {
    const block = await ifSet(s3(bucket, "GetPublicAccessBlock")).catch(() => undefined);
    if (["BlockPublicPolicy", "RestrictPublicBuckets"].some((name) => one(block, name) === "true")) {
      throw new ApiError("Block Public Access is on for this bucket. Nothing was changed.", { advice: "Turn it off in Settings, under Permissions." });
    }
    if (folder !== prefix && policy.Version !== VERSION) throw new ApiError(`A folder with *, ? or $ in its name needs a bucket policy of version ${VERSION}.`);
    await store([...statements, { Effect: "Allow", Principal: "*", Action: "s3:GetObject", Resource: `${arn}/${folder}*` }]);
    if (await mayBePublic(bucket, prefix)) toast("Now public. Open an object to copy its public URL.");
    else explain("Still private", "The statement was added, but another statement of the bucket policy denies public access.");
  };
  const makePrivate = async () => {
    await store(others);
    if (await mayBePublic(bucket, prefix)) explain("Objects may still be public", "Another statement of the bucket policy, or an object's ACL, may still let everyone read them. See Settings, under Permissions.");
    else toast("Now private");
  };

  if (above !== undefined) return explain("Public access", `This folder is public because ${above ? `the folder ${above}` : "the whole bucket"} is. To make it private, go there and choose Public access.`);
  if (readable.includes(folder)) {
    return formDialog("Public access", [
      h("p", {}, h("b", {}, `Anyone can download the objects in ${what}.`)),
      h("p", {}, "If you make it private, their public URLs stop working, also in the folders below it. Shared links keep working until they expire."),
    ], "Make private", makePrivate);
  }
  const below = others.length < statements.length;
  const choice = (value, text) => h("label", { class: "check" }, h("input", { type: "radio", name: "wanted", value, required: true }), text);
  const state = (await mayBePublic(bucket, prefix)) ? `Some objects in ${what} may be public already.` : `The objects in ${what} are private.`;
  return formDialog("Public access", [
    h("p", {}, h("b", {}, state)),
    h("p", {}, "If you make it public, anyone who knows an object's URL can download it without logging in. That includes objects that you add later. They cannot list, change or delete objects."),
    below && [choice("public", "Make all of it public"), choice("private", "Make its public folders private")],
  ], below ? "Save" : "Make public", (form) => (form.get("wanted") === "private" ? makePrivate() : makePublic()));
}
