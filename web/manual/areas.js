/** Each area has its own sidebar and search index, so that design pages and old releases do not crowd out the answers for users. */
export const areas = [
  { name: "manual", label: "Manual", url: "index.html" },
  { name: "upgrade", label: "Upgrade notes", url: "repository/CHANGELOG.html" },
  { name: "contributors", label: "For contributors", url: "development/index.html" },
];

/** @param {string} url */
export function areaOf(url) {
  if (/^upgrade-notes\.|\/CHANGELOG\.html$/.test(url)) return "upgrade";
  if (/^repository\/(index|SECURITY|ansible|examples)\b/.test(url)) return "manual";
  return /^(design|development|repository)\//.test(url) ? "contributors" : "manual";
}
