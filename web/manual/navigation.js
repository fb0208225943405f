// Derives the sidebar from docs/README.md, so that there is only one list of pages.
import { posix as path } from "node:path";
import { indexPage, plainText } from "./pages.js";

/**
 * @typedef {import("./pages.js").Page} Page
 * @typedef {{label: string, url?: string, children: Item[]}} Item A link if it has a URL, and otherwise a group.
 */

/**
 * Each heading of the index becomes a group, and each table row becomes a group within it. A page appears at the first link to it.
 * Links to a section of a page are left out.
 * @param {Map<string, Page>} pages
 * @returns {Item[]}
 */
export function buildNavigation(pages) {
  const tokens = pages.get(indexPage)?.tokens ?? [];
  const listed = new Set([indexPage]);
  /** @type {Item} */
  const top = { label: "", children: [] };
  const openGroups = [top];
  const openGroup = (/** @type {string} */ label) => {
    const group = { label, children: [] };
    openGroups.at(-1)?.children.push(group);
    openGroups.push(group);
  };
  for (const [i, token] of tokens.entries()) {
    if (token.type === "heading_open" && token.tag !== "h1") {
      openGroups.splice(Number(token.tag.slice(1)) - 1);
      openGroup(plainText(tokens[i + 1]));
    }
    if (token.type === "tr_open") openGroup(plainText(tokens[i + 2]));
    if (token.type === "tr_close") openGroups.pop();
    for (const { label, page } of linkedPages(token, pages)) {
      if (listed.has(page.source)) continue;
      listed.add(page.source);
      openGroups.at(-1)?.children.push(itemForPage(label, page, pages));
    }
  }
  return withoutEmptyGroups(top.children);
}

/**
 * Capitalizes the first word of a label, unless it is a name such as nginx, gRPC or cert-manager.
 * @param {string} label
 */
export function capitalizeLabel(label) {
  const startsWithName = /^(headgate|nginx|ingress-nginx|cert-manager|[a-z]+[A-Z])/.test(label);
  return startsWithName ? label : label.charAt(0).toUpperCase() + label.slice(1);
}

/**
 * Reports whether an item is the page at the URL, or a group that contains it.
 * @param {Item} item
 * @param {string} url
 * @returns {boolean}
 */
export function containsPage(item, url) {
  return item.url === url || item.children.some((child) => containsPage(child, url));
}

/**
 * Returns a link to the page. The README of a folder becomes a group instead, with the pages of that folder that it lists.
 * @param {string} label
 * @param {Page} page
 * @param {Map<string, Page>} pages
 * @returns {Item}
 */
function itemForPage(label, page, pages) {
  const link = { label, url: page.url, children: [] };
  if (path.basename(page.source) !== "README.md") return link;
  const linked = new Set(page.tokens.flatMap((token) => linkedPages(token, pages)).map((found) => found.page));
  const children = [...linked]
    .filter((other) => path.dirname(other.source) === path.dirname(page.source))
    .map((other) => ({ label: other.title, url: other.url, children: [] }));
  return children.length > 0 ? { label, children: [{ ...link, label: "Overview" }, ...children] } : link;
}

/**
 * Returns the links to whole pages in a paragraph or table cell.
 * @param {import("./pages.js").Token} block
 * @param {Map<string, Page>} pages
 */
function linkedPages(block, pages) {
  return (block.children ?? []).flatMap((token, start, tokens) => {
    const page = pages.get(token.meta?.source);
    if (!page || token.meta.anchor) return [];
    const end = tokens.findIndex((other, i) => i > start && other.type === "link_close");
    return [{ label: tokens.slice(start, end).map(plainText).join(""), page }];
  });
}

/**
 * @param {Item[]} items
 * @returns {Item[]}
 */
function withoutEmptyGroups(items) {
  return items.map((item) => ({ ...item, children: withoutEmptyGroups(item.children) })).filter((item) => item.url || item.children.length);
}
