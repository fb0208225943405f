import { once } from "node:events";
import { connect, createServer } from "node:net";
import { pipeline } from "node:stream";
import { connect as connectTls } from "node:tls";
import { expect } from "@playwright/test";
import { card, follow, hurry, issue, look, row, test } from "./fixtures";
import { eventually } from "./gateway";
import { ingress, manifests, service } from "./manifests";

async function servedCertificate(servername: string) {
  const socket = connectTls({ host: "127.0.0.1", port: 8441, servername, rejectUnauthorized: false });
  await once(socket, "secureConnect");
  const certificate = socket.getPeerCertificate();
  socket.destroy();
  return certificate;
}

/** Stands at the address of relayed.example.com, and keeps the CA's validation waiting until `release` is called. */
async function startRelay() {
  let release = () => {};
  const released = new Promise<void>((resolve) => {
    release = resolve;
  });
  const server = createServer((fromCA) => released.then(() => pipeline(fromCA, connect(80, "127.0.0.1"), fromCA, () => fromCA.destroy())));
  await once(server.listen(80, "127.0.9.1").unref(), "listening");
  return { server, release };
}

test("ACME certificates are pending, issued or failing", async ({ page, gateway }) => {
  const publish = (name: string) => gateway.write(`manifests/${name}.yaml`, manifests([ingress(name, { "/": "web" })]));
  const relay = await startRelay();
  gateway.configure({
    listeners: { http: ["127.0.0.1:80"], https: ["127.0.0.1:8441"] },
    dns: { servers: [process.env.HEADGATE_TEST_NAME_SERVER] },
    acme: {
      email: "admin@example.com",
      domains: ["example.com"],
      ca: process.env.HEADGATE_TEST_ACME_DIRECTORY,
      caFile: gateway.write("ca.pem", process.env.HEADGATE_TEST_ACME_ROOT ?? ""),
    },
  });
  gateway.write("manifests/web.yaml", manifests(service("web", [true])));
  await gateway.start();
  await gateway.signIn(page);
  await follow(page, "Certificates");
  const shows = (rows: RegExp[]) =>
    eventually(async () => {
      await hurry(page);
      await expect(row(page, "ACME")).toHaveText(rows, { timeout: 500 });
    });

  await test.step("an order is pending while the CA validates it", async () => {
    publish("relayed");
    await shows([/relayed\.example\.com.*pending.*not issued.*ordered for Ingress shop\/relayed/]);
    expect((await servedCertificate("relayed.example.com")).issuer.CN).toBe("headgate default certificate");
    relay.release();
  });

  await test.step("the issued certificate is the one that clients get", async () => {
    await shows([/valid.*in \d+ days.*next order in \d+ days.*relayed\.example\.com.*Pebble/]);
    relay.server.close();
    await eventually(async () => expect((await servedCertificate("relayed.example.com")).issuer.CN).toContain("Pebble"));
    const { valid_to } = await servedCertificate("relayed.example.com");
    await expect(row(page, "ACME")).toContainText(`${new Date(valid_to).toISOString().slice(0, 10)} UTC`);
    await page.goto(`${gateway.url}#/ask?request=https://relayed.example.com/`);
    await expect(page.locator(".notice.good")).toHaveText("Routed to shop/web/80.");
    await card(page, "How the request is routed").getByRole("link", { name: "@acme/relayed.example.com" }).click();
    await expect(row(page, "")).toHaveText([/relayed\.example\.com.*valid/]);
  });

  await test.step("a failing order comes first, with its reason and its next attempt", async () => {
    publish("away");
    await follow(page, "Certificates");
    await shows([/away\.example\.com.*failing.*connection refused.*port 80.*not issued.*next order in \d+ (s|min)/, /relayed.*valid/]);
    await look(page, "acme");
    await page.getByRole("link", { name: "Ingress shop/away" }).click();
    await expect(row(page, "")).toHaveText([/away\.example\.com/]);
    await follow(page, "Overview");
    await (await issue(page, /CertificateNotIssued.*away\.example\.com/)).getByRole("link", { name: "Details" }).press("Enter");
    await expect(row(page, "")).toHaveText([/connection refused/]);
    await page.goto(`${gateway.url}#/ask?request=https://away.example.com/`);
    await expect(page.locator(".notice.bad")).toContainText("Clients reject the certificate");
  });
});
