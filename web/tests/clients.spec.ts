import { once } from "node:events";
import { createServer, type ServerResponse } from "node:http";
import { expect } from "@playwright/test";
import { card, follow, hurry, look, row, test } from "./fixtures";
import { eventually } from "./gateway";
import { ingress, manifests, podPort, service } from "./manifests";

/** The pod holds the requests for /hold while this list exists. */
let held: ServerResponse[] | undefined;
const pod = createServer((request, response) => {
  response.setHeader("connection", "close");
  if (held && request.url === "/hold") held.push(response);
  else response.end();
});
test.beforeAll(() => once(pod.listen(podPort, "127.0.1.1"), "listening"));
test.afterAll(() => new Promise((closed) => pod.close(closed).closeAllConnections()));

test("the busiest clients are named, and their text stays text", async ({ page, gateway }) => {
  const agent = `<img src=x onerror=alert(1)> ${"Crawler".repeat(20)}`;
  gateway.configure({ useForwardedHeaders: true, trustedProxies: ["127.0.0.0/8"] });
  gateway.write(
    "manifests/shop.yaml",
    manifests([ingress("git", { "/": "web" }), ingress("blog", { "/": "web" }), ...service("web", [true])]),
  );
  await gateway.start();
  await gateway.signIn(page);
  await follow(page, "Clients");
  await expect(page.getByText(/^No finished requests in the last/)).toBeVisible();

  await eventually(async () => {
    expect(
      await gateway.request("git.example.com", "/hooks/s3cret?token=t0ken", { "x-forwarded-for": "203.0.113.7", "user-agent": agent }),
    ).toBe(200);
    expect(await gateway.request("blog.example.com", "/", { "x-forwarded-for": "2001:db8::1", "user-agent": "Firefox" })).toBe(200);
    await hurry(page);
    expect(await card(page, "Addresses").locator("tbody tr").count()).toBe(2);
  });
  await expect(card(page, "Networks")).toContainText("203.0.113.0/24");
  await expect(card(page, "User agents")).toContainText(agent);
  await expect(card(page, "Paths").getByRole("cell", { name: "git.example.com/hooks/s3cret", exact: true })).toBeVisible();
  await look(page, "clients");

  await test.step("a route leads to its own clients", async () => {
    await follow(page, "Routes");
    await follow(page, "git.example.com/");
    await follow(page, "Busiest clients");
    await page.getByLabel("minutes").selectOption("10");
    await expect(card(page, "Addresses").locator("tbody tr")).toHaveText([/^203\.0\.113\.7100%/]);
  });

  await test.step("a viewer sees only the first segment of a path", async () => {
    await gateway.signIn(page, "viewer");
    await page.goto(`${gateway.url}#/clients?minutes=10`);
    await expect(card(page, "Paths")).toContainText("git.example.com/hooks/…");
    await expect(page.locator("body")).not.toContainText("s3cret");
  });
});

test("a queue shows on the overview, the list of Services and the route", async ({ page, gateway }) => {
  const annotations = { "headgate.io/max-requests-per-peer": "2", "headgate.io/queue": "50", "headgate.io/queue-timeout": "10m" };
  const objects = service("web", [true]).map((object) => ({ ...object, metadata: { ...object.metadata, annotations } }));
  gateway.write(
    "manifests/shop.yaml",
    manifests([ingress("git", { "/": "web" }, { annotations: { "proxy-read-timeout": "600" } }), ...objects]),
  );
  await gateway.start();
  await gateway.signIn(page);
  held = [];
  const responses = Array.from({ length: 32 }, () => gateway.request("git.example.com", "/hold"));
  const notice = page.getByText("Waiting for a free pod of shop/web/80: 30 requests.");

  await expect(notice).toBeVisible();
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("Requests wait for free pods");
  await expect(card(page, "Busiest routes")).toContainText("No finished requests");
  await look(page, "queue");
  await follow(page, "Services");
  await expect(row(page, "shop/web/80").locator("[data-label=Waiting]")).toHaveText("30");
  await look(page, "queue-services");
  await follow(page, "Routes");
  await follow(page, "git.example.com/");
  await expect(notice).toBeVisible();

  for (const response of held) response.end();
  held = undefined;
  expect(new Set(await Promise.all(responses))).toEqual(new Set([200]));
  await expect(page.getByText("Waiting for a free pod")).toHaveCount(0);
});
