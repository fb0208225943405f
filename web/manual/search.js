// How the manual is indexed and searched. The build and the browser share this file, because both must treat words in the same way.
import { stemmer } from "stemmer";

/**
 * @typedef {object} Section
 * @property {string} id The URL within the site.
 * @property {string} title The title of the page.
 * @property {string} heading
 * @property {string} text
 * @property {boolean} isRow Whether this is one row of a long table.
 */

const stopWords = new Set(
  "a an and are as at be by can do does for get how i in is it my not of on or the to what when why with".split(" "),
);

// Common alternatives to the terms that the manual uses.
const synonyms = new Map(
  Object.entries({
    ssl: "tls",
    cert: "certificate",
    auth: "authentication",
    whitelist: "allowlist",
    blacklist: "denylist",
    k8s: "kubernetes",
  }).map(([word, term]) => [stemmer(word), stemmer(term)]),
);

// Nearly all annotations have this prefix, and the reference lists them without it.
const annotationPrefix = "nginx.ingress.kubernetes.io/";

const maxResults = 30;
const maxResultsPerPage = 2;

/**
 * Returns the form under which a word is indexed, such as "redirect" for "Redirects", or null if the word is too common.
 * @param {string} word
 */
export function normalizeWord(word) {
  const lowerCase = word.toLowerCase();
  if (stopWords.has(lowerCase)) return null;
  if (lowerCase === "https") return lowerCase; // the stemmer would take it for the plural of "http"
  const stem = stemmer(lowerCase);
  return synonyms.get(stem) ?? stem;
}

/** @type {import("minisearch").Options<Section>} */
export const indexOptions = {
  fields: ["title", "heading", "text"],
  storeFields: ["title", "heading", "text", "isRow"],
  tokenize: (text) => text.replaceAll(annotationPrefix, "").match(/[\p{L}\p{N}]+/gu) ?? [],
  processTerm: normalizeWord,
};

/**
 * Returns the sections that match a query, best first.
 * @param {import("minisearch").default<Section>} index
 * @param {string} query
 */
export function search(index, query) {
  const isUnknown = (/** @type {string} */ term) => index.search(term, { processTerm: (same) => same }).length === 0;
  const results = index.search(query, {
    boost: { heading: 2, title: 0.5 },
    boostDocument: (url, _term, section) => pageWeight(url) * (section?.isRow ? 0.6 : 1),
    prefix: (term, i, terms) => i === terms.length - 1 && term.length > 2, // the reader may still be typing the last word
    fuzzy: (term) => term.length > 4 && isUnknown(term), // tolerates typing mistakes
  });

  // Somebody who types the exact name of a setting, such as proxy-body-size, wants its entry in the reference first.
  const name = query.replace(annotationPrefix, "").trim().toLowerCase();
  if (/[-._]/.test(name)) {
    results.sort((a, b) => Number(b.heading.toLowerCase() === name) - Number(a.heading.toLowerCase() === name));
  }

  // The first results come from several pages. Further results from the same pages follow them.
  const countByPage = new Map();
  const further = [];
  const first = [];
  for (const result of results.slice(0, maxResults)) {
    const page = result.id.split("#")[0];
    countByPage.set(page, (countByPage.get(page) ?? 0) + 1);
    if (countByPage.get(page) <= maxResultsPerPage) first.push(result);
    else further.push(result);
  }
  return [...first, ...further];
}

/**
 * Most readers want to get something done. Guides therefore rank above the reference, and the reference above the pages for
 * contributors and the tables about other products.
 * @param {string} url
 */
function pageWeight(url) {
  if (/^(start\/|howto\/|operations\/troubleshooting)/.test(url)) return 1.5;
  if (/^(design\/|internals\/|development\/|reference\/(ingress-nginx-compatibility|conversions))/.test(url)) return 0.5;
  return 1;
}
