// Builds the manual as `make docs` does, and reads it from disk in Chromium.
import { execFileSync } from "node:child_process";
import { mkdirSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { expect, type Page, test } from "@playwright/test";
import { readManual, siteURL } from "../manual/pages.js";
import { expectAccessible } from "./accessibility";
import { basicQuestions, furtherQuestions, issueQuestions, publicQuestions } from "./manual-questions";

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

for (const { kind, questions, percent } of [
  { kind: "basic", questions: basicQuestions, percent: 100 },
  { kind: "public", questions: publicQuestions, percent: 90 },
  { kind: "further", questions: furtherQuestions, percent: 80 },
  { kind: "issue", questions: issueQuestions, percent: 80 },
]) {
  test(`the search answers ${percent} % of the ${kind} questions in its first three results`, async () => {
    await page.goto(`${site}index.html`);
    let answered = 0;
    for (const { query, answer } of questions) {
      const results = await firstThreeResults(query);
      if (results.some((url) => answer.test(url))) answered++;
      else console.log(`No answer to "${query}" in: ${results.join(", ")}`);
    }
    console.log(`The search answers ${answered} of ${questions.length} questions.`);
    await saveScreenshot(`search-${kind}`);
    expect(100 * answered).toBeGreaterThanOrEqual(percent * questions.length);
  });
}

test("upgrade notes and the pages for contributors are searched separately", async () => {
  await page.goto(`${site}index.html`);
  expect(await firstThreeResults("upgrade tests")).toHaveLength(3);
  expect((await linkTargets("#results a")).join()).not.toMatch(/(design|development)\/|upgrade-notes|CHANGELOG/);
  const first = page.locator("#results a").first();
  await page.getByLabel("Upgrade notes").check();
  await expect(first).toHaveAttribute("href", /^upgrade-notes|CHANGELOG/);
  await page.getByLabel("For contributors").check();
  await expect(first).toHaveAttribute("href", /^(design|development)\//);
  await first.click();
  await expect(page).toHaveURL(/\/(design|development)\//);
  await expect(page.getByLabel("For contributors")).toBeChecked();
});

test("the markers of guides are invisible", async () => {
  await page.goto(`${site}applications/cache.html`);
  expect(await page.content()).toContain("<!-- guide:");
  await expect(page.locator("main")).not.toContainText(/guide:|end of guide/);
  await firstThreeResults("end of guide");
  await expect(page.locator("#results ol")).not.toContainText("end of guide");
});

test("tabs switch all tasks between Ingress and HTTPRoute, and keep the reader's place", async () => {
  await page.goto(`${site}applications/common-tasks.html#enable-cors`);
  await expect(page.locator("#enable-cors")).toBeInViewport();
  const routes = page.locator("pre:visible", { hasText: "kind: HTTPRoute" });
  await expect(routes).toHaveCount(0);
  const tab = page.locator("#enable-cors ~ .tabs").first().getByRole("tab", { name: "HTTPRoute" });
  const top = () => tab.evaluate((element) => element.getBoundingClientRect().top);
  const before = await top();
  await tab.click();
  await expect(routes).toHaveCount(await page.locator(".tabs").count());
  expect(Math.abs((await top()) - before)).toBeLessThan(2);
  await saveScreenshot("tabs");
  await page.keyboard.press("ArrowLeft");
  await expect(routes).toHaveCount(0);
});

test("a button copies a code block, with or without the Clipboard API", async () => {
  await page.goto(`${site}applications/common-tasks.html`);
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  const clipboard = await page.evaluateHandle(() => navigator.clipboard);
  const expectCopy = async (number: number) => {
    const block = page.locator("pre").nth(number);
    await block.getByRole("button", { name: "Copy" }).click();
    const code = await block.locator("code").textContent();
    await expect.poll(() => clipboard.evaluate(async (api) => (await api.readText()).trim())).toBe(code?.trim());
  };
  await expectCopy(0);
  await page.evaluate(() => Reflect.defineProperty(navigator, "clipboard", { value: undefined }));
  await expectCopy(1);
});

test("the search finds incomplete and misspelled words, and opens a table row with the keyboard", async () => {
  await page.goto(`${site}applications/load-balancing.html`);
  await saveScreenshot("guide");
  await page.keyboard.press("/");
  await expect(page.locator("#query")).toBeFocused();
  expect(await firstThreeResults("zzzzqqqq")).toEqual([]);
  expect((await firstThreeResults("passthr")).join()).toContain("applications/protocols.html");
  expect((await firstThreeResults("pasthrough")).join()).toContain("applications/protocols.html");
  await firstThreeResults("nginx.ingress.kubernetes.io/proxy-buffer-size");
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("Enter");
  await expect(page).toHaveURL(`${site}reference/annotations.html#row-proxy-buffer-size`);
  await expect(page.locator("tr:target")).toBeInViewport({ ratio: 0.99 });
  await saveScreenshot("table");
});

test("the sidebars list every page, and links lead out of docs/ and back", async () => {
  await page.goto(`${site}index.html`);
  await saveScreenshot("index");
  const listed = ["index.html", ...(await linkTargets("#pages a"))];
  await expect(page.locator("#pages strong")).toHaveText(["Start", "Applications", "Operations", "Migration", "Reference"]);
  for (const area of ["Upgrade notes", "For contributors"]) {
    await page.locator("#pages footer a", { hasText: area }).click();
    await page.waitForLoadState();
    listed.push(...(await linkTargets("#pages a")).map((url) => url.replace("../", "")));
  }
  await saveScreenshot("contributors");
  const sources = readdirSync("../docs", { recursive: true, encoding: "utf8" }).filter((name) => name.endsWith(".md"));
  expect(sources.filter((name) => !listed.includes(siteURL(`docs/${name}`)))).toEqual([]);

  await page.locator("main a", { hasText: "Contributing" }).click();
  await expect(page.locator("[aria-current]")).toHaveText("Contributing");
  await page.locator("main a", { hasText: "small shared libraries" }).click();
  await expect(page.locator(":target")).toHaveText("One way to do each thing");
});

// Contrast is the slowest rule, and all pages share their colours. So only pages that together have each kind of element are tested for it.
test("axe-core finds nothing", async () => {
  const urls = [...readManual("..").pages.values()].map(({ url }) => url);
  for (const url of urls) {
    await page.goto(site + url);
    await expectAccessible(page, url, { rules: { "color-contrast": { enabled: false } } });
  }
  for (const { colorScheme, width } of [
    { colorScheme: "light", width: 1360 },
    { colorScheme: "dark", width: 390 },
  ] as const) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 800 });
    for (const url of ["applications/common-tasks.html", "comparison.html"]) {
      await page.goto(site + url);
      await expectAccessible(page, `${url}, ${colorScheme}`);
    }
    await firstThreeResults("upload size");
    await expectAccessible(page, `the search, ${colorScheme}`);
  }
});

test("on a phone, no page or table scrolls sideways, and a button opens the sidebar", async () => {
  await page.setViewportSize({ width: 390, height: 800 });
  await page.emulateMedia({ colorScheme: "dark" });
  await page.goto(`${site}index.html`);
  for (const url of await linkTargets("#pages a")) {
    await page.goto(site + url);
    const tooWide = await page.locator("html, .table").evaluateAll((boxes) => boxes.some((box) => box.scrollWidth > box.clientWidth));
    expect(tooWide, url).toBe(false);
  }
  await page.goto(`${site}reference/configuration.html#row-acmeemail`);
  await expect(page.getByRole("heading", { name: "acme", exact: true })).toBeVisible();
  await expect(page.locator('tr:target [data-label="meaning" i]')).toBeInViewport({ ratio: 0.99 });
  await saveScreenshot("phone-table");
  await page.goto(`${site}applications/common-tasks.html#enable-cors`);
  await saveScreenshot("phone-tabs");
  await firstThreeResults("upload size");
  await saveScreenshot("phone-search");
  await expect(page.locator("#pages")).toBeHidden();
  await page.locator("#menu").click();
  await expect(page.locator("[aria-current]")).toBeVisible();
  await firstThreeResults("enable cors");
  await page.locator('#results a[href*="common-tasks.html#"]').first().click();
  await expect(page.locator("#pages")).toBeHidden();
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
