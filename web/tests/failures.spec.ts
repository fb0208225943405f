import { expect } from "@playwright/test";
import { card, follow, hurry, look, row, runFirstPod, test } from "./fixtures";
import { eventually } from "./gateway";
import { ingress, manifests, service } from "./manifests";

runFirstPod();

test("failed requests are listed with their reasons", async ({ page, gateway }) => {
  const failures = card(page, "Failures of the last 5 minutes");
  const rows = failures.locator("tbody tr");
  const rateLimited = /rate-limited.*api\.example\.com shop\/api.*limit-rp/;
  gateway.write(
    "manifests/shop.yaml",
    manifests([
      ingress("blog", { "/": "web" }, { annotations: { "proxy-read-timeout": "soon" } }),
      ingress("api", { "/": "web" }, { annotations: { "limit-rpm": "1", "limit-burst-multiplier": "1" } }),
      ...service("web", [true]),
    ]),
  );
  await gateway.start();
  await gateway.signIn(page);
  await expect(failures).toHaveCount(0);

  await test.step("the overview distinguishes a rate limit from an error of the application", async () => {
    await eventually(async () => {
      expect(await gateway.request("blog.example.com", "/fail")).toBe(500);
      expect(await gateway.request("api.example.com")).toBe(503);
      await hurry(page);
      expect(await rows.count()).toBe(2);
    });
    await expect(rows.filter({ hasText: "shop/api" })).toHaveText(rateLimited);
    await expect(rows.filter({ hasText: "shop/blog" })).toHaveText(/application-5xx.*Read the pods' logs/);
    await look(page, "failures");
  });

  await test.step("a route shows why its requests fail, although its Ingress also has a harmless mistake", async () => {
    await follow(page, "Routes");
    await expect(row(page, "blog.example.com")).toContainText("application-5xx");
    await expect(row(page, "api.example.com")).toContainText("rate limit");
  });

  await test.step("a route's page has its own line of the overview", async () => {
    await follow(page, "blog.example.com/");
    await expect(card(page, "Route")).toBeVisible();
    await expect(rows).toHaveText([/application-5xx.*Read the pods' logs/]);
    await look(page, "failing-route");
  });

  await test.step("the explanation of a request lists only the failures of its route", async () => {
    await follow(page, "Ask");
    await page.getByLabel("URL or curl").fill("http://api.example.com/");
    await page.keyboard.press("Enter");
    await expect(card(page, "How the request is routed")).toBeVisible();
    await expect(rows).toHaveText([rateLimited]);
    await look(page, "explained-failures");
  });
});
