// Green needs evidence, and what a page shows is separate from what raises an alert.
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { type ClientRequest, createServer, request } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { expect, type Page } from "@playwright/test";
import { card, hurry, issue, row, test } from "./fixtures";
import { eventually, type Gateway } from "./gateway";
import { ingress, manifests, podPort, service } from "./manifests";

/** The pods 1 to 3 behave as the hostname says, unless the path is /ok. Pod 4 refuses connections. */
const pods = [1, 2, 3].map((number) =>
  createServer(({ headers: { host = "" }, url, socket }, response) => {
    const way = url === "/ok" ? "works" : host.split(/[-.]/)[0];
    if (way === "closes") socket.destroy();
    else if (way === "errs" || (way === "uneven" && number === 3)) response.writeHead(500).end();
    else if (way === "watch") response.writeHead(url === "/fail" ? 500 : 200).write("event\n");
    else if (way !== "hangs" && way !== "queues") response.end();
    if (way === "watch" && url === "/fail") response.end();
  }),
);
test.beforeAll(() => Promise.all(pods.map((pod, at) => once(pod.listen(podPort, `127.0.1.${at + 1}`), "listening"))));
test.afterAll(() => {
  for (const pod of pods) pod.close().closeAllConnections();
});

function site(name: string, ready: boolean[], annotations: Record<string, string> = {}) {
  const [first, ...others] = service(name, ready);
  return [ingress(name, { "/": name }), { ...first, metadata: { ...first?.metadata, annotations } }, ...others];
}

const oneAtATime = (queue: number) => ({
  "headgate.io/max-requests-per-peer": "1",
  "headgate.io/queue": `${queue}`,
  "headgate.io/queue-timeout": "10m",
});
const refusing = [false, false, false, true];

/** Starts a request, and leaves it to the caller to end it. */
function begin(gateway: Gateway, name: string, options: object = {}): ClientRequest {
  const target = { host: "127.0.0.1", port: 8080 + gateway.number, agent: false, headers: { host: `${name}.example.com` } };
  return request({ ...target, ...options })
    .on("error", () => {})
    .end();
}

/** Sends requests side by side, whose clients give up after three seconds. */
async function send(gateway: Gateway, name: string, count: number, options: object = {}) {
  const one = async () => {
    const sent = begin(gateway, name, options);
    await Promise.race([new Promise((resolve) => sent.on("response", resolve)), sleep(3000)]);
    sent.destroy();
  };
  await Promise.all(Array.from({ length: count }, one));
}

/** Lists the conditions that `status` shows for a site, as "CODE SEVERITY". */
async function shown(gateway: Gateway, name: string): Promise<string[]> {
  const conditions = (await gateway.status()).conditions ?? [];
  return conditions.filter((c) => c.subject === `${name}.example.com`).map((c) => `${c.code} ${c.severity}`);
}

const shows = (gateway: Gateway, name: string, ...want: string[]) =>
  eventually(async () => expect(await shown(gateway, name), name).toEqual(want));

/** Lists the sites for which an alert would fire. */
async function alerting(gateway: Gateway): Promise<string[]> {
  const metrics = await (await fetch(`http://127.0.0.1:${9700 + gateway.number}/metrics`)).text();
  expect(metrics).not.toMatch(/RouteUnanswered.* [1-9]/);
  return [...metrics.matchAll(/^headgate_route_failing\{.*ingress="shop\/([^"]+)"/gm)].map((match) => match[1] ?? "").sort();
}

const headline = (page: Page, tone: string) => page.getByRole("heading", { level: 1 }).locator(`.badge.${tone}`);

test("one host is green only after a success", async ({ page, gateway }) => {
  const open = (place: string) => page.goto(`${gateway.url}#/${place}`);
  const locked = ingress("locked", { "/": "works" }, { annotations: { "whitelist-source-range": "10.0.0.0/8" } });
  const moved = ingress("moved", { "/": "works" }, { annotations: { "temporal-redirect": "https://example.org/" } });
  const sites = [site("works", [true]), site("errs", [true]), site("watch", [true]), site("mcp", refusing)];
  sites.push(site("uneven", [true, true, true]), site("queues", [true], oneAtATime(20)), site("hangs", [true], oneAtATime(1)));
  gateway.write("manifests/sites.yaml", manifests([locked, moved, ...sites.flat()]));
  await gateway.start();
  await gateway.signIn(page);

  await test.step("the proxy's own redirects and refusals are no evidence", async () => {
    expect([await gateway.request("locked.example.com"), await gateway.request("moved.example.com")]).toEqual([403, 302]);
    await expect(card(page, "Busiest routes")).toContainText(/locked.*moved/);
    await expect(headline(page, "idle")).toHaveText("No issue is known, but no recent request has succeeded");
    expect(await gateway.command("top", "--once")).toContain("No issue is known");
    await send(gateway, "works", 1);
    await expect(headline(page, "good")).toHaveText("Nothing needs attention");
    await open("routes");
    await expect(row(page, "works.example.com").locator(".badge.good")).toHaveText("answers");
    await expect(row(page, "").locator(".badge.good")).toHaveCount(1);
  });

  await test.step("an outage outlasts a restart, and its first success ends it on all pages", async () => {
    await send(gateway, "errs", 6);
    await shows(gateway, "errs", "RouteFailing critical");
    await gateway.restartDaemon();
    await gateway.signIn(page);
    await issue(page, "errs.example.com");
    await send(gateway, "errs", 6);
    await open("services");
    await expect(row(page, "shop/errs/80")).toContainText("requests fail");
    await eventually(async () => expect((await gateway.status()).failedRequests?.[0]?.failed).toBeGreaterThanOrEqual(6));
    await send(gateway, "errs", 1, { path: "/ok" });
    await shows(gateway, "errs");
    expect((await gateway.status()).failedRequests?.[0], "the failures are still in the window").toMatchObject({ ended: true, failed: 6 });
    await expect(row(page, "shop/errs/80").locator(".badge.good")).toHaveText("answers");
    await open("");
    await expect(headline(page, "good")).toBeVisible();
  });

  await test.step("a stream that stays open is a success", async () => {
    await send(gateway, "watch", 6, { path: "/fail" });
    await shows(gateway, "watch", "RouteFailing critical");
    const stream = begin(gateway, "watch");
    await shows(gateway, "watch");
    expect(stream.socket?.destroyed).toBe(false);
    stream.destroy();
  });

  await test.step("a dead MCP route raises the alert, also after the half minute", async () => {
    await send(gateway, "mcp", 6, { method: "POST", headers: { host: "mcp.example.com", accept: "application/json, text/event-stream" } });
    await eventually(async () => {
      const { traffic } = JSON.parse(await gateway.command("top", "--once", "-o", "json"));
      expect(traffic.streaks).toMatchObject([{ host: "mcp.example.com" }]);
      expect(await alerting(gateway)).toEqual(["mcp"]);
    });
  });

  await test.step("each pod shows its share of the requests and of the errors", async () => {
    let errors = 0;
    for (let sent = 0; sent < 40; sent++) errors += (await gateway.request("uneven.example.com")) === 500 ? 1 : 0;
    await open("services/pods?upstream=shop/uneven/80");
    const share = async (pod: number, of: string) =>
      Number.parseFloat(await row(page, `uneven-${pod}`).locator(`[data-label='Share of ${of}']`).innerText());
    await eventually(async () => {
      expect(await gateway.command("backends", "shop/uneven")).toMatch(
        new RegExp(`uneven-3 .* ${((100 * errors) / 40).toFixed(1)}% +100.0%`),
      );
      await hurry(page);
      expect(await share(3, "requests")).toBeCloseTo((100 * errors) / 40, -0.1);
      expect([await share(1, "errors"), await share(3, "errors")]).toEqual([0, 100]);
    });
    await expect(row(page, "uneven-3").locator(".badge.bad")).toHaveText("100% of its requests fail");
    await expect(row(page, "uneven-1").locator(".badge.good")).toHaveText("up");
  });

  await test.step("clients that give up in a queue are listed, and those that a full queue refuses are no error", async () => {
    const holders = ["queues", "hangs", "hangs"].map((name) => begin(gateway, name));
    await eventually(async () => expect(await gateway.command("backends", "shop/hangs")).toContain("1 requests wait"));
    await Promise.all([send(gateway, "queues", 6), send(gateway, "hangs", 20)]);
    await shows(gateway, "queues", "RouteUnanswered critical");
    await shows(gateway, "hangs", "RouteFailing warning");
    for (const holder of holders) holder.destroy();
  });
});

test("a site that is scaled up is neutral until a request or a probe succeeds", async ({ page, gateway }) => {
  const scale = (ready: boolean[], annotations = {}) =>
    gateway.write("manifests/sites.yaml", manifests([...site("works", [true]), ...site("scaled", ready, annotations)]));
  scale([]);
  await gateway.start();
  await gateway.signIn(page);
  await send(gateway, "scaled", 3);
  await shows(gateway, "scaled", "RouteUnanswered critical");
  scale([true]);
  await shows(gateway, "scaled");
  await expect(headline(page, "idle")).toBeVisible();

  await test.step("if the pods go again, one failure lists it", async () => {
    scale([]);
    await eventually(async () => expect((await gateway.status()).counts.peers).toBe(1));
    await send(gateway, "scaled", 1);
    await shows(gateway, "scaled", "RouteUnanswered critical");
  });

  await test.step("a pod that has passed no health check is not green", async () => {
    scale([true, false, false, true], { "headgate.io/health-check": "tcp", "headgate.io/health-check-fall": "100" });
    await page.goto(`${gateway.url}#/services/pods?upstream=shop/scaled/80`);
    await expect(row(page, "scaled-1").locator(".badge.good")).toHaveText("up");
    await expect(row(page, "scaled-4").locator(".badge.idle")).toHaveText("no recent success");
  });
});

test("every way to fail shows on the owner and the standby, with any traffic, and after a restart", async ({ page, gateway, second }) => {
  const ways = {
    empty: { ready: [], reason: "no-endpoints", alerts: true },
    refuses: { ready: refusing, reason: "connection-refused", alerts: true },
    closes: { ready: [true], reason: "endpoint-closed", alerts: true },
    errs: { ready: [true], reason: "application-5xx", alerts: true },
    hangs: { ready: [true], reason: "client-gave-up", alerts: false },
  };
  const table = Object.entries(ways).flatMap(([way, facts]) => [
    { ...facts, name: `${way}-busy`, requests: 30 },
    { ...facts, name: `${way}-quiet`, requests: 3, alerts: false },
  ]);
  const keyFile = gateway.write("gossip.key", randomBytes(32).toString("base64"));
  await Promise.all(
    [gateway, second].map(async (host) => {
      const patience = { realtime: false, misses: 60, proxyTimeout: "10s" }; // A busy machine must not look like a dead host.
      host.configure({
        gossip: { host: `edge${host.number}`, peers: ["192.0.2.1", "192.0.2.2"], keyFile },
        vip: { interface: "eth0", addresses: ["192.0.2.10"], priority: 100 * host.number, preemptDelay: "0s", ...patience },
      });
      host.write("manifests/sites.yaml", manifests([...site("works", [true]), ...table.flatMap(({ name, ready }) => site(name, ready))]));
      await host.start();
      host.startVip();
    }),
  );
  const [standby, owner] = [gateway, second];
  const owned = (by: string) => expect(card(page, "VIPs").locator("[data-label=Owner]")).toHaveText(by);
  const hostBadges = card(page, "Edge hosts").locator(".badge");
  await standby.signIn(page);
  await owned("edge2");
  await send(owner, "works", 1);
  await expect(headline(page, "good")).toBeVisible();
  await expect(card(page, "Edge hosts").locator(".badge.good")).toHaveText(["ok", "ok"]);

  async function expectAllShown() {
    for (const host of [owner, standby]) {
      await eventually(async () => {
        const { conditions, state } = await host.status();
        const critical = conditions?.filter((c) => c.severity === "critical").map((c) => `${c.subject} ${c.failureReason}`);
        expect(critical).toEqual(expect.arrayContaining(table.map(({ name, reason }) => `${name}.example.com ${reason}`)));
        expect(state).toBe("needs attention");
      });
      expect(await host.command("top", "--once")).toMatch(/edge1 .*NEEDS ATTENTION/);
    }
    await expect(headline(page, "bad")).toContainText("10 issues need attention");
    await expect(hostBadges).toHaveText(["needs attention", "needs attention"]);
  }

  await Promise.all(table.map(({ name, requests }) => send(owner, name, requests)));
  const alerts = table.filter((way) => way.alerts).map((way) => way.name);
  await eventually(async () => expect(await alerting(owner)).toEqual(alerts.sort()));
  expect(await alerting(standby)).toEqual([]);
  await expectAllShown();

  await test.step("the standby's own view has the issues, and names the owner", async () => {
    await page.goto(`${standby.url}#/?host=edge1`);
    await expect(page.getByRole("main")).toContainText("This is the traffic of edge1 alone. The VIPs are at edge2.");
    await expect(headline(page, "bad")).toBeVisible();
  });

  await test.step("a restart of the owner's daemon hides none of them", async () => {
    await owner.restartDaemon();
    await owned("edge2");
    await hurry(page);
    await expect(headline(page, "good")).toHaveCount(0);
    // A slow restart moves the VIP, which ends the streaks.
    await Promise.all(table.map(({ name }) => send(owner, name, 3)));
    await expectAllShown();
  });

  await test.step("a host forgets its successes when it loses the VIP", async () => {
    await owner.command("drain");
    await owned("edge1");
    await send(standby, "works", 1);
    await page.goto(`${standby.url}#/services/pods?upstream=shop/works/80`);
    await expect(row(page, "works-1").locator(".badge.good")).toBeVisible();
    await owner.command("undrain");
    await expect(row(page, "works-1").locator(".badge.idle")).toBeVisible({ timeout: 30_000 });
  });

  await test.step("a drained host that must keep the VIP does not look safe to stop", async () => {
    await owner.stop();
    await page.goto(standby.url);
    await owned("edge1");
    await standby.command("drain").catch(() => {}); // It fails, because no other host takes the VIP.
    await expect(row(page, "this host").locator(".badge.warn").last()).toHaveText("it still serves 1 VIP");
    await expect(row(page, "this host").locator(".badge.good")).toHaveCount(0);
  });
});
