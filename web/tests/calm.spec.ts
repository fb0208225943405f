// No page may look calmer than the site is.
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { connect } from "node:net";
import { expect } from "@playwright/test";
import { card, confirm, follow, hurry, issue, row, runFirstPod, test } from "./fixtures";
import { eventually } from "./gateway";
import { ingress, manifests, secret, service } from "./manifests";

runFirstPod();

const allowing = (range: string) => ({ annotations: { "whitelist-source-range": range } });
/** Its only ready pod refuses connections. */
const deadService = service("dead", [false, true]);

test("one host shows what its clients get", async ({ page, gateway }) => {
  const main = page.getByRole("main");
  const open = (place: string) => page.goto(`${gateway.url}#/${place}`);
  const healthy = Array.from({ length: 60 }, (_, at) => ingress(`app-${at}.site`, { "/": "web" }));
  gateway.write("manifests/site.yaml", manifests([ingress("site", { "/": "dead" }), ...deadService]));
  gateway.write("manifests/office.yaml", manifests([ingress("office", { "/": "web" }, allowing("10.0.0.0/8"))]));
  gateway.write(
    "manifests/shop.yaml",
    manifests([
      ingress("shop", { "/": "web", "/api": "web", "/cart-old": "web" }),
      ingress("lan", { "/": "web" }, allowing("10.0.0.0/8")),
      ingress("local", { "/": "web" }, allowing("127.0.0.0/8")),
      ingress("early", { "/": "web" }, { secretName: "early" }),
      secret("early", 90, "Extraordinarily", 1),
      ...healthy,
      ...service("web", [true]),
    ]),
  );
  await gateway.start();
  await gateway.signIn(page);

  await test.step("a pod that has had no request is not green", async () => {
    await open("services/pods?upstream=shop/dead/80");
    await expect(row(page, "dead-2").locator(".badge.idle")).toHaveText("no recent success");
  });

  await test.step("a quiet site whose requests all fail needs attention, and its details lead to its route", async () => {
    for (let sent = 0; sent < 5; sent++) expect(await gateway.request("site.example.com")).toBe(502);
    await open("");
    await issue(page, "site.example.com");
    await eventually(async () => {
      await hurry(page);
      expect(await card(page, "Failing routes").innerText()).toContain("No errors in the last half minute");
    });
    expect(await gateway.command("status")).toContain("requests for site.example.com");
    await (await issue(page, "connection-refused")).getByRole("link", { name: "Details" }).press("Enter");
    await expect(row(page, "").first()).toContainText("shop/dead");
    await open("services/pods?upstream=shop/dead/80");
    await expect(row(page, "dead-2").locator("[data-label='Answers in']")).toHaveText("–");
    await expect(row(page, "dead-2").locator(".badge.good")).toHaveCount(0);
  });

  await test.step("a URL finds its route first, also among the troubled ones", async () => {
    await open("routes?q=https://shop.example.com/cart");
    await expect(row(page, "")).toHaveText([/^shop\.example\.com\/\s/, /cart-old/]);
    await open("routes?q=https://early.example.com/cart&show=troubled");
    await expect(row(page, "")).toHaveText([/early\.example\.com/]);
  });

  await test.step("one success ends the attention", async () => {
    gateway.write("manifests/site.yaml", manifests([ingress("site", { "/": "dead" }), ...service("dead", [true])]));
    await eventually(async () => expect(await gateway.request("site.example.com")).toBe(200));
    await eventually(async () => expect(await gateway.command("status")).not.toContain("requests for site.example.com"));
  });

  await test.step("Back keeps the position in a list", async () => {
    await open("routes");
    await row(page, "").last().getByRole("link").first().click();
    await expect(card(page, "Route")).toBeVisible();
    await page.goBack();
    await expect(row(page, "").last()).toBeInViewport();
  });

  await test.step("a change shows the ranges of lists that other routes share", async () => {
    gateway.write("manifests/office.yaml", manifests([ingress("office", { "/": "web" }, allowing("127.0.0.0/8"))]));
    await open("changes?q=office");
    await row(page, /^(?!.*add hostname).*hostname office/)
      .first()
      .getByRole("link")
      .click();
    await expect(main).toContainText(/10\.0\.0\.0\/8.*127\.0\.0\.0\/8/);
  });

  await test.step("an answer covers a certificate that is not valid yet, and shows its time", async () => {
    await open("ask?request=https://early.example.com/");
    await expect(main.locator(".notice.bad")).toContainText(/^Clients reject the certificate, because it is not valid yet/);
    await expect(main).toContainText(/This answer is from \d\d:\d\d/);
    await open("certificates?q=early");
    await expect(row(page, "shop/early").locator(".badge.warn").last()).toHaveText("not valid yet");
    await expect(row(page, "shop/early").locator(".badge.good")).toHaveCount(0);
    const issuer = row(page, "shop/early").locator(".words");
    expect(await issuer.evaluate((text) => text.getClientRects().length)).toBe(1);
  });

  await test.step("a frozen daemon is noticed long before its request times out", async () => {
    await open("");
    await expect(card(page, "Edge hosts")).toBeVisible();
    gateway.daemon?.kill("SIGSTOP");
    try {
      await expect(page.getByRole("banner")).toContainText("waiting for the daemon");
      expect(await page.getByRole("heading", { level: 1 }).innerText()).toBe("The last good state");
      expect(await main.getAttribute("class")).toContain("stale");
    } finally {
      gateway.daemon?.kill("SIGCONT");
    }
    await expect(page.getByRole("banner")).toContainText("live");
  });

  await test.step("a viewer who opens a used link learns that, and sees the role", async () => {
    const usedLink = await gateway.signIn(page);
    await gateway.signIn(page, "viewer");
    await page.goto(usedLink);
    await expect(main).toContainText("That link has been used, or has expired. You are still signed in as viewer.");
    await expect(page.getByRole("banner")).toContainText("viewer");
  });

  await test.step("a restart hides no outage, and an expired certificate is an error", async () => {
    const late = [ingress("late", { "/": "web" }, { secretName: "late" }), secret("late", -1)];
    gateway.write("manifests/site.yaml", manifests([ingress("site", { "/": "dead" }), ...service("dead", [false]), ...late]));
    await gateway.restartDaemon();
    expect(await gateway.command("status")).toContain("PodsNotReady");
    await gateway.signIn(page);
    await expect((await issue(page, "CertificateExpired")).locator(".badge")).toHaveText("error");
    await open("routes?q=late");
    await expect(row(page, "late.example.com").locator(".badge.bad")).toHaveText("CertificateExpired");
    await open("services");
    await expect(row(page, "shop/dead/80").locator("[data-label=Pods], [data-label='Not ready']")).toHaveText(["1", "1"]);
  });
});

test("what is not counted is not reported as zero", async ({ page, gateway }) => {
  gateway.configure({ metrics: { listen: "" } });
  gateway.write("manifests/site.yaml", manifests([ingress("site", { "/": "dead" }), ...deadService]));
  await gateway.start();
  await gateway.signIn(page);
  await expect(page.getByRole("heading", { level: 1 }).locator(".badge.idle")).toContainText("requests are not counted");
  await expect(card(page, "Failing routes")).toContainText("Requests are not counted");
});

test("a standby names the host with the traffic, and a drain counts the open connections", async ({ page, gateway, second }) => {
  const vip = "192.0.2.10";
  // The daemons run beside the browser, and only the VIP processes on the LAN. So the VIP must exist here too.
  execFileSync("ip", ["address", "replace", vip, "dev", "lo"]);
  using _ = { [Symbol.dispose]: () => execFileSync("ip", ["address", "delete", `${vip}/32`, "dev", "lo"]) };
  const keyFile = gateway.write("gossip.key", randomBytes(32).toString("base64"));
  await Promise.all(
    [gateway, second].map(async (host) => {
      host.configure({
        gossip: { host: `edge${host.number}`, peers: ["192.0.2.1", "192.0.2.2"], keyFile },
        vip: {
          interface: "eth0",
          addresses: [vip],
          priority: 200 / host.number,
          preemptDelay: "0s",
          realtime: false,
          misses: 60,
          proxyTimeout: "10s",
        },
      });
      host.write("manifests/site.yaml", manifests([ingress("site", { "/": "dead" }), ...deadService]));
      await host.start();
      host.startVip();
    }),
  );
  await gateway.signIn(page);
  await expect(card(page, "VIPs").locator("[data-label=Owner]")).toHaveText("edge1");
  await expect(card(page, "Edge hosts")).toContainText(/edge2\s*ok/);
  for (let sent = 0; sent < 5; sent++) expect(await gateway.request("site.example.com")).toBe(502);
  await issue(page, "connection-refused");

  const clients = [1, 2, 3].map(() => connect(8081, vip).on("error", () => {}));
  await Promise.all(clients.map((client) => once(client, "connect")));
  await page.getByRole("button", { name: "Drain" }).press("Enter");
  await confirm(page, "warn", "3 connections are still open");
  await expect(card(page, "Edge hosts")).toContainText("3 connections are still open");
  for (const client of clients) client.destroy();
  await expect(card(page, "Edge hosts")).toContainText("no HTTP connection is open");

  await test.step("the failures of a host end when it loses the VIP", () =>
    eventually(async () => {
      expect(await gateway.command("status")).not.toContain("requests for site.example.com");
      await hurry(page);
      expect(await card(page, "Attention").innerText()).not.toContain("connection-refused");
    }));

  await eventually(async () => {
    expect(await second.request("site.example.com")).toBe(502);
    await hurry(page);
    expect(await card(page, "Attention").innerText()).toContain("connection-refused");
  });
  await (await issue(page, "connection-refused")).getByRole("link", { name: "Details" }).press("Enter");
  const onlyThisHost = /counts only the requests and failures of edge1\. The traffic goes to edge2/;
  await expect(page.getByRole("main")).toContainText(onlyThisHost);
  await follow(page, "shop/dead/80");
  await expect(page.getByRole("main")).toContainText(onlyThisHost);
  await expect(row(page, "dead-2").locator(".badge.good")).toHaveCount(0);
});
