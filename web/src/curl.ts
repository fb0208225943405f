import type { Operations } from "./api.gen";

export type Question = Operations["explain"]["body"];

const escapes: Record<string, string> = { n: "\n", r: "\r", t: "\t" };

function unescapeC(text: string): string {
  return text.replace(/\\(?:(x[\da-fA-F]{2}|u[\da-fA-F]{4})|(.))/gs, (_, code: string | undefined, letter: string) =>
    code ? String.fromCharCode(Number.parseInt(code.slice(1), 16)) : (escapes[letter] ?? letter),
  );
}

/** Splits the first command of a line as a POSIX shell does, without expanding anything. */
function shellWords(line: string): string[] {
  const words: string[] = [];
  let word: string | undefined;
  const pieces = /(\s+)|\\\r?\n|\\(.)|\$'((?:\\.|[^'\\])*)'|'([^']*)'|"((?:\\.|[^"\\])*)"|(.)/gs;
  for (const [, space, escaped, ansi, single, double, bare] of line.matchAll(pieces)) {
    if (bare === "'" || bare === '"') throw new Error(`The quote ${bare} is not closed.`);
    if (bare === "|" || bare === ";" || bare === ">") break;
    const text = escaped ?? (ansi && unescapeC(ansi)) ?? single ?? double?.replace(/\\([$`"\\])/g, "$1") ?? bare;
    if (text !== undefined) word = (word ?? "") + text;
    if (space && word !== undefined) {
      words.push(word);
      word = undefined;
    }
  }
  return word === undefined ? words : [...words, word];
}

const longNames: Record<string, string> = {
  A: "user-agent",
  b: "cookie",
  d: "data",
  e: "referer",
  F: "form",
  G: "get",
  H: "header",
  I: "head",
  T: "upload-file",
  u: "user",
  X: "request",
};
const shortWithValue = "AbcCdDeEFHKmoPQrtTuUwxXyYz";
const longWithValue = new Set(
  `cacert capath cert cert-type ciphers config connect-timeout connect-to cookie cookie-jar data data-ascii data-binary data-raw
  data-urlencode dump-header form form-string header interface json key limit-rate max-redirs max-time noproxy oauth2-bearer output
  proxy proxy-user range referer request request-target resolve retry retry-delay tls-max trace trace-ascii unix-socket upload-file
  url user user-agent write-out`.split(/\s+/),
);

/** Gives each option by its long name. A word that is not an option is a "url". */
function* options(words: string[]): Generator<[name: string, value: string]> {
  const next = (option: string) => {
    const value = words.shift();
    if (value === undefined) throw new Error(`${option} needs a value.`);
    return value;
  };
  for (let word = words.shift(); word !== undefined; word = words.shift()) {
    if (word.startsWith("--")) {
      yield [word.slice(2), longWithValue.has(word.slice(2)) ? next(word) : ""];
    } else if (word.startsWith("-")) {
      for (const [at, letter] of [...word.slice(1)].entries()) {
        const hasValue = shortWithValue.includes(letter);
        yield [longNames[letter] ?? letter, hasValue ? word.slice(at + 2) || next(word) : ""];
        if (hasValue) break;
      }
    } else {
      yield ["url", word];
    }
  }
}

const hasScheme = (url: string) => /^[a-z]+:\/\//i.test(url);
const bytes = (text: string) => new TextEncoder().encode(text);

function fromCurl(words: string[]): Question {
  const given = [...options(words)];
  const all = (name: RegExp) => given.filter(([option]) => name.test(option)).map(([, value]) => value);
  const last = (name: string) => given.findLast(([option]) => option === name)?.[1];
  const has = (name: string) => last(name) !== undefined;

  let url = all(/^url$/).find(hasScheme) ?? all(/^url$/)[0];
  if (!url) throw new Error("The curl command has no URL.");
  if (!hasScheme(url)) url = `http://${url}`;

  const header = all(/^header$/);
  const imply = (name: string, value: string | undefined, prefix = "") => {
    if (value && !header.some((line) => line.toLowerCase().startsWith(`${name.toLowerCase()}:`))) header.push(`${name}: ${prefix}${value}`);
  };
  imply("User-Agent", last("user-agent"));
  imply("Referer", last("referer"));
  imply(
    "Cookie",
    all(/^cookie$/)
      .filter((cookie) => cookie.includes("="))
      .join("; "),
  );
  imply("Authorization", btoa(String.fromCharCode(...bytes(last("user") ?? ""))), "Basic ");
  imply("Authorization", last("oauth2-bearer"), "Bearer ");

  const data = all(/^(data|json)/);
  let method = all(/^form/).length > 0 ? "POST" : "GET";
  if (data.length > 0 && has("get")) {
    url += (url.includes("?") ? "&" : "?") + data.join("&");
  } else if (data.length > 0) {
    method = "POST";
    imply("Content-Type", has("json") ? "application/json" : "application/x-www-form-urlencoded");
    if (!data.some((part) => part.startsWith("@"))) imply("Content-Length", String(bytes(data.join("&")).length));
  }
  if (has("upload-file")) method = "PUT";
  if (has("head")) method = "HEAD";
  // For curl, a header without a value is one to leave out.
  return {
    url,
    method: last("request") ?? method,
    header: header.filter((line) => !/^[^:]*:\s*$/.test(line)),
    target: last("request-target"),
    address: /^[^:]+:\d+:\[?([^,\]]+)/.exec(last("resolve") ?? "")?.[1],
  };
}

/** Reads a URL, "METHOD URL" or a curl command. It throws an Error that says what is wrong with the command. */
export function parseRequest(input: string): Question {
  const text = input.trim().replace(/^[$#]\s+/, "");
  if (/^curl(\s|$)/.test(text)) return fromCurl(shellWords(text).slice(1));
  const [, method = "GET", url = text] = /^([A-Z]+)\s+(\S+)$/.exec(text) ?? [];
  return { url: hasScheme(url) ? url : `https://${url}`, method };
}
