import { expect, test } from "@playwright/test";
import { parseRequest, type Question } from "../src/curl";

const url = "https://shop.test/";
const form = "Content-Type: application/x-www-form-urlencoded";
const cases: [string, Partial<Question>][] = [
  [" shop.test/ ", { url, method: "GET" }],
  [`DELETE ${url}`, { url, method: "DELETE" }],
  ["$ curl -sSI shop.test | head", { url: "http://shop.test", method: "HEAD" }],
  [`curl -kXPUT -o out --resolve shop.test:443:127.0.0.1 ${url}`, { url, method: "PUT", header: [], address: "127.0.0.1" }],
  [`curl '${url}' \\\n -H 'A: it'\\''s' -H "B: \\"$x\\"" -H $'C: \\u0021\\''`, { url, header: ["A: it's", 'B: "$x"', "C: !'"] }],
  [`curl ${url} -d a=1 --data-raw ä`, { method: "POST", header: [form, "Content-Length: 6"] }],
  [`curl -d '' ${url}`, { url, method: "POST" }],
  [`curl ${url} -d @file`, { method: "POST", header: [form] }],
  [`curl -G ${url} -d a=1 -d b=2`, { url: `${url}?a=1&b=2`, method: "GET" }],
  [`curl ${url} -u a:b -b jar -b c=1 -A x -H user-agent:`, { header: ["Cookie: c=1", "Authorization: Basic YTpi"] }],
];

test("requests are read as curl reads them", () => {
  for (const [text, want] of cases) expect.soft(parseRequest(text), text).toMatchObject(want);
});

test("a broken command gets a reason", () => {
  expect(() => parseRequest("curl 'https://a")).toThrow("not closed");
  expect(() => parseRequest("curl -v")).toThrow("no URL");
  expect(() => parseRequest("curl a -H")).toThrow("-H needs a value");
});
