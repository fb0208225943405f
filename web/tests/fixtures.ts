import { once } from "node:events";
import { createServer } from "node:http";
import { test as base, expect, type Page } from "@playwright/test";
import type { Tone } from "../src/parts/basics";
import { expectAccessible } from "./accessibility";
import { eventually, Gateway } from "./gateway";
import { podPort } from "./manifests";

function gatewayFixture(number: number) {
  // biome-ignore lint/correctness/noEmptyPattern: Playwright reads the names of fixtures from this pattern.
  return async ({}, use: (gateway: Gateway) => Promise<void>) => {
    const gateway = new Gateway(number);
    await use(gateway);
    await gateway.remove();
    if (base.info().errors.length > 0) console.log(gateway.log.slice(-5000));
  };
}

/** Every test fails if the page throws, breaks its Content-Security-Policy, opens an alert, or asks anybody but its daemon. */
export const test = base.extend<{ gateway: Gateway; second: Gateway }>({
  gateway: gatewayFixture(1),
  second: gatewayFixture(2),
  page: async ({ page, gateway }, use, info) => {
    const faults: string[] = [];
    page.on("pageerror", (error) => faults.push(String(error.stack)));
    page.on("console", (message) => /Content.Security.Policy/i.test(message.text()) && faults.push(message.text()));
    page.on("dialog", (dialog) => faults.push(`alert: ${dialog.message()}`) && dialog.dismiss());
    const isOwn = ({ origin }: URL) => `${origin}/` === gateway.url || origin === gateway.publicUrl;
    page.on("request", (request) => isOwn(new URL(request.url())) || faults.push(request.url()));
    await use(page);
    if (info.errors.length > 0) console.log(await page.locator("body").innerText());
    expect(faults).toEqual([]);
  },
});

/** Runs the first pod of every Service during the tests of a file. The other pods refuse connections. */
export function runFirstPod() {
  const pod = createServer((request, response) => response.writeHead(request.url === "/fail" ? 500 : 200, { connection: "close" }).end());
  test.beforeAll(() => once(pod.listen(podPort, "127.0.1.1"), "listening"));
  test.afterAll(() => new Promise((closed) => pod.close(closed)));
}

export const row = (page: Page, text: string | RegExp) => page.locator("tbody tr", { hasText: text });
export const card = (page: Page, name: string) => page.getByRole("region", { name, exact: true });
export const follow = (page: Page, name: string) => page.getByRole("link", { name, exact: true }).first().click();

/** Spares a test the wait for the next poll, as coming back to the tab does. */
export const hurry = (page: Page) => page.evaluate(() => dispatchEvent(new Event("visibilitychange")));

/** Waits for an item of the overview's issues, which may be among those that are folded away. */
export async function issue(page: Page, text: string | RegExp) {
  const item = card(page, "Attention").getByRole("listitem").filter({ hasText: text }).first();
  await eventually(async () => {
    await hurry(page);
    const more = page.getByRole("button", { name: /^Show \d+ more/ });
    if (await more.isVisible()) await more.press("Enter", { timeout: 1000 });
    expect(await item.isVisible(), `an issue with ${text}`).toBe(true);
  });
  return item;
}

/** Confirms the open dialog, and closes it once it shows the outcome in the colour of `tone`. */
export async function confirm(page: Page, tone: Tone, outcome: string | RegExp) {
  const dialog = page.getByRole("dialog");
  await dialog.locator(".primary").click();
  await expect(dialog.locator(`.notice.${tone}`)).toContainText(outcome);
  await page.keyboard.press("Escape");
  await expect(dialog).toHaveCount(0);
}

/** Checks that the page fits a phone and is accessible in both themes, and takes pictures if they are wanted. */
export async function look(page: Page, name: string) {
  const folder = process.env.HEADGATE_TEST_SCREENSHOTS;
  const inspect = async (variant: string, colorScheme: "light" | "dark") => {
    await page.emulateMedia({ colorScheme });
    await expect(page.locator("html")).toHaveAttribute("data-theme", colorScheme);
    await expectAccessible(page, `${name}-${variant}`);
    if (folder) await page.screenshot({ path: `${folder}/${name}-${variant}.png`, fullPage: true });
  };
  const desk = page.viewportSize();
  await page.setViewportSize({ width: 375, height: 740 });
  const tooWide = () => page.locator("html, .card").evaluateAll((all) => all.filter((box) => box.scrollWidth > box.clientWidth).length);
  await expect.poll(tooWide, name).toBe(0);
  await inspect("phone", "dark");
  if (desk) await page.setViewportSize(desk);
  if (folder) await inspect("dark", "dark");
  await inspect("light", "light");
}
