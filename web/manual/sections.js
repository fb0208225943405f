// Splits pages into the sections that a search can find.
import Slugger from "github-slugger";
import { plainText } from "./pages.js";

// A table with this many rows is a list for look-up, such as that of all annotations. A result should lead to the row, not to its top.
const longTableRows = 25;

/**
 * Returns a section for each heading, and for each row of a long table. It adds anchors to those rows, so call it before renderPage.
 * @param {import("./pages.js").Page} page
 * @returns {import("./search.js").Section[]}
 */
export function splitIntoSections({ tokens, url, title }) {
  const slugger = new Slugger();
  const sections = [];
  let underHeading = { id: url, title, heading: title, text: "", isRow: false };
  let current = underHeading;
  let inLongTable = false;
  for (const [i, token] of tokens.entries()) {
    if (token.type === "heading_open") {
      const id = token.tag === "h1" && sections.length === 0 ? url : `${url}#${token.attrGet("id")}`;
      underHeading = { id, title, heading: plainText(tokens[i + 1]), text: "", isRow: false };
      current = underHeading;
      sections.push(current);
    } else if (token.type === "tbody_open") {
      const end = tokens.findIndex((other, j) => j > i && other.type === "tbody_close");
      inLongTable = tokens.slice(i, end).filter((other) => other.type === "tr_open").length >= longTableRows;
    } else if (token.type === "tr_open" && inLongTable) {
      const heading = plainText(tokens[i + 2]);
      token.attrSet("id", slugger.slug(`row-${heading}`));
      current = { id: `${url}#${token.attrGet("id")}`, title, heading, text: "", isRow: true };
      sections.push(current);
    } else if (token.type === "tbody_close") {
      inLongTable = false;
      current = underHeading;
    } else {
      const text = plainText(token);
      if (text && text !== current.heading) current.text += `${text} `;
    }
  }
  // These sections only point to other pages, which the search finds anyway.
  return sections.filter((section) => !["Prerequisites", "See also"].includes(section.heading));
}
