// Runs npm's oidc-provider with a login form that asks only for a name. See tests/servers/openid_provider.py.
const { generateKeyPairSync } = require("node:crypto");
const { readFileSync } = require("node:fs");
const { createServer } = require("node:http");
const { Provider } = require("oidc-provider");

const read = () => JSON.parse(readFileSync(process.argv[2], "utf8"));
const { issuer, clients, claims, only_userinfo } = read();
const url = new URL(issuer);
const mount = url.pathname.replace(/\/$/, "");
const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });

const provider = new Provider(issuer, {
  clients,
  claims,
  jwks: { keys: [privateKey.export({ format: "jwk" })] },
  conformIdTokenClaims: only_userinfo, // false puts the claims into the ID token, as Keycloak does
  features: { devInteractions: { enabled: false } },
  pkce: { required: () => false }, // MinIO's console does not use it
  interactions: { url: (_, { uid }) => `${mount}/interaction/${uid}` },
  ttl: { IdToken: () => read().token_s },
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ ...read().people[sub], sub }) }),
});
const serve = provider.callback();

async function interact(request, response) {
  const accountId = new URL(request.url, url).searchParams.get("name");
  if (!accountId) {
    response.setHeader("content-type", "text/html");
    return response.end("<form><label>Name <input name=name></label><button>Sign in</button></form>");
  }
  const { params } = await provider.interactionDetails(request, response);
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  await provider.interactionFinished(request, response, { login: { accountId }, consent: { grantId: await grant.save() } });
}

createServer((request, response) => {
  if (!request.url.startsWith(`${mount}/`)) return response.writeHead(404).end();
  if (request.url.startsWith(`${mount}/interaction/`)) return interact(request, response);
  request.originalUrl = request.url;
  request.url = request.url.slice(mount.length);
  return serve(request, response);
}).listen(url.port, "127.0.0.1");
