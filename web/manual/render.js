import highlighter from "highlight.js";
import MarkdownIt from "markdown-it";
import { plainText } from "./pages.js";

/** @typedef {import("./pages.js").Token} Token */

const markdown = new MarkdownIt({
  highlight: (code, language) => (highlighter.getLanguage(language) ? highlighter.highlight(code, { language }).value : ""),
});
// A wide table scrolls inside this wrapper, so that it does not widen the page.
markdown.renderer.rules.table_open = () => '<div class="table" tabindex="0"><table>';
markdown.renderer.rules.table_close = () => "</table></div>";
// A keyboard can scroll a wide code block only if the block can get the focus.
const makeCodeFocusable = (/** @type {string} */ html) => html.replaceAll("<pre><code", '<pre><code tabindex="0"');

const tabNames = ["Ingress", "HTTPRoute"];
const tokensPerTab = 4; // a paragraph has three tokens, and a code block has one

/** @param {import("./pages.js").Page} page */
export function renderPage({ tokens }) {
  labelCells(tokens);
  let position = 0;
  const renderUpTo = (/** @type {number} */ end) => {
    const part = tokens.slice(position, end);
    position = end;
    return makeCodeFocusable(markdown.renderer.render(part, markdown.options, {}));
  };
  let html = "";
  for (const start of tokens.keys()) {
    if (!tabNames.every((name, i) => isExampleOf(name, tokens, start + i * tokensPerTab))) continue;
    html += renderUpTo(start);
    const panels = tabNames.map((name) => `<div data-tab="${name}">${renderUpTo(position + tokensPerTab)}</div>`);
    html += `<div class="tabs">${panels.join("")}</div>`;
  }
  return html + renderUpTo(tokens.length);
}

/**
 * @param {string} kind
 * @param {Token[]} tokens
 * @param {number} start
 */
function isExampleOf(kind, tokens, start) {
  const [paragraph, text, , code] = tokens.slice(start, start + tokensPerTab);
  return paragraph?.type === "paragraph_open" && code?.type === "fence" && text?.content.includes(`**${kind}**`);
}

/**
 * A phone stacks the cells of a row, so each cell needs the name of its column.
 * @param {Token[]} tokens
 */
function labelCells(tokens) {
  const labels = [];
  let column = 0;
  for (const [i, token] of tokens.entries()) {
    if (token.type === "tr_open") column = 0;
    if (token.type === "th_open") labels[column++] = plainText(tokens[i + 1]);
    if (token.type === "td_open") token.attrSet("data-label", labels[column++] ?? "");
  }
}
