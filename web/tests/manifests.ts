import { execFileSync } from "node:child_process";
import { mkdtempDisposableSync, readFileSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

export const podPort = 7000;
const namespace = "shop";

export const manifests = (objects: object[]) => objects.map((object) => JSON.stringify(object)).join("\n---\n");

/** An Ingress for NAME.example.com. `paths` lead to the names of Services. */
export function ingress(
  name: string,
  paths: Record<string, string>,
  more: { annotations?: Record<string, string>; secretName?: string } = {},
) {
  const host = `${name}.example.com`;
  const annotations = Object.fromEntries(
    Object.entries(more.annotations ?? {}).map(([key, value]) => [`nginx.ingress.kubernetes.io/${key}`, value]),
  );
  const rules = Object.entries(paths).map(([path, name]) => ({
    path,
    pathType: "Prefix",
    backend: { service: { name, port: { number: 80 } } },
  }));
  return {
    apiVersion: "networking.k8s.io/v1",
    kind: "Ingress",
    metadata: { name, namespace, annotations },
    spec: {
      ingressClassName: "headgate",
      tls: more.secretName && [{ hosts: [host], secretName: more.secretName }],
      rules: [{ host, http: { paths: rules } }],
    },
  };
}

/** A Service whose pods, ready or not, are NAME-1 at 127.0.1.1 and so on. */
export function service(name: string, ready: boolean[], spec: object = {}) {
  return [
    { apiVersion: "v1", kind: "Service", metadata: { name, namespace }, spec: { ports: [{ port: 80 }], ...spec } },
    {
      apiVersion: "discovery.k8s.io/v1",
      kind: "EndpointSlice",
      metadata: { name, namespace, labels: { "kubernetes.io/service-name": name } },
      addressType: "IPv4",
      ports: [{ port: podPort }],
      endpoints: ready.map((ready, at) => ({
        addresses: [`127.0.1.${at + 1}`],
        conditions: { ready },
        nodeName: `node${at + 1}`,
        targetRef: { kind: "Pod", name: `${name}-${at + 1}` },
      })),
    },
  ];
}

const selfSigningCA = `
[ca]
default_ca = own
[own]
database = index
new_certs_dir = .
rand_serial = yes
default_md = sha256
copy_extensions = copy
policy = subject
[subject]
commonName = supplied
`;

/** Issues a certificate that begins in `fromDay` days, and ends in `days`. Of OpenSSL's commands, only `ca` can backdate one. */
function issue(host: string, fromDay: number, days: number, issuer: string) {
  using folder = mkdtempDisposableSync(join(tmpdir(), "certificate-"));
  const cwd = folder.path;
  const openssl = (words: string, ...more: string[]) =>
    execFileSync("openssl", [...words.split(" "), ...more], { cwd, encoding: "utf8", stdio: "pipe" });
  const inDays = (n: number) => new Date(Date.now() + n * 86_400_000).toISOString().replace(/[-:T]|\.\d+/g, "");
  writeFileSync(join(cwd, "ca.conf"), selfSigningCA);
  writeFileSync(join(cwd, "index"), "");
  const newKey = "req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out request";
  openssl(`${newKey} -addext subjectAltName=DNS:${host}`, "-subj", `/CN=${issuer}`);
  const validity = `-startdate ${inDays(fromDay)} -enddate ${inDays(days)}`;
  const certificate = openssl(`ca -batch -config ca.conf -selfsign -keyfile key -in request -notext ${validity}`);
  return { certificate, key: readFileSync(join(cwd, "key"), "utf8") };
}

/** By default, the certificate has a lifetime of at least 90 days. */
export function secret(name: string, days: number, issuer = "Example CA", fromDay = Math.min(0, days - 90)) {
  const { key, certificate } = issue(`${name}.example.com`, fromDay, days, issuer);
  return {
    apiVersion: "v1",
    kind: "Secret",
    type: "kubernetes.io/tls",
    metadata: { name, namespace },
    stringData: { "tls.crt": certificate, "tls.key": key },
  };
}

/** Files with 50,000 routes in all: the hosts site-0 and up, with the paths /p0 and up, in 50 namespaces. */
export function largeSite(hosts: number): string[] {
  const paths = (to: string) => Object.fromEntries(Array.from({ length: 50_000 / hosts }, (_, at) => [`/p${at}`, to]));
  return Array.from({ length: 50 }, (_, team) => {
    const sites = Array.from({ length: hosts / 50 }, (_, at) => [
      ingress(`site-${50 * at + team}`, paths(`web-${at - (at % 5)}`)),
      ...(at % 5 ? [] : service(`web-${at}`, [true])),
    ]);
    return manifests(sites.flat().map((object) => ({ ...object, metadata: { ...object.metadata, namespace: `team-${team}` } })));
  });
}

export const gatewayApi = (kind: string, name: string, spec: object) => ({
  apiVersion: "gateway.networking.k8s.io/v1",
  kind,
  metadata: { name, namespace: kind === "GatewayClass" ? undefined : namespace },
  spec,
});
