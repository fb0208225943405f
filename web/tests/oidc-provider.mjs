// Runs npm's oidc-provider for test/system/login, with its default settings wherever the test allows. It ends with its standard input.
//
//   node oidc-provider.mjs ISSUER CERTIFICATE-FILE KEY-FILE CLIENTS-AS-JSON
//
// Its login page accepts any name with any password. `DELETE /users/NAME` deletes a user.
import { generateKeyPairSync, randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import Provider from "oidc-provider";

const [issuer, certificateFile, keyFile, clients] = process.argv.slice(2);
const deleted = new Set();
const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });

function findAccount(_context, sub) {
  if (deleted.has(sub)) {
    return undefined;
  }
  return { accountId: sub, claims: () => ({ sub, email: `${sub}@example.test`, email_verified: false, groups: ["staff"] }) };
}

const provider = new Provider(issuer, {
  clients: JSON.parse(clients),
  claims: { openid: ["sub"], email: ["email", "email_verified"], profile: ["groups"] },
  cookies: { keys: [randomUUID()] },
  features: { jwtUserinfo: { enabled: true }, revocation: { enabled: true } },
  findAccount,
  jwks: { keys: [privateKey.export({ format: "jwk" })] },
  ttl: { AccessToken: 120 },
});
// headgate asks the provider again after expires_in. The token itself lives longer, because signed userinfo expires with it.
provider.use(async (context, next) => {
  await next();
  if (context.body?.expires_in) {
    context.body.expires_in = 1;
  }
});
provider.on("server_error", (_context, error) => console.error(error));
const handle = provider.callback();

const server = createServer({ cert: readFileSync(certificateFile), key: readFileSync(keyFile) }, (request, response) => {
  if (request.method === "DELETE" && request.url.startsWith("/users/")) {
    deleted.add(request.url.slice("/users/".length));
    response.end();
  } else {
    handle(request, response);
  }
});
const { hostname, port } = new URL(issuer);
server.listen(Number(port), hostname);
process.stdin.on("end", () => process.exit(0)).resume();
