// Builds the manual as `make docs` does, and reads it from disk in Chromium.
import { execFileSync } from "node:child_process";
import { mkdirSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { expect, type Page, test } from "@playwright/test";
import { readManual, siteURL } from "../manual/pages.js";
import { questions } from "./manual-questions";

let site: string;
let page: Page;
const faults: string[] = [];

test.beforeAll(async ({ browser }) => {
  const folder = join(test.info().project.outputDir, "site");
  execFileSync("npm", ["run", "--silent", "manual", "--", `--output=${folder}`], { stdio: "inherit" });
  site = `${pathToFileURL(folder)}/`;
  page = await browser.newPage({ offline: true });
  page.on("pageerror", (error) => faults.push(error.message));
  page.on("console", (message) => message.type() === "error" && faults.push(message.text()));
  page.on("request", (request) => request.url().startsWith(site) || faults.push(`a request left the site: ${request.url()}`));
});

test.afterEach(() => expect(faults).toEqual([]));

function linkTargets(selector: string): Promise<string[]> {
  return page.locator(selector).evaluateAll((links) => links.map((link) => link.getAttribute("href") ?? ""));
}

async function firstThreeResults(query: string): Promise<string[]> {
  await page.locator("#query").fill(query);
  await expect(page.locator("#results [role=status]")).toContainText(`“${query}”`);
  return (await linkTargets("#results a")).slice(0, 3);
}

async function saveScreenshot(name: string) {
  const folder = process.env.HEADGATE_TEST_SCREENSHOTS;
  if (folder) await page.screenshot({ path: join(folder, `manual-${name}.png`) });
}

test("the search answers at least 18 of 20 frequent questions in its first three results", async () => {
  await page.goto(`${site}index.html`);
  let answered = 0;
  for (const { query, answers } of questions) {
    const results = await firstThreeResults(query);
    if (results.some((url) => answers.some((answer) => new RegExp(`^${answer}`).test(url)))) answered++;
    else console.log(`No answer to "${query}" in: ${results.join(", ")}`);
  }
  console.log(`The search answers ${answered} of ${questions.length} questions.`);
  await saveScreenshot("search");
  expect(answered).toBeGreaterThanOrEqual(18);
});

test("the search finds incomplete and misspelled words, and opens a table row with the keyboard", async () => {
  await page.goto(`${site}howto/canaries.html`);
  await saveScreenshot("guide");
  await page.keyboard.press("/");
  await expect(page.locator("#query")).toBeFocused();
  expect(await firstThreeResults("zzzzqqqq")).toEqual([]);
  expect((await firstThreeResults("passthr")).join()).toContain("howto/tls-passthrough.html");
  expect((await firstThreeResults("pasthrough")).join()).toContain("howto/tls-passthrough.html");
  await firstThreeResults("nginx.ingress.kubernetes.io/proxy-buffer-size");
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("Enter");
  await expect(page).toHaveURL(`${site}reference/annotations.html#row-proxy-buffer-size`);
  await expect(page.locator("tr:target")).toBeInViewport({ ratio: 0.99 });
  await saveScreenshot("table");
});

test("the sidebar lists every page, and links lead out of docs/ and back", async () => {
  await page.goto(`${site}index.html`);
  await saveScreenshot("index");
  const listed = ["index.html", ...(await linkTargets("#pages a"))];
  const sources = readdirSync("../docs", { recursive: true, encoding: "utf8" }).filter((name) => name.endsWith(".md"));
  expect(sources.filter((name) => !listed.includes(siteURL(`docs/${name}`)))).toEqual([]);

  await page.locator("main a", { hasText: "Contributing" }).click();
  await expect(page.locator("[aria-current]")).toHaveText("Contributing");
  await page.locator("main a", { hasText: "small shared libraries" }).click();
  await expect(page.locator(":target")).toHaveText("One way to do each thing");
});

test("on a phone, tables do not widen the page, and a button opens the sidebar", async () => {
  await page.setViewportSize({ width: 390, height: 800 });
  await page.emulateMedia({ colorScheme: "dark" });
  await page.goto(`${site}operations/troubleshooting.html`);
  expect(await page.evaluate(() => document.documentElement.scrollWidth)).toBeLessThanOrEqual(390);
  await saveScreenshot("phone");
  await expect(page.locator("#pages")).toBeHidden();
  await page.locator("#menu").click();
  await expect(page.locator("[aria-current]")).toBeVisible();
});

test("anchors are those of GitHub, and a broken link stops the build", () => {
  const root = test.info().outputPath("repository");
  mkdirSync(join(root, "docs"), { recursive: true });
  writeFileSync(join(root, "other.md"), "# Other\n## 1. `a_b` & c\n## Other\n");
  const readWith = (links: string) => {
    writeFileSync(join(root, "docs/README.md"), links);
    return [...readManual(root).pages.values()].map((found) => found.url);
  };
  expect(readWith("[a](../other.md#1-a_b--c) [b](/other.md#other-1)")).toEqual(["index.html", "repository/other.html"]);
  expect(readWith("[a folder](..)")).toEqual(["index.html", "repository/index.html", "repository/other.html"]);
  expect(() => readWith("[a](missing.md)")).toThrow("docs/README.md: the link missing.md leads to no file");
  expect(() => readWith("[a](../other.md#missing)")).toThrow("leads to no heading");
  expect(() => readWith("![a](https://example.com/a.png)")).toThrow("would not load offline");
});
