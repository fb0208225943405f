import { expect, type Page } from "@playwright/test";
import axe from "axe-core";

/** Fails the test, but lets it go on, if axe-core finds a violation on the page. */
export async function expectAccessible(page: Page, name: string, options: axe.RunOptions = {}) {
  // A script element would break the dashboard's Content-Security-Policy.
  if (await page.evaluate(() => !("axe" in window))) await page.evaluate(axe.source);
  const found = await page.evaluate(async (chosen) => {
    const inPage: typeof axe = Reflect.get(window, "axe");
    const { violations } = await inPage.run({ resultTypes: ["violations"], preload: false, ...chosen });
    return violations.flatMap(({ id, nodes }) => nodes.map(({ html, failureSummary }) => `${id}: ${html}: ${failureSummary}`));
  }, options);
  expect.soft(found, name).toEqual([]);
}
