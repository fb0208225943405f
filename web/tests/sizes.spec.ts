import { createHash } from "node:crypto";
import { expect } from "@playwright/test";
import { card, follow, look, row, test } from "./fixtures";
import { eventually } from "./gateway";
import { largeSite } from "./manifests";

test("a viewer sees no routes, then 50,000", async ({ page, gateway }) => {
  const main = page.getByRole("main");
  const token = "a-token-for-the-screen-on-the-wall";
  gateway.configure({
    dashboard: { tokens: [{ name: "wall", role: "viewer", sha256: createHash("sha256").update(token).digest("hex") }] },
  });
  await gateway.start();

  await test.step("a link works once, and signing in keeps the place", async () => {
    const link = await gateway.signIn(page);
    await page.getByRole("button", { name: "Sign out" }).click();
    await expect(main).toContainText("Sign in to headgate");
    await page.goto(link);
    await expect(main).toContainText("That link has been used");
    await page.goto(`${gateway.url}#/routes`);
    await page.getByLabel("Token", { exact: true }).fill("wrong");
    await page.keyboard.press("Enter");
    await expect(page.getByRole("alert")).toBeVisible();
    await look(page, "sign-in");
    await page.getByLabel("Token", { exact: true }).fill(token);
    await page.keyboard.press("Enter");
    await expect(main).toContainText("There are no routes yet");
  });

  await test.step("empty pages say so, and nothing can be steered", async () => {
    for (const [link, text] of Object.entries({
      Services: "No route leads",
      "TCP and UDP services": "There are no",
      VIPs: "no VIP",
      Overview: "No issue is known",
    })) {
      await follow(page, link);
      await expect(main).toContainText(text);
    }
    await expect(page.getByTitle("viewer")).toBeVisible();
    await expect(card(page, "Edge hosts").getByRole("button")).toHaveCount(0);
    await look(page, "empty");
    await follow(page, "Ask");
    await expect(page.getByRole("button", { name: "Compare" })).toBeDisabled();
  });

  await test.step("50,000 routes are paged and searched by the daemon", async () => {
    for (const [at, text] of largeSite(500).entries()) gateway.write(`manifests/${at}.yaml`, text);
    await eventually(async () => expect((await gateway.status()).counts.routes).toBe(50_000));
    await follow(page, "Routes");
    await expect(row(page, "example.com")).toHaveCount(50);
    await page.getByRole("button", { name: "Next" }).click();
    await expect(main).toContainText("51–100 of 50,000");
    await look(page, "large");
    await page.getByRole("searchbox").pressSequentially("site-499. /p42");
    await expect(row(page, "")).toHaveText([/site-499\.example\.com\/p42/]);
  });

  await test.step("the chosen theme is remembered", async () => {
    await page.keyboard.press("Escape");
    await page.keyboard.press("t");
    await page.reload();
    await expect(page.locator("html")).toHaveCSS("color-scheme", "dark");
  });
});
