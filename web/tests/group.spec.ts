import { randomBytes } from "node:crypto";
import { expect } from "@playwright/test";
import { card, confirm, follow, hurry, issue, look, row, test } from "./fixtures";
import { eventually } from "./gateway";
import { manifests, service } from "./manifests";

test("two hosts share VIPs", async ({ page, gateway, second }) => {
  const keyFile = gateway.write("gossip.key", randomBytes(32).toString("base64"));
  await Promise.all(
    [gateway, second].map(async (host) => {
      host.configure({
        gossip: { host: `edge${host.number}`, peers: ["192.0.2.1", "192.0.2.2"], keyFile },
        // A busy machine must not look like a dead host.
        vip: {
          interface: "eth0",
          addresses: ["192.0.2.10"],
          priority: 200 / host.number,
          preemptDelay: "0s",
          realtime: false,
          misses: 60,
          proxyTimeout: "10s",
        },
        loadBalancer: { pools: [{ name: "public", addresses: ["192.0.2.100-192.0.2.109"] }] },
      });
      host.write(
        "manifests/db.yaml",
        manifests(service("db", [true], { type: "LoadBalancer", loadBalancerClass: "headgate.io/load-balancer" })),
      );
      await host.start();
      host.startVip();
    }),
  );
  const vip = page.locator("tbody tr", { has: page.getByRole("link", { name: "192.0.2.10", exact: true }) });
  const owned = (by: string) =>
    eventually(async () => {
      await hurry(page);
      expect(await vip.locator("[data-label=Owner]").allInnerTexts()).toEqual([by]);
    });
  const undrain = async () => {
    await card(page, "Edge hosts").getByRole("button", { name: "Undrain" }).press("Enter");
    await confirm(page, "good", "undrained");
  };
  await gateway.signIn(page);
  await owned("edge1");
  // The kernel cannot forward to the loopback pod, and the status of each host says so.
  await expect(card(page, "Edge hosts")).toContainText(/edge2\s*needs attention.*is left out/);
  const requests = page.getByRole("region", { name: "Requests" });
  await eventually(async () => {
    await hurry(page);
    expect(await requests.innerText()).toContain("on all 2 hosts");
  });
  await look(page, "group");
  await card(page, "Edge hosts").locator("tr", { hasText: "edge2" }).getByRole("link").press("Enter");
  await expect(requests).toContainText("on edge2");
  await page.getByRole("link", { name: "Show the whole group" }).press("Enter");
  await expect(requests).toContainText("hosts");

  await page.getByRole("button", { name: "Drain" }).press("Enter");
  await confirm(page, "good", "this host owns no VIP");
  await owned("edge2");
  await undrain();
  await owned("edge1");

  await test.step("a drain fails if the partner is drained too", async () => {
    await second.command("drain", "--wait", "0s");
    await expect(card(page, "Edge hosts")).toContainText(/edge2\s*drained/);
    await page.getByRole("button", { name: "Drain…", exact: true }).press("Enter");
    await expect(page.getByRole("dialog")).toContainText("cannot be expected to move");
    await confirm(page, "bad", /^not done: 192\.0\.2\.10.* is still here.*stays marked as drained/);
    await undrain();
    await second.command("undrain");
    await owned("edge1");
  });

  await follow(page, "VIPs");
  await expect(card(page, "Moves")).toContainText(/192\.0\.2\.10 (edge1|nobody) → edge2/);
  await vip.getByRole("button", { name: "Move" }).press("Enter");
  await confirm(page, "good", /edge2/);
  await owned("edge2");
  await look(page, "vips");

  await page.goto(`${gateway.url}#/services/tcp-udp`);
  await expect(row(page, "shop/db")).toContainText(/192\.0\.2\.10\d:80/);
  await expect(card(page, "Address pools")).toContainText("1 of 10");
  await look(page, "tcp-udp");
  await follow(page, "1 of 1 ready");
  await expect(row(page, "db-1")).toContainText("up");

  await test.step("a host that is down stays in the count, even if its figures were never fetched", async () => {
    await second.stop();
    await page.goto(`${gateway.url}#/vips`);
    await owned("edge1");
    await follow(page, "Overview");
    await (await issue(page, "MemberDown")).getByRole("link", { name: "Details" }).press("Enter");
    await expect(page.getByRole("searchbox")).toHaveValue("edge2");
    await expect(card(page, "Moves")).toContainText("192.0.2.10 edge2 →");
    await expect(vip).toBeVisible();
    await follow(page, "Overview");
    await expect(card(page, "VIPs")).not.toContainText("edge2");
    await page.getByRole("button", { name: "Drain" }).press("Enter");
    await expect(page.getByRole("dialog")).toContainText("cannot be expected to move");
    await confirm(page, "warn", "no other host can serve");
    await gateway.restartDaemon();
    await gateway.signIn(page);
    await eventually(async () => {
      await hurry(page);
      expect(await requests.innerText()).toContain("on 1 of 2 hosts");
    });
  });
});

test("a BGP session says why it is down", async ({ page, gateway }) => {
  gateway.configure({
    vip: { addresses: ["198.51.100.10"], realtime: false, proxyTimeout: "10s" },
    bgp: { asn: 64512, peers: [{ name: "tor", address: "192.0.2.2", asn: 64500 }], advertisements: [{ from: "all" }] },
  });
  await gateway.start();
  gateway.startVip();
  await gateway.signIn(page);
  await follow(page, "VIPs");
  await eventually(async () => {
    await hurry(page);
    const shown = await card(page, "BGP sessions of this host").allInnerTexts();
    expect(shown.join()).toMatch(/tor \(192\.0\.2\.2, AS 64500\)\s*down.*179/s);
  });
  await look(page, "bgp");
});
