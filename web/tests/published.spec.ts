import { expect } from "@playwright/test";
import { card, confirm, follow, hurry, row, test } from "./fixtures";
import { eventually } from "./gateway";
import { ingress, manifests, secret } from "./manifests";

test("the dashboard works under dashboard.url, through the host's own nginx", async ({ page, gateway }) => {
  const url = "https://edge1.example.com";
  const main = page.getByRole("main");
  const configure = (stopWithDaemon: boolean) =>
    gateway.configure({
      listeners: { http: ["127.0.0.1:8081"], https: ["127.0.0.1:443"] },
      proxy: { mode: "managed", stopWithDaemon, workerProcesses: 1 },
      dashboard: { url, service: "shop/dashboard" },
    });
  configure(false);
  gateway.write(
    "manifests/dashboard.yaml",
    manifests([
      { apiVersion: "v1", kind: "Service", metadata: { name: "dashboard", namespace: "shop" }, spec: { ports: [{ port: 80 }] } },
      ingress("edge1", { "/": "dashboard" }, { secretName: "edge1", annotations: { "whitelist-source-range": "127.0.0.0/8" } }),
      ingress("other", { "/": "dashboard" }),
      secret("edge1", 80),
    ]),
  );
  await gateway.start();
  await eventually(async () => expect(await gateway.request("edge1.example.com")).toBe(308));

  await test.step("the public link signs in, and leads to the view that was shared", async () => {
    await page.goto(`${url}/#/routes?q=edge1`);
    await expect(main).toContainText("Sign in to headgate");
    const { publicUrl } = JSON.parse(await gateway.command("dashboard", "-o", "json"));
    await page.goto(publicUrl);
    await expect(page).toHaveURL(`${url}/#/routes?q=edge1`);
    await expect(row(page, "")).toHaveText([/edge1\.example\.com.*shop\/dashboard\/80/]);
    expect(await page.context().cookies()).toEqual([]);
  });

  await test.step("an action is recorded with the client's address", async () => {
    await follow(page, "Overview");
    await expect(page.getByRole("heading", { level: 1 })).toHaveText(/^(Nothing needs attention|No issue is known)/);
    await page.getByRole("button", { name: "Set log level" }).press("Enter");
    await confirm(page, "good", "The log level is debug");
    await page.goto(`${url}/#/changes/steering`);
    await expect(row(page, "setLogLevel")).toContainText("from 127.0.0.1");
  });

  await test.step("another hostname does not reach the dashboard", async () => {
    expect(await gateway.request("other.example.com")).toBe(403);
  });

  await test.step("nginx's error page counts as an absent daemon, and the session outlives it", async () => {
    await gateway.stop();
    expect(await page.evaluate(async () => (await fetch("api/v1/session")).status)).toBe(502);
    await hurry(page);
    await expect(page.getByRole("alert")).toContainText("The daemon does not answer");
    configure(true);
    await gateway.start();
    await expect(page.getByRole("banner")).toContainText("live");
  });

  await test.step("a sign-out removes the session, and a token signs in again", async () => {
    await follow(page, "Overview");
    await page.getByRole("button", { name: "Sign out" }).click();
    await expect(main).toContainText("Sign in to headgate");
    expect(await page.evaluate(() => localStorage.getItem("session"))).toBeNull();
    await page.getByLabel("Token", { exact: true }).fill(await gateway.command("token", "create", "wall"));
    await page.keyboard.press("Enter");
    await expect(card(page, "Edge hosts")).toBeVisible();
    await expect(page.getByRole("button", { name: "Reload" })).toHaveCount(0);
  });
});
