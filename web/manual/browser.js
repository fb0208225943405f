// The search box and the menu button. Everything else works without JavaScript.
import MiniSearch from "minisearch";
import { indexOptions, normalizeWord, search } from "./search.js";

const excerptWords = 28;

const siteRoot = document.body.dataset.root;
const input = /** @type {HTMLInputElement} */ (find("#query"));
const panel = find("#results");
const status = find("#results [role=status]");
const list = find("#results ol");

/** @type {Promise<MiniSearch> | undefined} */
let index;

/** @param {string} selector */
function find(selector) {
  return /** @type {HTMLElement} */ (document.querySelector(selector));
}

/**
 * @param {string} tag
 * @param {(Node | string)[]} children
 */
function createElement(tag, ...children) {
  const element = document.createElement(tag);
  element.append(...children);
  return element;
}

// The index is a script, because browsers do not let a page that was opened from disk fetch a file.
function loadIndex() {
  index ??= new Promise((onload, onerror) => {
    document.head.append(Object.assign(createElement("script"), { src: `${siteRoot}assets/search-index.js`, onload, onerror }));
  }).then(() => MiniSearch.loadJSON(Reflect.get(window, "searchIndex"), indexOptions));
  return index;
}

/**
 * Returns the part of a text that has the most search terms, with those terms highlighted.
 * @param {string} text
 * @param {string[]} terms
 */
function createExcerpt(text, terms) {
  const parts = text.split(/([\p{L}\p{N}]+)/u); // words alternate with what separates them
  const length = 2 * excerptWords;
  const matches = parts.map(normalizeWord).map((term) => (term && terms.includes(term) ? term : null));
  const scores = matches.map((term, i) => (term ? new Set(matches.slice(i, i + length / 2)).size : 0));
  const best = scores.indexOf(Math.max(...scores));
  const start = best < length / 2 ? 0 : best - 8;
  const shown = parts.slice(start, start + length).map((part, i) => (matches[start + i] ? createElement("mark", part) : part));
  return createElement("p", start > 0 ? "… " : "", ...shown, start + length < parts.length ? " …" : "");
}

/** @param {import("minisearch").SearchResult} result */
function createResult({ id, title, heading, text, terms }) {
  const pageTitle = createElement("small", title === heading ? "" : title);
  const link = createElement("a", createElement("strong", heading), pageTitle, createExcerpt(text, terms));
  link.setAttribute("href", siteRoot + id);
  return createElement("li", link);
}

async function showResults() {
  panel.hidden = input.value.trim() === "";
  const loaded = await loadIndex().catch(() => undefined);
  if (!loaded) {
    status.textContent = "The search index could not be loaded. Reload the page, or run make docs again.";
    return;
  }
  const results = search(loaded, input.value);
  list.replaceChildren(...results.map(createResult));
  status.textContent = `${results.length > 0 ? "Best" : "No"} results for “${input.value}”`;
  panel.scrollTop = 0;
}

/** @param {KeyboardEvent} event */
function handleKey(event) {
  if (event.key === "/" && event.target !== input) {
    event.preventDefault();
    input.focus();
    input.select();
  }
  if (panel.hidden) return;
  if (event.key === "Escape") panel.hidden = true;
  if (event.key === "Enter" && event.target === input) list.querySelector("a")?.click();
  if (event.key === "ArrowDown" || event.key === "ArrowUp") {
    event.preventDefault();
    const stops = [input, ...list.querySelectorAll("a")];
    const current = stops.findIndex((stop) => stop.matches(":focus"));
    stops[current + (event.key === "ArrowDown" ? 1 : -1)]?.focus();
  }
}

input.addEventListener("focus", showResults);
input.addEventListener("input", showResults);
document.addEventListener("keydown", handleKey);
document.addEventListener("click", (event) => {
  if (event.target !== input) panel.hidden = true;
});
find("#menu").addEventListener("click", () => {
  find("#menu").setAttribute("aria-expanded", String(document.body.classList.toggle("menu-open")));
});
// In a long sidebar, the current page may be out of view.
find("#pages").scrollTop = (document.querySelector("[aria-current]")?.getBoundingClientRect().top ?? 0) - 0.7 * window.innerHeight;
